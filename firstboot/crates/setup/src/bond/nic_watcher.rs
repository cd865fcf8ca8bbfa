//! Keeps NICs of other networks out of the LAN's bond, and adds those that turn out to reach the
//! LAN. It probes while the agent listens for other servers, so the first boot waits for nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::bond::nic_record::{NicRecord, NicState, RecordedNic};
use cias_cluster::bond::probe::{NicProbe, Reception};
use cias_cluster::bond::{activate, active_nic, attribute, has_link, is_active_backup};
use cias_election::founder::timing::DiscoveryTiming;
use cias_host::interfaces::BOND;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::ServerFacts;
use cias_site::Site;
use cias_state::journal;
use cias_state::repeated_error::RepeatedError;
use cias_state::reporter::Reporter;

use super::fastest_nic::FastestNicSelector;
use crate::bond;
use crate::bond::decide::{BondAction, NicView, decide};
use crate::identity::hardware;

pub(super) const ROUND_DURATION: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(3);

/// The rounds between two turns of a standby NIC. The election allows for the frames that are lost.
const ROUNDS_PER_STANDBY_TURN: usize = 3;

/// Starts the thread, which ends with the process.
pub fn start(root: &Sysroot, site: &Site, facts: &ServerFacts, time_scale: u32) {
    let mut watcher = NicWatcher {
        site: site.clone(),
        facts: facts.clone(),
        time_scale,
        observed: Observation::default(),
        usb_indexes: BTreeMap::new(),
        selector: FastestNicSelector::default(),
    };
    let root = root.clone();
    std::thread::spawn(move || {
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(root, &runner);
        let mut errors = RepeatedError::default();
        loop {
            let result = watcher.check(&system);
            errors.observe(&result);
            if result.is_err() {
                // Silence proves nothing while the probe does not work.
                watcher.observed = Observation::default();
            }
            if watcher.observed.probe.is_none() {
                std::thread::sleep(IDLE_INTERVAL / time_scale);
            }
        }
    });
}

struct NicWatcher {
    site: Site,
    facts: ServerFacts,
    time_scale: u32,
    observed: Observation,
    /// The interface index of each USB NIC, which changes when it is plugged in again.
    usb_indexes: BTreeMap<String, String>,
    selector: FastestNicSelector,
}

#[derive(Default)]
struct Observation {
    active: Option<String>,
    /// Whether each NIC has a link, and since when that and the active NIC are unchanged.
    links: BTreeMap<String, (bool, Instant)>,
    received: BTreeMap<String, Reception>,
    probe: Option<NicProbe>,
    rounds: usize,
}

impl Observation {
    /// Reads the links, and forgets what a change has made invalid.
    fn follow_links(&mut self, root: &Sysroot, nics: &[RecordedNic]) {
        let active = active_nic(root);
        if active != self.active {
            self.active = active;
            self.links.clear();
            for reception in self.received.values_mut() {
                reception.is_with_active = false;
            }
        }

        self.links
            .retain(|name, _| nics.iter().any(|nic| nic.name == *name));
        for RecordedNic { name, .. } in nics {
            let has_link = has_link(root, name);
            if self.links.get(name).map(|link| link.0) != Some(has_link) {
                self.links.insert(name.clone(), (has_link, Instant::now()));
                self.probe = None;
            }
        }
        self.received
            .retain(|name, _| self.links.get(name).is_some_and(|link| link.0));
    }
}

