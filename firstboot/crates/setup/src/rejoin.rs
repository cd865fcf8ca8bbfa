//! A removed node that boots again: it starts no service of the cluster, and joins once more
//! with the settings that its administrator has made. A founder that [merges](super::merge) into
//! another cluster takes the same way, and so does a server that [starts over](super::start_over).

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{database, peers};
use cias_host::interfaces::INTERFACES_FILE;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, logging};
use cias_master::keepalived;
use cias_platform::cluster::node_files;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::{command, init, pmxcfs};
use cias_site::{NodeIdentity, installed};
use cias_state::catalog::{self, InRemoval};
use cias_state::journal::{self, Journal, JournalState};
use cias_state::step::{Step, StepFinding};
use cias_state::{pause, port_delay, role, runtime};
use cias_storage::moosefs;
use serde::{Deserialize, Serialize};

/// How long a boot waits for a Master once it hears another node. After a site-wide power cut there
/// is none.
const MASTER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the boot scripts are held back for the reboot of a removed node.
const REBOOT_TIMEOUT: Duration = Duration::from_mins(2);

/// Holds the identity of a removed server, until it has joined again and has its settings back.
static FORMER_IDENTITY_FILE: JsonFile<FormerNode, Strict> =
    JsonFile::local("/var/lib/cias/former-identity.json", 0o644);

/// Follows the node's name in [`pause::REJOIN_MARKER`] if it has given up a cluster of its own.
const MERGE_SUFFIX: &str = " merges";

/// The content of [`FORMER_IDENTITY_FILE`].
#[derive(Serialize, Deserialize)]
struct FormerNode {
    #[serde(flatten)]
    identity: NodeIdentity,
    /// The server's names at earlier removals after which it never got its settings back, oldest first.
    #[serde(default)]
    earlier_names: Vec<String>,
    /// Tells a reset that is repeated after a power cut from that of another removal.
    #[serde(default)]
    is_resetting: bool,
    /// The identity is from a cluster that was given up. In the new one, that name is another server's.
    #[serde(default)]
    is_of_other_cluster: bool,
}

impl FormerNode {
    fn into_names(mut self) -> Vec<String> {
        if !self.is_of_other_cluster {
            self.earlier_names.push(self.identity.name);
        }
        self.earlier_names
    }

    fn begin_reset(
        root: &Sysroot,
        identity: &NodeIdentity,
        is_of_other_cluster: bool,
    ) -> Result<()> {
        let earlier_names = match FORMER_IDENTITY_FILE.read(root)? {
            Some(former) if former.is_resetting => former.earlier_names,
            Some(former) => former.into_names(),
            None => Vec::new(),
        };
        let former = Self {
            identity: identity.clone(),
            earlier_names,
            is_resetting: true,
            is_of_other_cluster,
        };
        FORMER_IDENTITY_FILE.write(root, &former)
    }

    fn end_reset(root: &Sysroot) -> Result<()> {
        let Some(mut former) = FORMER_IDENTITY_FILE.read(root)? else {
            return Ok(());
        };
        former.is_resetting = false;
        FORMER_IDENTITY_FILE.write(root, &former)
    }
}

/// Holds the boot scripts back until it is known that this node is still a member, or nobody can
/// tell.
pub fn wait_for_membership_verdict(root: &Sysroot) -> Result<()> {
    // Only nodes that vote are ever removed.
    let may_be_removed = role::is_voting(root)
        && !peers::all(root).is_ok_and(|peers| peers.len() <= 1)
        && pause::ensure_not_paused(root).is_ok();
    if !may_be_removed || pmxcfs::is_mounted(root) {
        return Ok(());
    }

    command::logged(
        root,
        "cias await-verdict",
        logging::FIRSTBOOT_LOG,
        |system| {
            let has_verdict = || {
                root.exists(runtime::IDENTITY_CONFIRMED_MARKER) || root.exists(pause::REJOIN_MARKER)
            };
            let view_with_peers =
                || ElectorView::read_fresh(root).filter(|view| view.reachable().count() > 1);

            // The switch port may block at first.
            let hears_cluster = Wait::new(system.runner, port_delay::MAX_FORWARDING_DELAY)
                .until(|| Ok(has_verdict() || view_with_peers().is_some()))?;
            if hears_cluster {
                Wait::new(system.runner, MASTER_TIMEOUT).until(|| {
                    Ok(has_verdict()
                        || view_with_peers().is_some_and(|view| is_in_current_voter_set(&view)))
                })?;
            }

            // A removed node is about to reboot, and must not start the cluster's services first.
            Wait::new(system.runner, REBOOT_TIMEOUT)
                .until(|| Ok(!root.exists(pause::REJOIN_MARKER)))?;
            Ok(())
        },
    )
}

