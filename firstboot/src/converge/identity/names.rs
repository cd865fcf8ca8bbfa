//! The names of the network ports, which udev's rules give them from the next boot on.

use anyhow::Result;
use minijinja::context;
use serde::Serialize;

use crate::facts::ports::is_left_over;
use crate::facts::{Facts, Kind, Nic};
use crate::host::render::render;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::site::values;

/// A port's line in the rules.
#[derive(Debug, Serialize)]
struct Rule<'f> {
    name: String,
    driver: &'f str,
    mac: Option<&'f str>,
    path: Option<&'f str>,
}

/// The udev rules. Unused ports have rules, too: without one they could take the name of a port that is used.
pub(super) fn rules(nics: &[Nic]) -> Result<String> {
    let rules: Vec<Rule> = proper(nics)
        .map(|(nic, name)| rule(nics, nic, name))
        .collect();
    render(
        "70-persistent-net.rules",
        include_str!("../../../../overlay/templates/70-persistent-net.rules.j2"),
        context! { rules },
    )
}

/// The rule matches the port's MAC address, and its slot if the address is not unique. A virtual function may
/// have a new address at each boot, so only its slot counts.
fn rule<'f>(nics: &'f [Nic], nic: &'f Nic, name: String) -> Rule<'f> {
    let lasts = nic.kind != Kind::VirtualFunction && values::mac(&nic.mac).is_ok();
    let is_shared = nics.iter().filter(|other| other.mac == nic.mac).count() > 1;
    let mac = Some(nic.mac.as_str()).filter(|_| lasts || nic.path.is_none());
    let path = nic.path.as_deref().filter(|_| !lasts || is_shared);
    let driver = nic.driver.as_deref().unwrap_or("unknown");
    Rule {
        name,
        driver,
        mac,
        path,
    }
}

/// Each Ethernet port with its name, or with a free one if its name is left from a failed rename.
fn proper(nics: &[Nic]) -> impl Iterator<Item = (&Nic, String)> {
    let mut free = (0..)
        .map(|n| format!("eth{n}"))
        .filter(|name| nics.iter().all(|nic| nic.name != *name));
    let ports = nics
        .iter()
        .filter(|nic| matches!(nic.kind, Kind::Ethernet | Kind::VirtualFunction));
    ports.map(move |nic| {
        let name = if is_left_over(&nic.name) {
            free.next()
        } else {
            None
        };
        (nic, name.unwrap_or_else(|| nic.name.clone()))
    })
}

/// Gives free names to ports whose names are left from a failed rename, so that they can be used in this boot
/// already. This must run before the network comes up, because a port that is up keeps its name.
pub fn mend(system: &System) {
    let facts = Facts::gather(&system.root, system.runner);
    for (nic, name) in proper(&facts.nics).filter(|(nic, name)| nic.name != *name) {
        let call = Command::new("ip").args(["link", "set", "dev", &nic.name, "name", &name]);
        match system.runner.run(&call) {
            Ok(_) => system.log.say(&format!("the network port {} is {name} from now on", nic.name)),
            Err(error) => system.log.say(&format!(
                "warning: the network port {} is not used before it has a proper name, which is {name} from the next boot on; then `cias run \
                 --stage identity --again` takes it in: {error:#}",
                nic.name
            )),
        }
    }
}
