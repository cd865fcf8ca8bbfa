//! What `cias run` and `cias plan` share: the stages of a node, and the plan of the first one.

use anyhow::Result;
use cias_cluster::bond::nic_record::NicRecord;
use cias_election::founder::rank::FounderProgress;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_machine::eligibility::valid_own_priority;
use cias_machine::facts::{ServerFacts, minimum, nic_rules};
use cias_platform::{init, network};
use cias_site::Site;
use cias_state::agent::{self, AgentState, AgentStateFile};
use cias_state::{engine, journal};
use clap::ValueEnum;

use crate::identity::{self, BootstrapState, ExistingFiles, IdentityPlan};
use crate::{adopt, bond, rejoin};

/// A stage of the first boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BootStage {
    /// Names, addresses, bond and bridge; before the network starts.
    Identity,
    /// Disks and what follows; after Proxmox VE is up.
    Provision,
}

impl BootStage {
    /// All stages, in their order.
    pub(crate) const ALL: [Self; 2] = [Self::Identity, Self::Provision];

    /// The stage's name in the journal.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Identity => journal::IDENTITY_STAGE,
            Self::Provision => journal::PROVISION_STAGE,
        }
    }
}

/// Plans the stage *identity* from the server's facts and the agent's decision.
pub(crate) fn plan_identity(site: &Site, system: &System) -> Result<IdentityPlan> {
    let mut facts =
        ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports);
    let read = |path| files::read_editable(&system.root.path(path));
    let existing = ExistingFiles {
        postfix: read("/etc/postfix/main.cf")?,
        hosts: read("/etc/hosts")?,
        resolvers: read("/etc/resolv.conf")?,
        former_network: rejoin::former_network(&system.root)?,
    };

    // An unusable file counts as none here; only the agent renames it.
    let saved = match agent::read(&system.root, &facts.hardware_id())? {
        AgentStateFile::Valid(saved) => saved,
        AgentStateFile::Missing | AgentStateFile::Unusable(_) => {
            AgentState::new(&facts.hardware_id())
        }
    };
    let decision = saved.decision(engine::current_boot_id(&system.root).as_deref());
    let state = journal::read(&system.root)?.unwrap_or_default();
    let bootstrap = BootstrapState {
        decision: decision.as_ref(),
        own_priority: valid_own_priority(&system.root),
        founder_identity: state
            .identity
            .as_ref()
            .filter(|_| state.has_founder_identity()),
        // In `cias setup` the administrator has confirmed the founder's role.
        listens_first: saved.progress == FounderProgress::Nothing
            && init::of(&system.root).starts_agent(&system.root)
            && !adopt::was_installed_by_hand(&system.root, &state),
    };

    // If the disk cannot be identified, the server waits all the same.
    let shortfalls = || {
        minimum::check_server_or_warn(&system.root, &facts.hardware, |line| log::debug!("{line}"))
    };
    let settled = identity::decide_role(site, &facts, bootstrap, shortfalls)?;

    let probed = with_probing_results(&system.root, site, &mut facts)?;
    let mut plan = IdentityPlan::new(site, &probed, settled, &existing, network::of(&system.root))?;

    // The results of probing change later, so `cias status` adds them to this summary itself.
    let mut summary = vec![nic_rules::describe_nics(&facts.nics)];
    summary.extend(facts.unmatched_selectors(&site.network.ports));
    plan.nic_summary = summary.join("; ");
    Ok(plan)
}

/// Returns the `facts` without the NICs that probing has left out. On a node that has never probed,
/// the USB adapters that are outside the bond stay unused in both.
pub(crate) fn with_probing_results(
    root: &Sysroot,
    site: &Site,
    facts: &mut ServerFacts,
) -> Result<ServerFacts> {
    let record = NicRecord::read(root)?;
    let state = journal::read(root)?.unwrap_or_default();
    if record.is_none() && identity::hardware::has_run(&state) {
        let bonded = bond::configured_nics(root)?;
        nic_rules::keep_usb_adapters_out(&mut facts.nics, &site.network.ports, &bonded);
    }
    Ok(record.unwrap_or_default().apply_to(site, facts))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_not_taken_for_one_that_is_not_there() {
        let site = example_site();
        let fake = Fake::default();
        let plan = |tree: &str| {
            let nic = "/sys/class/net/eth0/device -> ../../../devices/virtio0\n/sys/class/net/eth0/type = 1\n\
                        /sys/class/net/eth0/address = 52:54:00:00:00:01\n";
            let tree = Tree::from_text(&format!("{nic}{tree}"));
            plan_identity(&site, &fake.on(tree.root()))
        };
        plan("/etc/\n").unwrap();
        for path in ["/etc/hosts", "/etc/resolv.conf", "/etc/postfix/main.cf"] {
            // The path is a directory, so it has no text.
            let error = format!("{:#}", plan(&format!("{path}/\n")).unwrap_err());
            assert!(
                error.contains("reading ") && error.contains(path),
                "{error}"
            );
        }
    }
}
