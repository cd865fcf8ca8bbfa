//! The steps that set the running gateway up. Each is noted in the record when it is done, so that a later boot does
//! not wait for the machine, nor starts one that a person has stopped.

use std::time::Duration;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use super::import::LONG;
use super::link::{self, Key};
use super::machine::{Machine, Record};
use super::{dhcp, duties};
use crate::gateway::first::First;
use crate::gateway::{FILE, load, probe, script, store};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::services::moosefs::detect;
use crate::services::moosefs::steps::{Mounted, POINT, mounted};
use crate::services::storage::schedule::{GATEWAY, GATEWAY_STORAGE};
use crate::site::gateway::Kind;
use crate::state::step::{Finding, Step};

/// The key of [`Part::HandOver`] in the record.
pub const HANDED_OVER: &str = "configuration";

const PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// For how long the Master tries the services again, not counting the tries themselves.
const LOOK: Duration = Duration::from_secs(3);

/// What a step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// An appliance gets `router.toml`, a Zentyal the scripts and its addresses.
    HandOver,
    /// The administrator's account is made.
    Administrator,
    /// The Master tries DNS, DHCP and the proxy.
    Look,
    /// It is backed up, so that another node can restore it.
    Backup,
}

/// One of the steps.
pub struct Setup {
    /// The gateway.
    pub machine: Machine,
    /// What is done with it.
    pub part: Part,
}

impl Setup {
    /// The part's key in the record, and a hash of all that it is to be done with; nothing if it is not to be done.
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

    /// The calls that give a Zentyal its addresses.
    fn addresses(&self) -> Vec<String> {
        let gateway = &self.machine.gateway;
        let mask = gateway.netmask;
        let mut calls = vec![format!(
            "setup_ip_proxmox.sh {} {mask} {}",
            gateway.proxmox_address, gateway.gateway
        )];
        calls.extend(
            gateway
                .nas_address
                .map(|address| format!("setup_ip_nas.sh {address} {mask}")),
        );
        calls.extend(
            gateway
                .indexed()
                .map(|(index, address)| format!("setup_ip_vm.sh {index} {address} {mask}")),
        );
        calls
    }

    /// Does the part. The inner error is no reason to stop the run.
    fn work(&self, system: &System) -> Result<Result<(), String>> {
        let Machine { gateway, site } = &self.machine;
        if self.part == Part::Backup {
            return back_up(system).map(Ok);
        }
        let key = Key::ensure(system, link::MASTER)?;
        if let Err(why) = self.machine.reach(system)? {
            let address = self.machine.lan().address;
            let vip = site.network.vip;
            let found = format!("the guest {GATEWAY} does not let {vip} in at {address} ({why})");
            return match gateway.kind {
                Kind::Appliance => {
                    Err(Class::Failed.error(format!("{found}: its console may tell why")))
                }
                Kind::Zentyal3 => Ok(Err(format!(
                    "{found}: log in once from here by `ssh -b {vip} ACCOUNT@{address}`, add the line `{}` to root's .ssh/authorized_keys there, and run `cias run`",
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

    /// Only the first `router.toml` follows from the site; a new image gets the one that is in force.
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

    /// Gives a Zentyal this program under the names of the scripts, and calls those.
    fn equip(&self, system: &System) -> Result<()> {
        let program = std::fs::read(system.root.path(PROGRAM))
            .with_context(|| format!("reading {PROGRAM}"))?;
        let new = format!("{PROGRAM}.new");
        let folder = script::FOLDER;
        let links = script::NAMES
            .map(|name| format!("ln -sf {PROGRAM} {folder}/{name}"))
            .join(" && ");
        let line = format!(
            "cat >{new} && chmod 755 {new} && mv {new} {PROGRAM} && mkdir -p {folder} && {links}"
        );
        self.machine.run(system, &line, program)?;
        self.addresses()
            .iter()
            .try_for_each(|call| self.machine.run(system, &format!("{folder}/{call}"), ""))
    }

    /// Tries what `router.toml` has switched on, as a client in the LAN does, and the proxy from outside as well.
    fn look(&self, system: &System) -> Result<Result<(), String>> {
        let text = store::newest(&system.root)?
            .context("finding router.toml")?
            .text;
        let router = load::load(FILE, &text)?.router;
        let lan = self.machine.lan().address;
        let vip = self.machine.site.network.vip;
        let once = || -> Result<()> {
            let name = format!("{}.{}", probe::OWN_NAME, router.site.domain);
            let found = probe::dns(lan, &name).context("DNS")?;
            anyhow::ensure!(found == lan, "DNS: found {found} for {name}, wanted {lan}");
            if router.dhcp.enable {
                dhcp::ask(vip, lan).context("DHCP")?;
            }
            // Without an outside address the Master reaches that one through the gateway itself.
            for address in [lan, router.external.pve] {
                probe::proxy(address, router.proxy.http_port).context("proxy")?;
            }
            Ok(())
        };
        let mut last = Ok(());
        await_until(system.runner, LOOK, || {
            last = once();
            last.is_ok().then_some(())
        })?;
        Ok(last.map_err(|error| {
            format!("the gateway does not serve the Master: {error:#}; `cias run` looks again")
        }))
    }
}

fn back_up(system: &System) -> Result<()> {
    if mounted(&system.root) != Mounted::MooseFs {
        return Err(Class::TryLater.error(format!(
            "found {POINT} not mounted, wanted it for the gateway's backup"
        )));
    }
    let options = [
        "-mode",
        "snapshot",
        "-compress",
        "0",
        "-storage",
        GATEWAY_STORAGE,
    ];
    system
        .runner
        .run(
            &Command::new("vzdump")
                .arg(GATEWAY.to_string())
                .args(options)
                .limit(LONG),
        )
        .map(drop)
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
        match self.work(system)? {
            Ok(()) => {
                Record::update(root, |record| record.done.extend(wanted)).map(|()| Vec::new())
            }
            Err(warning) => Ok(vec![warning]),
        }
    }
}