/// Is this node in the newest voter set? Every majority knows that set, and a removed node is not
/// in it.
fn is_in_current_voter_set(view: &ElectorView) -> bool {
    let reachable = view.reachable().map(|(id, _)| id).collect();
    view.is_voter(view.me)
        && view
            .voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.is_majority(&reachable))
}

/// Sets aside everything that made this server the removed node; its data disks and its network
/// stay. Runs at the start of a boot, before anything uses those files.
pub(crate) fn reset_removed_node(system: &System, journal: &mut Journal) -> Result<()> {
    let root = &system.root;
    let Some(name) = files::read_editable(&root.path(pause::REJOIN_MARKER))? else {
        return Ok(());
    };
    let is_merge = name.ends_with(MERGE_SUFFIX);
    let name = name.trim_end_matches(MERGE_SUFFIX).trim();
    if root.exists(runtime::AGENT_STATUS_FILE) {
        // The agent has already run in this boot, so the reboot is still to come.
        return Ok(());
    }

    // Two founders may have given way to each other, and must then be able to elect a new one.
    if !is_merge {
        files::write(&root.path(installed::NEVER_FOUNDER_MARKER), "", 0o644)?;
    }
    init::hold_proxmox_services(system)?;

    // If the journal has no identity, an interrupted run has got beyond this point.
    if let Some(identity) = &journal.state().identity {
        FormerNode::begin_reset(root, identity, is_merge)?;
    }

    let backup_dir = database::create_backup_dir(root, "removed")?;
    files::copy(
        &root.path(INTERFACES_FILE),
        &root.path(&format!("{backup_dir}/interfaces")),
    )?;
    cias_platform::cluster::database::set_aside(root, &backup_dir)?;
    let guest_disks_dir = format!("/var/lib/vz/removed-{name}");
    for kind in ["images", "private"] {
        move_entries(
            root,
            &format!("/var/lib/vz/{kind}"),
            &format!("{guest_disks_dir}/{kind}"),
        )?;
    }
    move_entries(root, moosefs::MFS_DATA_DIR, &format!("{backup_dir}/mfs"))?;
    if is_merge {
        forget_own_cluster(root)?;
    }

    peers::save(root, &[])?;
    keepalived::step::remove_own_config(root)?;
    delete_state_files(root, InRemoval::Deleted)?;
    journal.update(|state| *state = JournalState::default())?;
    FormerNode::end_reset(root)?;
    log::info!(
        "this server is no longer {name}: its guests' disks are in {guest_disks_dir}, its database and a copy of {INTERFACES_FILE} in {backup_dir}"
    );
    files::remove(&root.path(pause::REJOIN_MARKER))
}

/// Has the next boot turn this server into a new one, which belongs to no cluster.
pub(crate) fn mark_for_merge(root: &Sysroot) -> Result<()> {
    let identity = journal::read(root)?.and_then(|state| state.identity);
    let name = identity.map_or_else(|| "unnamed".to_owned(), |identity| identity.name);
    files::write(&root.path(pause::REJOIN_MARKER), name + MERGE_SUFFIX, 0o644)
}

/// Removes the records that a removed node keeps, because it returns to the same cluster.
fn forget_own_cluster(root: &Sysroot) -> Result<()> {
    cias_hooks::forget_cluster_runs(root)?;
    delete_state_files(root, InRemoval::DeletedInMerge)
}

fn delete_state_files(root: &Sysroot, fate: InRemoval) -> Result<()> {
    for path in catalog::local_paths(|file| file.removal == fate) {
        files::remove(&root.path(&path))?;
    }
    Ok(())
}

