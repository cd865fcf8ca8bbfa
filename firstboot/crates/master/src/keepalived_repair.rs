//! Repairs a keepalived that does not set the Master's addresses, or that was killed.
//!
//! If the interface with the addresses went down and came back, as after `service networking
//! restart`, or was recreated, neither version of keepalived sets them again until it is reloaded
//! (docs/dev/facts.md 17).

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{interfaces, outcome};

use crate::keepalived::BRIDGE;
use crate::keepalived::conf::{self, GENERATED_HEADER, KEEPALIVED_CONF};
use crate::keepalived::hidden_vip::HIDDEN_VIP_INTERFACE;
use crate::keepalived::service::{self, KeepalivedState, keepalived_state};
use crate::transitions::{self, VipTransition};

/// How long the addresses may take to appear after a reload: longer than a node waits for another
/// Master.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepalivedFault {
    /// keepalived or its parent process was killed, and the addresses may still be set.
    Crashed,
    /// keepalived runs and this node may be Master, but some addresses are missing.
    AddressesMissing,
}

impl KeepalivedFault {
    /// How long the fault must last before it is repaired: a start, a stop or a change of Master
    /// takes some seconds.
    pub fn grace_period(self) -> Duration {
        match self {
            Self::Crashed => Duration::from_secs(10),
            Self::AddressesMissing => Duration::from_secs(20),
        }
    }
}

/// The current fault, if any. A keepalived that was stopped, or that has somebody else's
/// configuration, has none.
///
/// Nothing is repaired while the bridge is missing: a keepalived 1.2.2 that starts or reloads then
/// forks without end, and each child exits at once (docs/dev/facts.md 17). Without a link
/// keepalived waits, and a reload changes nothing.
pub fn detect_fault(root: &Sysroot, may_be_master: bool) -> Option<KeepalivedFault> {
    let is_ours = root
        .read_text(KEEPALIVED_CONF)
        .is_ok_and(|text| text.starts_with(GENERATED_HEADER));
    if !is_ours || !root.exists(&format!("/sys/class/net/{BRIDGE}")) {
        return None;
    }

    match keepalived_state(root) {
        KeepalivedState::Crashed => Some(KeepalivedFault::Crashed),
        KeepalivedState::Running
            if may_be_master
                && interfaces::has_carrier(root, BRIDGE)
                && !are_all_present(&configured_addresses(root)) =>
        {
            Some(KeepalivedFault::AddressesMissing)
        }
        _ => None,
    }
}

/// The addresses in keepalived's configuration, which may be older than the site file.
fn configured_addresses(root: &Sysroot) -> Vec<(Ipv4Addr, u8)> {
    root.read_text(KEEPALIVED_CONF)
        .map_or_default(|text| conf::configured_addresses(&text))
}

/// An address that cannot be checked counts as present.
fn are_all_present(addresses: &[(Ipv4Addr, u8)]) -> bool {
    addresses
        .iter()
        .all(|(address, _)| interfaces::has_address(*address).unwrap_or(true))
}

pub fn repair(system: &System, fault: KeepalivedFault, may_be_master: bool) -> Result<()> {
    let addresses = configured_addresses(&system.root);
    match fault {
        KeepalivedFault::Crashed => {
            log::info!("keepalived: it was killed, and is started again");
            let released = if may_be_master {
                Ok(())
            } else {
                remove_addresses(system, &addresses)
            };
            outcome::join_errors([released, service::start(system)])
        }
        KeepalivedFault::AddressesMissing => {
            log::info!(
                "keepalived: it runs and does not bring the Master's addresses, so it is reloaded"
            );
            service::reload(system)?;

            if Wait::new(system.runner, ADDRESS_TIMEOUT)
                .until(|| Ok(are_all_present(&addresses)))?
            {
                // A keepalived that stayed Master does not run `cias promote`, but the routes
                // vanished with the interface.
                transitions::handle_transition(&system.root, VipTransition::Gained)?;
            }
            Ok(())
        }
    }
}

/// Removes the Master's addresses from a node whose keepalived does not run.
pub fn release_addresses(system: &System) -> Result<()> {
    remove_addresses(system, &configured_addresses(&system.root))
}

