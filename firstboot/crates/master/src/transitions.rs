//! `cias promote` and `cias demote`: keepalived runs them when the Master's addresses come or go.
//!
//! If two nodes start at the same time, both are promoted, and one of them is demoted within
//! milliseconds (docs/dev/facts.md 17). Calls may also overtake each other. So they run one at a
//! time, and act on the addresses that the node really has.
//!
//! These commands add load to a busy machine, so they do only what cannot wait: they set the
//! routes, and stop a metadata server whose addresses are gone. The agent starts a metadata server
//! when it sees the addresses arrive. Once the nodes vote, the failover manager does that.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{files, interfaces};
use cias_platform::{command, init};
use cias_site::{Site, installed};

use crate::services::{self, StopReason};
use crate::wan_route::{self, WanRoute};
use crate::{default_route, role};

const KEEPALIVED_LOG: &str = "/var/log/cias/keepalived.log";

/// Locked during a call, so that only one runs at a time.
const TRANSITION_LOCK: &str = "/run/cias/moved.lock";

/// Holds the VIP, for users who may not read the site file.
const VIP_FILE: &str = "/run/cias/role-address";

/// How long to wait for the addresses to settle.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// Where the addresses moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VipTransition {
    /// To this node.
    Gained,
    /// To another one, or to none.
    Lost,
}

/// `cias demote`. It ignores SIGTERM, which a keepalived that stops sends after a second.
pub fn run_demote(root: &Sysroot) -> Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::default())?;
    handle_transition(root, VipTransition::Lost)
}

/// Does what `cias promote` or `cias demote` must do.
pub fn handle_transition(root: &Sysroot, transition: VipTransition) -> Result<()> {
    role::set_umask();
    let command = match transition {
        VipTransition::Gained => "cias promote",
        VipTransition::Lost => "cias demote",
    };
    command::logged(root, command, KEEPALIVED_LOG, |system| {
        handle_under_lock(system, transition)
    })
}

fn handle_under_lock(system: &System, transition: VipTransition) -> Result<()> {
    let root = &system.root;
    let _lock = files::lock_blocking(&root.path(TRANSITION_LOCK))?;

    let site = installed::load(root);
    // A broken site file must not keep the metadata server running.
    let recorded_vip = root
        .read_trimmed(VIP_FILE)
        .and_then(|text| text.parse().ok());
    if let (VipTransition::Lost, Err(_), Some(vip)) = (transition, &site, recorded_vip) {
        demote(system, vip, || interfaces::has_address(vip))?;
    }

    let site = site?;
    let vip = site.network.vip;
    let recorded = files::write_if_changed(&root.path(VIP_FILE), vip.to_string(), 0o644);
    apply_transition(system, &site, transition, || interfaces::has_address(vip))?;
    recorded?;
    Ok(())
}

/// `has_vip` returns whether this node has the VIP at that moment.
fn apply_transition(
    system: &System,
    site: &Site,
    transition: VipTransition,
    has_vip: impl Fn() -> Result<bool>,
) -> Result<()> {
    let vip = site.network.vip;
    if transition == VipTransition::Lost {
        return demote(system, vip, has_vip);
    }

    system.runner.sleep(DEBOUNCE)?;
    if !has_vip()? {
        log::info!("promote: {vip} is not on this node now, so nothing is done");
        return Ok(());
    }

    match WanRoute::of(&site.network) {
        None => log::info!("promote: {vip} is here; the site has no WAN address"),
        Some(route) => {
            route.add(system.runner)?;
            default_route::update(system, site)?;
            log::info!("promote: {vip} is here; {}", route.describe());
        }
    }
    Ok(())
}

/// Stops the metadata server and removes the routes, provided that the VIP has gone.
fn demote(system: &System, vip: Ipv4Addr, has_vip: impl Fn() -> Result<bool>) -> Result<()> {
    if has_vip()? {
        system.runner.sleep(DEBOUNCE)?;
    }
    if has_vip()? {
        return Err(ErrorClass::Refused.error(format!(
            "this node has {vip}, so its WAN routes stay: {} gives the addresses to another node \
             first",
            init::command_advice(&system.root, "keepalived", "stop")
        )));
    }

    log::info!("demote: {vip} is not here");
    services::stop(system, StopReason::AddressesGone)
}

/// Finishes the routes of a call that was killed, since keepalived does not repeat it.
pub(crate) fn repair_routes(system: &System, site: &Site) -> Result<()> {
    let Some(route) = WanRoute::of(&site.network) else {
        return Ok(());
    };
    let _lock = files::lock_blocking(&system.root.path(TRANSITION_LOCK))?;
    let has_address = route.is_address_here()?;
    if wan_route::has_rule(system.runner)? == has_address {
        return Ok(());
    }

    log::info!("agent: the routes to the WAN do not fit this node's addresses, and are set again");
    if has_address {
        route.add(system.runner)
    } else {
        wan_route::remove(system.runner).map(drop)
    }
}

