//! Shows a server on the status pages while it is being installed. It has no address yet, so it
//! broadcasts on each of its NICs. Nothing that fails here stops the installation.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_machine::facts::ServerFacts;
use cias_machine::install::unattended::InstallProgress;
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_state::repeated_error::RepeatedError;
use cias_status_page::announcement::Announcement;
use cias_status_page::readings::ServerProgress;
use cias_status_page::snapshot::{Setup, SetupStep};

use super::announcement::{self, ANNOUNCEMENT_INTERVAL};

#[derive(Clone, Copy)]
enum InstallStep {
    PrepareDisk = 1,
    RunInstaller,
    Reboot,
}

impl InstallStep {
    const COUNT: usize = Self::Reboot as usize;

    fn name(self) -> &'static str {
        match self {
            Self::PrepareDisk => "choose and clear the system disk",
            Self::RunInstaller => "install Proxmox VE",
            Self::Reboot => "reboot",
        }
    }

    fn as_setup(self) -> Setup {
        Setup {
            stage: Setup::INSTALL_STAGE.to_owned(),
            step: Some(SetupStep {
                number: self as usize,
                count: Self::COUNT,
                name: self.name().to_owned(),
            }),
            reason: None,
            has_failed: false,
        }
    }
}

/// Announces the installation's progress again and again, and a last time when it is dropped.
pub struct InstallAnnouncer {
    setup: Arc<Mutex<Setup>>,
    powers_off: bool,
    /// The thread ends when its sender is dropped.
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl InstallAnnouncer {
    /// Brings the NICs up, without addresses. `None` if the site has no status page, or the server
    /// no NIC, for which the installation is refused.
    pub fn start(root: &Sysroot, site: Site) -> Option<Self> {
        if !site.status_page.enable {
            return None;
        }
        let runner = quiet_runner();
        let facts = ServerFacts::gather_with_rules(root, &runner, &site.network.ports);
        let mac = announcement::lowest_mac(&facts).ok()?;

        let mut interfaces = Vec::new();
        for nic in facts.used_nics() {
            match bring_up(&runner, &nic.name, site.network.vlan) {
                Ok(interface) => interfaces.push(interface),
                Err(error) => log::debug!("announces nothing on {}: {error:#}", nic.name),
            }
        }

        let setup = Arc::new(Mutex::new(InstallStep::PrepareDisk.as_setup()));
        let powers_off = site.install.power_off;
        let broadcaster = Broadcaster {
            site,
            mac,
            interfaces,
            setup: Arc::clone(&setup),
        };
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::spawn(move || broadcaster.run_until_disconnected(&receiver));
        Some(Self {
            setup,
            powers_off,
            thread: Some((sender, thread)),
        })
    }

    pub fn update(&self, progress: InstallProgress) {
        let mut setup = self.setup.lock().unwrap_or_else(PoisonError::into_inner);
        match progress {
            InstallProgress::Chosen(disks) => {
                setup.reason = Some(format!("about to erase {disks}"));
            }
            InstallProgress::Installing(line) => {
                *setup = InstallStep::RunInstaller.as_setup();
                setup.reason = Some(line.to_owned());
            }
            InstallProgress::Installed => {
                *setup = InstallStep::Reboot.as_setup();
                if self.powers_off {
                    setup.reason =
                        Some("installed and powered off: power it on to go on".to_owned());
                }
            }
            InstallProgress::Failed(error) => {
                setup.reason = Some(format!("{error:#}"));
                setup.has_failed = true;
            }
        }
    }
}

impl Drop for InstallAnnouncer {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.thread.take() {
            drop(sender);
            if thread.join().is_err() {
                log::debug!("the last announcement was not sent");
            }
        }
    }
}

/// Returns the interface that reaches the LAN through `nic`.
fn bring_up(runner: &dyn Runner, nic: &str, vlan: Option<u16>) -> Result<String> {
    let ip_link =
        |args: &[&str]| runner.run(&Command::new("ip").arg("link").args(args.iter().copied()));
    ip_link(&["set", "dev", nic, "up"])?;
    let Some(vlan) = vlan else {
        return Ok(nic.to_owned());
    };

    let tagged = format!("{nic}.{vlan}");
    ip_link(&[
        "add",
        "link",
        nic,
        "name",
        &tagged,
        "type",
        "vlan",
        "id",
        &vlan.to_string(),
    ])?;
    ip_link(&["set", "dev", &tagged, "up"])?;
    Ok(tagged)
}

struct Broadcaster {
    site: Site,
    mac: String,
    interfaces: Vec<String>,
    setup: Arc<Mutex<Setup>>,
}

impl Broadcaster {
    fn run_until_disconnected(&self, receiver: &Receiver<()>) {
        let mut errors = RepeatedError::default();
        loop {
            errors.observe_expected(&self.broadcast());
            if receiver.recv_timeout(ANNOUNCEMENT_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return errors.observe_expected(&self.broadcast());
            }
        }
    }

    /// An interface that fails does not keep the others silent.
    fn broadcast(&self) -> Result<()> {
        let setup = self
            .setup
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let progress = ServerProgress {
            name: self.mac.clone(),
            address: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            setup: Some(setup),
        };
        let announcement = Announcement::new(&self.mac, progress);

        let mut result = Ok(());
        for interface in &self.interfaces {
            result = result.and(announcement::broadcast(
                &announcement,
                &self.site,
                interface,
            ));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_tagged_lan_is_reached_through_a_vlan_interface() {
        let fake = Fake::default();

        assert_eq!(bring_up(&fake, "eth0", Some(20)).unwrap(), "eth0.20");
        assert_eq!(
            fake.lines(),
            [
                "ip link set dev eth0 up",
                "ip link add link eth0 name eth0.20 type vlan id 20",
                "ip link set dev eth0.20 up"
            ]
        );
    }
}