/// Removes the addresses that a killed keepalived has left behind. A new one would not know of
/// them.
fn remove_addresses(system: &System, addresses: &[(Ipv4Addr, u8)]) -> Result<()> {
    let mut present = Vec::new();
    for local in interfaces::local_addresses() {
        if let Some((address, prefix)) = addresses.iter().find(|(it, _)| *it == local.address) {
            present.push((format!("{address}/{prefix}"), local.interface));
        }
    }

    for (network, label) in &present {
        let device = if label == HIDDEN_VIP_INTERFACE {
            HIDDEN_VIP_INTERFACE
        } else {
            BRIDGE
        };
        system
            .runner
            .run(&Command::new("ip").args(["addr", "del", network, "dev", device]))?;
    }

    if present.is_empty() {
        Ok(())
    } else {
        transitions::handle_transition(&system.root, VipTransition::Lost)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::files;
    use cias_host::testing::Tree;

    use super::*;

    const RUNS: &str = "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n";
    const KILLED: &str = "/run/keepalived.pid = 7\n";
    const LINK: &str = "/sys/class/net/vmbr0/carrier = 1\n/sys/class/net/bond0/carrier = 1\n";

    /// A configuration with an address that no machine has.
    fn conf(first: &str) -> String {
        format!(
            "{first}\nvrrp_instance X {{\n  virtual_ipaddress {{\n    192.0.2.77/32 dev vmbr0\n  }}\n}}\n"
        )
    }

    /// The fault of a node with these files.
    fn fault_with(list: &str, conf: &str, may_be_master: bool) -> Option<KeepalivedFault> {
        let tree = Tree::from_text(&format!("{list}/etc/keepalived/\n"));
        files::write(&tree.root().path(KEEPALIVED_CONF), conf, 0o600).unwrap();
        detect_fault(&tree.root(), may_be_master)
    }

    #[test]
    fn only_our_keepalived_is_repaired_and_only_where_it_should_set_the_addresses() {
        for (running, first, may_be_master, wanted) in [
            (
                RUNS,
                GENERATED_HEADER,
                true,
                Some(KeepalivedFault::AddressesMissing),
            ),
            (RUNS, GENERATED_HEADER, false, None),
            (RUNS, "", true, None),
            (
                KILLED,
                GENERATED_HEADER,
                true,
                Some(KeepalivedFault::Crashed),
            ),
            (
                KILLED,
                GENERATED_HEADER,
                false,
                Some(KeepalivedFault::Crashed),
            ),
            (KILLED, "", true, None),
            ("", GENERATED_HEADER, true, None),
        ] {
            let files = format!("{running}{LINK}");
            assert_eq!(
                fault_with(&files, &conf(first), may_be_master),
                wanted,
                "{running} {first} {may_be_master}"
            );
        }
    }

    #[test]
    fn an_address_that_keepalived_was_not_given_is_not_missed() {
        let files = format!("{RUNS}{LINK}");
        let here = conf(GENERATED_HEADER).replace("192.0.2.77", "127.0.0.1");
        assert_eq!(fault_with(&files, &here, true), None);
        assert_eq!(fault_with(&files, GENERATED_HEADER, true), None);
    }

    #[test]
    fn nothing_is_repaired_without_the_bridge_and_no_address_is_missed_without_a_link() {
        let of = |bridge: &str, bond: &str| {
            format!(
                "/sys/class/net/vmbr0/carrier = {bridge}\n/sys/class/net/bond0/carrier = {bond}\n"
            )
        };
        let crashed = Some(KeepalivedFault::Crashed);
        let missing = Some(KeepalivedFault::AddressesMissing);
        for (ports, killed, runs) in [
            (String::new(), None, None),
            ("/sys/class/net/bond0/carrier = 1\n".to_owned(), None, None),
            (
                "/sys/class/net/vmbr0/carrier = 1\n".to_owned(),
                crashed,
                None,
            ),
            (of("1", "0"), crashed, None),
            (of("0", "1"), crashed, None),
            (LINK.to_owned(), crashed, missing),
        ] {
            for (running, wanted) in [(KILLED, killed), (RUNS, runs)] {
                assert_eq!(
                    fault_with(&format!("{running}{ports}"), &conf(GENERATED_HEADER), true),
                    wanted,
                    "{running}{ports}"
                );
            }
        }
    }
}