/// Ends the return of a server that has become a founder, which has no [`RestoreSettingsStep`].
pub(crate) fn forget_former_identity(root: &Sysroot) -> Result<()> {
    if root.exists(FORMER_IDENTITY_FILE.path()) {
        FORMER_IDENTITY_FILE.remove(root)?;
    }
    Ok(())
}

/// Moves what is in `from`. An entry gets a number if an earlier removal has left one of its name in
/// `to`, to which the record of a guest's copy may point.
fn move_entries(root: &Sysroot, from: &str, to: &str) -> Result<()> {
    for name in root.try_list_dir(from)? {
        let source = format!("{from}/{name}");
        let mut target = format!("{to}/{name}");
        files::create_dir(&root.path(to), 0o700)?;

        let mut number = 0;
        while root.try_exists(&target)? {
            number += 1;
            target = format!("{to}/{name}.{number}");
        }
        files::rename(&root.path(&source), &root.path(&target))?;
    }
    Ok(())
}

/// On a removed server that returns: the text of [`INTERFACES_FILE`], and the address that it had.
pub(crate) fn former_network(root: &Sysroot) -> Result<Option<(String, Ipv4Addr)>> {
    let Some(former) = FORMER_IDENTITY_FILE.read(root)? else {
        return Ok(None);
    };
    let text = files::read_editable(&root.path(INTERFACES_FILE))?;
    Ok(text.map(|text| (text, former.identity.address)))
}

/// Gives a removed server that has joined again its firewall rules and its certificate back, once.
pub(crate) struct RestoreSettingsStep {
    node: String,
}

impl RestoreSettingsStep {
    pub(crate) fn new(identity: &NodeIdentity) -> Self {
        Self {
            node: identity.name.clone(),
        }
    }
}

impl Step for RestoreSettingsStep {
    fn name(&self) -> &'static str {
        "restore the settings of a returning server"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        Ok(match FORMER_IDENTITY_FILE.read(&system.root)? {
            Some(former) => StepFinding::todo(format!(
                "restore the firewall rules, options and certificate of {}",
                former.identity.name
            )),
            None => StepFinding::done(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let names = FORMER_IDENTITY_FILE
            .read(&system.root)?
            .map_or_else(Vec::new, FormerNode::into_names);
        for (index, name) in names.iter().enumerate() {
            let later = names[index + 1..].iter().filter(|later| *later == name);
            let later_removals = later.count().try_into()?;
            for file in node_files::restore_settings(system, name, later_removals, &self.node)? {
                log::info!("{file} of the removed node {name} is restored");
            }
        }
        FORMER_IDENTITY_FILE.remove(&system.root)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{join, put};
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn a_server_that_is_removed_again_during_its_return_still_gets_its_settings() {
        for positions in [[1, 1, 1], [1, 2, 3]] {
            let [first, second, third] =
                positions.map(|position| example_site().pool_identity(None, (1, position)));
            let tree = Tree::from_text("/var/lib/cias/\n");
            let root = tree.root();
            join(tree.path(), "m", 1, &[("m", 1)]);
            let remove_with = |node: &NodeIdentity, file: &str| {
                put(&root.path(&pmxcfs::node_dir(&node.name)).join(file), "x");
                node_files::save(&root, &node.name, false).unwrap();
                files::remove_dir_all(&root.path(&pmxcfs::node_dir(&node.name))).unwrap();
            };

            // The administrator has deleted this file after an earlier, complete return.
            remove_with(&first, "config");
            for (node, file) in [(&first, "host.fw"), (&second, "lrm_status")] {
                remove_with(node, file);
                // A power cut makes the reset begin twice.
                FormerNode::begin_reset(&root, node, false).unwrap();
                FormerNode::begin_reset(&root, node, false).unwrap();
                FormerNode::end_reset(&root).unwrap();
            }
            let step = RestoreSettingsStep::new(&third);
            step.apply(&Fake::default().on(tree.root())).unwrap();

            assert_eq!(root.list_dir(&pmxcfs::node_dir(&third.name)), ["host.fw"]);
        }
    }
}
