//! The files that give the NICs their names from the next boot on.

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_machine::facts::nic_rules::is_temporary_name;
use cias_machine::facts::{Nic, NicKind, ServerFacts};
use cias_platform::network::{self, NetworkStack, NicName};
use cias_site::{NicRules, values};

/// Path and text of the files that name the NICs. Unused NICs are named too, or they could take the
/// name of a NIC that is used.
pub(super) fn name_files(stack: &NetworkStack, nics: &[Nic]) -> Result<Vec<(String, String)>> {
    let names: Vec<NicName> = with_final_names(stack, nics)
        .map(|(nic, name)| identify(nics, nic, name))
        .collect();
    stack.driver.nic_name_files(&names)
}

/// A NIC is recognised by its MAC address, and also by its slot if the address is not unique. A
/// virtual function may have a new address at each boot, so only its slot counts.
fn identify<'f>(nics: &'f [Nic], nic: &'f Nic, name: String) -> NicName<'f> {
    let has_stable_mac = nic.kind != NicKind::VirtualFunction && values::mac(&nic.mac).is_ok();
    let is_shared = nics.iter().filter(|other| other.mac == nic.mac).count() > 1;
    let mac = if has_stable_mac || nic.path.is_none() {
        Some(nic.mac.as_str())
    } else {
        None
    };
    let path = if !has_stable_mac || is_shared {
        nic.path.as_deref()
    } else {
        None
    };
    let driver = nic.driver.as_deref().unwrap_or("unknown");
    NicName {
        name,
        driver,
        mac,
        path,
    }
}

/// Each Ethernet NIC with its name, or with a free one if its name is left over from a failed
/// rename.
fn with_final_names<'f>(
    stack: &NetworkStack,
    nics: &'f [Nic],
) -> impl Iterator<Item = (&'f Nic, String)> {
    let stem = stack.nic_name_stem;
    let mut free_names = (0..)
        .map(move |n| format!("{stem}{n}"))
        .filter(|name| nics.iter().all(|nic| nic.name != *name));
    let ethernet_nics = nics
        .iter()
        .filter(|nic| matches!(nic.kind, NicKind::Ethernet | NicKind::VirtualFunction));
    ethernet_nics.map(move |nic| {
        let name = if is_temporary_name(&nic.name) {
            free_names.next()
        } else {
            None
        };
        (nic, name.unwrap_or_else(|| nic.name.clone()))
    })
}

/// Gives free names to NICs whose names are left over from a failed rename, so that they are usable
/// in this boot. Must run before the network comes up, because a NIC that is up cannot be renamed.
pub(crate) fn repair_leftover_names(system: &System, rules: &NicRules) {
    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, rules);
    let named = with_final_names(network::of(&system.root), &facts.nics);
    for (nic, name) in named.filter(|(nic, name)| nic.name != *name) {
        let rename = Command::new("ip").args(["link", "set", "dev", &nic.name, "name", &name]);
        match system.runner.run(&rename) {
            Ok(_) => log::info!("the NIC {} is {name} from now on", nic.name),
            Err(error) => log::warn!(
                "the NIC {} is not used before it has a proper name, which is {name} from the next boot on; then `cias run \
                 --stage identity --again` takes it in: {error:#}",
                nic.name
            ),
        }
    }
}