impl NicWatcher {
    fn check(&mut self, system: &System) -> Result<()> {
        let root = &system.root;
        let configured = bond::configured_nics(root)?;
        self.attach_usb_nics(system, &configured)?;

        let nics = self.prepare_nics(system, &configured)?;
        self.observed.follow_links(root, &nics);
        let needs_probe = |nic: &RecordedNic| {
            let view = self.view(nic);
            match nic.state {
                NicState::Unproven => true,
                NicState::NoLink => view.has_link,
                NicState::OtherNetwork => view.has_link && !view.has_waited,
                NicState::Lan | NicState::Leaving => false,
            }
        };
        // After `cias run --again`, the running bond may be another one until the reboot.
        let is_outdated = self
            .observed
            .active
            .as_ref()
            .is_some_and(|active| !configured.contains(active));
        if is_outdated || !nics.iter().any(needs_probe) {
            self.observed.probe = None;
            let (site, facts) = (&self.site, &self.facts);
            return self.selector.check(root, site, facts, self.time_scale);
        }

        self.probe(root, &nics)?;
        self.observed.follow_links(root, &nics);
        if self.observed.probe.is_none() || is_reconfigured(root, &configured, &nics)? {
            return Ok(());
        }

        let has_identity =
            hardware::is_identity_complete(&journal::read(root)?.unwrap_or_default());
        let views: Vec<NicView> = nics.iter().map(|nic| self.view(nic)).collect();
        let is_guess = views
            .iter()
            .all(|nic| nic.state != NicState::Lan && !nic.received.signs.any());
        for action in decide(&views, has_identity) {
            match action {
                BondAction::Activate(nic) => {
                    activate(root, nic)?;
                    log::info!("agent: looks for the LAN through {nic}");
                }
                BondAction::SetState(nic, state) => {
                    let is_member = configured.iter().any(|member| member == nic);
                    set_state(system, nic, is_member, state)?;
                    if is_guess && state == NicState::OtherNetwork {
                        Reporter::new(root).announce(&format!(
                            "has guessed the LAN, because no router or node was heard: if it is at {nic}, name that in network.ports.only"
                        ));
                    }
                    // A NIC that has left the bond is probed once more, with its own address.
                    self.observed.links.remove(nic);
                }
            }
        }
        Ok(())
    }

    /// ifupdown adds no NIC that appears after the bond has come up, as a USB adapter may.
    fn attach_usb_nics(&mut self, system: &System, configured: &[String]) -> Result<()> {
        let root = &system.root;
        for nic in configured {
            if root.exists(&format!("/sys/class/net/{nic}/device/../idVendor"))
                && root.exists(&format!("/sys/class/net/{BOND}/bonding"))
                && let Some(index) = attribute(root, nic, "ifindex")
                && self.usb_indexes.get(nic) != Some(&index)
            {
                self.usb_indexes.insert(nic.clone(), index);
                bond::attach(system, nic)?;
            }
        }
        Ok(())
    }

    /// The bond's NICs, and those that may join it, which are brought up. A NIC that an
    /// administrator has put in, taken out or used otherwise stays so.
    fn prepare_nics(&self, system: &System, configured: &[String]) -> Result<Vec<RecordedNic>> {
        let root = &system.root;
        if !is_active_backup(root) {
            return Ok(Vec::new());
        }
        // The site file may have changed since the record was written.
        let is_exempt = |name: &str| {
            self.facts
                .nics
                .iter()
                .any(|nic| nic.name == name && !nic.is_probed(&self.site))
        };
        let recorded = NicRecord::read(root)?.unwrap_or_default().nics;

        let mut nics = Vec::new();
        for nic in recorded.into_iter().filter(|nic| !is_exempt(&nic.name)) {
            match (nic.state, configured.contains(&nic.name)) {
                (NicState::Unproven | NicState::Lan, true) => nics.push(nic),
                (NicState::Unproven | NicState::Lan, false) => {}
                (NicState::Leaving, _) => {
                    set_state(system, &nic.name, true, NicState::OtherNetwork)?;
                }
                (_, true) => set_state(system, &nic.name, true, NicState::Lan)?,
                (_, false) => {
                    if !bond::has_other_use(root, &nic.name)? {
                        bond::bring_up_for_probing(system, &nic.name)?;
                        nics.push(nic);
                    }
                }
            }
        }

        // The bond's other members are somebody's explicit choice.
        for name in bond::configured_nics(root)? {
            if nics.iter().all(|nic| nic.name != name)
                && let Some(mac) = attribute(root, &name, "address")
            {
                nics.push(RecordedNic {
                    name,
                    mac,
                    state: NicState::Lan,
                });
            }
        }
        Ok(nics)
    }

