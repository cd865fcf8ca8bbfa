//! The steps that configure the running gateway VM. Each is recorded when it is done, so that a
//! later boot neither waits for the VM nor starts one that an administrator has stopped.

use anyhow::{Context, Result, ensure};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::guests::commands;
use sha2::{Digest, Sha256};

use super::import::LONG;
use super::link::{self, Key};
use super::machine::{Machine, Record};
use super::{dhcp, duties};
use crate::gateway::first::First;
use crate::gateway::{FILE, load, probe, script, store};
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::POLL_INTERVAL;
use crate::services::moosefs::detect;
use crate::services::moosefs::mount_point::{POINT, is_moosefs_mounted};
use crate::services::storage::schedule::GATEWAY_STORAGE;
use crate::site::gateway::Kind;
use crate::state::step::{Finding, Step};

/// The key of [`Part::HandOver`] in the record.
pub const HANDED_OVER: &str = "configuration";

const PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// How often the Master probes the services. This is a count and not a deadline, because one probe
/// can fail at once or take many seconds.
const PROBE_ATTEMPTS: u32 = 7;

/// What one setup step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Gives an appliance `router.toml`, and a Zentyal the scripts and its addresses.
    HandOver,
    /// Creates the administrator's account.
    Administrator,
    /// Probes DNS, DHCP and the proxy from the Master.
    Look,
    /// Backs up the VM, so that another node can restore it.
    Backup,
}

pub struct Setup {
    pub machine: Machine,
    pub part: Part,
}

impl Setup {
    /// The task's key in the record and a hash of its inputs, or `None` if the task does not apply.
    fn wanted(&self, root: &Sysroot, record: &Record) -> Result<Option<(String, String)>> {
        let Machine { gateway, site } = &self.machine;
        let is_handed_over = record.done.contains_key(HANDED_OVER);
        let (key, inputs) = match self.part {
            Part::HandOver if gateway.kind == Kind::Zentyal3 => {
                (HANDED_OVER, self.addresses().concat())
            }
            Part::HandOver => (HANDED_OVER, String::new()),
            Part::Administrator if is_handed_over => {
                let Some(hash) = &site.secrets.gateway_password_hash else {
                    return Ok(None);
                };
                ("administrator", format!("{}:{hash}", gateway.admin))
            }
            Part::Look if is_handed_over => ("services", String::new()),
            Part::Backup if detect::dialect(root)?.is_some() => (
                "backup",
                format!(
                    "{:?}",
                    [HANDED_OVER, "administrator"].map(|key| record.done.get(key))
                ),
            ),
            _ => return Ok(None),
        };
        Ok(Some((
            key.to_owned(),
            format!("{:x}", Sha256::digest(inputs)),
        )))
    }

    /// The script calls that give a Zentyal its addresses.
    fn addresses(&self) -> Vec<String> {
        let gateway = &self.machine.gateway;
        let mask = gateway.netmask;
        let mut calls = vec![format!(
            "setup_ip_proxmox.sh {} {mask} {}",
            gateway.proxmox_address, gateway.gateway
        )];
        if let Some(address) = gateway.nas_address {
            calls.push(format!("setup_ip_nas.sh {address} {mask}"));
        }
        for (index, address) in gateway.indexed() {
            calls.push(format!("setup_ip_vm.sh {index} {address} {mask}"));
        }
        calls
    }

    /// Performs the task. The inner error is only a warning, which does not stop the run.
    fn work(&self, system: &System) -> Result<Result<(), String>> {
        let Machine { gateway, site } = &self.machine;
        if self.part == Part::Backup {
            return back_up(system).map(Ok);
        }

        let key = Key::ensure(system, link::MASTER)?;
        if let Err(why) = self.machine.reach(system)? {
            let address = self.machine.lan().address;
            let vip = site.network.vip;
            let found =
                format!("the guest {GATEWAY_VM_ID} does not let {vip} in at {address} ({why})");
            return match gateway.kind {
                Kind::Appliance => {
                    Err(Class::Failed.error(format!("{found}: its console may tell why")))
                }
                Kind::Zentyal3 => Ok(Err(format!(
                    "{found}: log in once from here by `ssh -b {vip} ACCOUNT@{address}`, add the \
                     line `{}` to root's .ssh/authorized_keys there, and run `cias run`",
                    key.public.trim()
                ))),
            };
        }

        match (self.part, gateway.kind) {
            (Part::HandOver, Kind::Appliance) => self.adopt(system).map(Ok),
            (Part::HandOver, Kind::Zentyal3) => self.equip(system).map(Ok),
            (Part::Administrator, _) => {
                let hash = site
                    .secrets
                    .gateway_password_hash
                    .as_deref()
                    .unwrap_or_default();
                let line = format!("{}/create_user.sh {}", script::FOLDER, gateway.admin);
                self.machine.run(system, &line, format!("{hash}\n")).map(Ok)
            }
            _ => self.look(system),
        }
    }