/// The VIP, and whether this node has it now. `None` before keepalived has run.
pub fn vip_status(root: &Sysroot) -> Option<(Ipv4Addr, bool)> {
    let address = root.read_trimmed(VIP_FILE)?.parse().ok()?;
    Some((address, interfaces::has_address(address).ok()?))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::{example_site, example_with};

    use super::*;
    use crate::services::tests::with_metadata_server;

    const WAN: &str =
        "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";

    /// The result, the commands and the time slept. Each check for the VIP gets the next value of
    /// `vip_checks`.
    fn run(
        more: &str,
        transition: VipTransition,
        vip_checks: &[bool],
    ) -> (Result<()>, Vec<String>, Duration) {
        let tree = Tree::from_text("");
        let fake = Fake::default().prints("ip route show", "default");
        let system = fake.on(tree.root());
        let left = RefCell::new(vip_checks.iter().copied());
        let site = example_with(more);
        let result = apply_transition(&system, &site, transition, || {
            Ok(left.borrow_mut().next().unwrap())
        });
        assert_eq!(left.borrow_mut().next(), None);
        (result, fake.lines(), fake.time_slept())
    }

    #[test]
    fn what_counts_is_where_the_address_is() {
        for (more, transition, vip_checks, commands, sleeps) in [
            (WAN, VipTransition::Gained, &[true][..], 5, true),
            (WAN, VipTransition::Gained, &[false], 0, true),
            ("", VipTransition::Gained, &[true], 0, true),
            (WAN, VipTransition::Lost, &[false, false], 3, false),
            (WAN, VipTransition::Lost, &[true, false], 3, true),
        ] {
            let (result, lines, slept) = run(more, transition, vip_checks);
            result.unwrap();
            assert_eq!(
                (lines.len(), slept == DEBOUNCE),
                (commands, sleeps),
                "{transition:?} {vip_checks:?} {lines:?}"
            );
        }
        let (result, lines, _) = run(WAN, VipTransition::Lost, &[true, true]);
        assert_eq!(ErrorClass::of(&result.unwrap_err()), ErrorClass::Refused);
        assert_eq!(lines, [""; 0]);
    }

    #[test]
    fn the_metadata_server_ends_with_the_address_and_nothing_else_of_moosefs_is_touched() {
        let tree = Tree::from_text("/usr/sbin/mfsmaster = x\n/usr/sbin/mfscgiserv = x\n");
        let fake = with_metadata_server();
        let system = fake.on(tree.root());
        let site = example_site();
        apply_transition(&system, &site, VipTransition::Lost, || Ok(false)).unwrap();
        apply_transition(&system, &site, VipTransition::Gained, || Ok(true)).unwrap();
        let lines = fake.lines();
        let own: Vec<&String> = lines
            .iter()
            .filter(|line| line.starts_with("mfs") && !line.ends_with(" test"))
            .collect();
        assert_eq!(own, ["mfsmaster stop"]);
    }

    #[test]
    fn the_routes_are_removed_even_if_the_metadata_server_does_not_stop() {
        let tree = Tree::from_text("/usr/sbin/mfsmaster = x\n");
        let fake = Fake::default()
            .prints("mfsmaster test", "mfsmaster pid: 7")
            .fails("mfsmaster stop", 1, "it is kept by the kernel")
            .prints("ip route show", "default");
        let system = fake.on(tree.root());
        let site = example_with(WAN);
        let error =
            apply_transition(&system, &site, VipTransition::Lost, || Ok(false)).unwrap_err();
        assert!(
            format!("{error:#}").contains("kept by the kernel"),
            "{error:#}"
        );
        assert!(
            fake.lines().contains(&"ip route flush table 7322".into()),
            "{:?}",
            fake.lines()
        );
    }

    #[test]
    fn a_broken_site_file_keeps_no_metadata_server_running() {
        let tree = Tree::from_text(
            "/usr/sbin/mfsmaster = x\n/etc/cias/site.toml = rubbish\n/run/cias/role-address = 192.0.2.77\n",
        );
        let fake = Fake::default();
        let system = fake.on(tree.root());
        assert_eq!(
            ErrorClass::of(&handle_under_lock(&system, VipTransition::Lost).unwrap_err()),
            ErrorClass::BadInput
        );
        assert!(
            fake.lines().contains(&"mfsmaster test".into()),
            "{:?}",
            fake.lines()
        );
    }

    #[test]
    fn the_vip_is_known_once_keepalived_ran() {
        assert_eq!(vip_status(&Tree::from_text("").root()), None);
        let tree = Tree::from_text("/run/cias/role-address = 192.0.2.77\n");
        assert_eq!(
            vip_status(&tree.root()),
            Some(([192, 0, 2, 77].into(), false))
        );
    }
}