    fn probe(&mut self, root: &Sysroot, nics: &[RecordedNic]) -> Result<()> {
        let linked: Vec<(&str, &str)> = nics
            .iter()
            .filter(|nic| self.view(nic).has_link)
            .map(|nic| (nic.name.as_str(), nic.mac.as_str()))
            .collect();
        let observed = &mut self.observed;
        let mut probe = match observed.probe.take() {
            Some(probe) => probe,
            None => NicProbe::open(root, &self.site, observed.active.as_deref(), &linked)?,
        };
        probe.run_round(ROUND_DURATION / self.time_scale, &mut observed.received)?;
        observed.rounds += 1;

        // A server without an address has no traffic to interrupt.
        if let Some(nic) = self.standby_nic_to_try(nics)
            && journal::read(root)?.is_none_or(|state| state.identity.is_none())
        {
            let signs = &mut self.observed.received.entry(nic.clone()).or_default().signs;
            probe.listen_through(root, &nic, ROUND_DURATION / self.time_scale, signs)?;
        }
        self.observed.probe = Some(probe);
        Ok(())
    }

    /// The NIC of another network whose turn it is, for as long as the LAN may still be there.
    fn standby_nic_to_try(&self, nics: &[RecordedNic]) -> Option<String> {
        let mut views: Vec<NicView> = nics.iter().map(|nic| self.view(nic)).collect();
        let is_lan_known = views
            .iter()
            .any(|nic| nic.state == NicState::Lan || nic.received.signs.node);
        let rounds = self.observed.rounds;
        if is_lan_known || !rounds.is_multiple_of(ROUNDS_PER_STANDBY_TURN) {
            return None;
        }

        views.retain(|nic| {
            nic.has_link && nic.state == NicState::Unproven && !nic.received.is_with_active
        });
        let turn = (rounds / ROUNDS_PER_STANDBY_TURN).checked_rem(views.len())?;
        Some(views.swap_remove(turn).name)
    }

    fn view(&self, nic: &RecordedNic) -> NicView {
        let longest_blocking = DiscoveryTiming::default().listen / self.time_scale;
        let link = self.observed.links.get(&nic.name);
        NicView {
            name: nic.name.clone(),
            state: nic.state,
            has_link: link.is_some_and(|(has_link, _)| *has_link),
            has_waited: link.is_some_and(|(_, since)| since.elapsed() >= longest_blocking),
            received: self
                .observed
                .received
                .get(&nic.name)
                .copied()
                .unwrap_or_default(),
        }
    }
}

/// Whether an administrator has changed the bond's `members` during a round, or has taken one of the
/// probed `nics` for something else.
fn is_reconfigured(root: &Sysroot, members: &[String], nics: &[RecordedNic]) -> Result<bool> {
    for nic in nics {
        if !members.contains(&nic.name) && bond::has_other_use(root, &nic.name)? {
            return Ok(true);
        }
    }
    Ok(bond::configured_nics(root)? != members)
}

/// Moves `nic` as its new `state` demands, and records the state last.
fn set_state(system: &System, nic: &str, is_member: bool, state: NicState) -> Result<()> {
    let root = &system.root;
    let reporter = Reporter::new(root);
    if let Some(reason) = state.left_out_reason() {
        if is_member {
            NicRecord::store_state(root, nic, NicState::Leaving)?;
            bond::remove(root, nic)?;
        }
        reporter.announce(&format!("leaves {nic} out of {BOND}: {reason}"));
    } else {
        bond::add(system, nic)?;
        if !is_member {
            reporter.announce(&format!("adds {nic} to {BOND}: it reaches the LAN"));
        }
    }
    NicRecord::store_state(root, nic, state)
}