    /// Hands `router.toml` to an appliance. Only the first version comes from the site file; a new
    /// image gets the current one.
    fn adopt(&self, system: &System) -> Result<()> {
        let Machine { gateway, site } = &self.machine;
        let first = First {
            domain: site.site.domain.clone(),
            lan: self.machine.lan(),
            master: site.network.vip,
            isolated: gateway.isolated,
            netmask: gateway.netmask,
            gateway: gateway.gateway,
            pve: gateway.proxmox_address,
            nas: gateway.nas_address,
            vm: gateway.indexed().collect(),
        };

        store::found(&system.root, &first.text())?;
        duties::enlist(&system.root, site)?;
        self.machine.run(
            system,
            "/usr/sbin/cias gateway adopt",
            store::handover(&system.root)?,
        )
    }

    /// Installs this program on a Zentyal under the names of the scripts, and calls them.
    fn equip(&self, system: &System) -> Result<()> {
        let program = std::fs::read(system.root.path(PROGRAM))
            .with_context(|| format!("reading {PROGRAM}"))?;
        let upload = format!("{PROGRAM}.new");
        let script_dir = script::FOLDER;
        let links = script::NAMES
            .map(|name| format!("ln -sf {PROGRAM} {script_dir}/{name}"))
            .join(" && ");
        let line = format!(
            "cat >{upload} && chmod 755 {upload} && mv {upload} {PROGRAM} && mkdir -p {script_dir} && {links}"
        );
        self.machine.run(system, &line, program)?;

        for call in self.addresses() {
            self.machine
                .run(system, &format!("{script_dir}/{call}"), "")?;
        }
        Ok(())
    }

    /// Probes the services that `router.toml` enables as a LAN client, and the proxy's WAN address
    /// too.
    fn look(&self, system: &System) -> Result<Result<(), String>> {
        let text = store::newest(&system.root)?
            .context("finding router.toml")?
            .text;
        let router = load::load(FILE, &text)?.router;
        let lan = self.machine.lan().address;
        let vip = self.machine.site.network.vip;
        let probe_once = || -> Result<()> {
            let name = format!("{}.{}", probe::OWN_NAME, router.site.domain);
            let found = probe::dns(lan, &name).context("DNS")?;
            ensure!(found == lan, "DNS: found {found} for {name}, wanted {lan}");
            if router.dhcp.enable {
                dhcp::ask(vip, lan).context("DHCP")?;
            }
            // A Master without a WAN address reaches the second address through the gateway VM
            // itself.
            for address in [lan, router.external.pve] {
                probe::proxy(address, router.proxy.http_port).context("proxy")?;
            }
            Ok(())
        };

        let mut result = probe_once();
        for _ in 1..PROBE_ATTEMPTS {
            if result.is_ok() {
                break;
            }
            system.runner.sleep(POLL_INTERVAL)?;
            result = probe_once();
        }
        Ok(result.map_err(|error| {
            format!("the gateway does not serve the Master: {error:#}; `cias run` looks again")
        }))
    }
}

fn back_up(system: &System) -> Result<()> {
    if !is_moosefs_mounted(&system.root) {
        return Err(Class::TryLater.error(format!(
            "found {POINT} not mounted, wanted it for the gateway's backup"
        )));
    }
    system
        .runner
        .run(&commands::back_up(GATEWAY_VM_ID, GATEWAY_STORAGE).limit(LONG))?;
    Ok(())
}

impl Step for Setup {
    fn name(&self) -> &'static str {
        match self.part {
            Part::HandOver => "configure the gateway",
            Part::Administrator => "make the gateway's administrator",
            Part::Look => "try the gateway's DNS, DHCP and proxy",
            Part::Backup => "back the gateway up",
        }
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let record = Record::read(root)?;
        let is_due = self.machine.is_ours(root)?
            && self
                .wanted(root, &record)?
                .is_some_and(|(key, hash)| record.done.get(&key) != Some(&hash));
        Ok(if is_due {
            Finding::todo(self.name())
        } else {
            Finding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let wanted = self.wanted(root, &Record::read(root)?)?;
        if let Err(warning) = self.work(system)? {
            return Ok(vec![warning]);
        }
        Record::update(root, |record| record.done.extend(wanted))?;
        Ok(Vec::new())
    }
}
