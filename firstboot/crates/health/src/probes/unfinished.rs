//! What waits for the administrator to finish it: a command, a hook, a maintenance, or set-aside disks.

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::set_aside;
use cias_guests::takeover::site_maintenance;
use cias_guests::templates::TEMPLATE_PROBLEMS;
use cias_hooks::HookState;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::conf;
use cias_platform::interruption;
use cias_site::hooks::HookScope;
use cias_state::unfinished::{
    self, COORDINATOR_LOCK, DISK_ADDITION_MARKER, REBUILD_JOURNAL, RECOVERY_JOURNAL, REPAIR_MARKER,
    ROTATION_IN_PROGRESS, STEP_LOCK,
};
use cias_state::update::UpdateRecord;
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::disks::record::DiskRecord;
use cias_storage::moosefs::conf::DRAIN_MARKER;

use super::{Outcome, ProbedNode};
use crate::status::is_locked;

pub(crate) const MAINTENANCE_PROBLEM: &str = "maintenance";
pub(crate) const SITE_MAINTENANCE_PROBLEM: &str = "site-maintenance";

/// The disks that this node keeps of guests that were restored elsewhere.
pub(super) fn check_set_aside_disks(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let mut findings = Vec::new();
    for copy in set_aside::on_node(system, &node.identity.name)? {
        let id = format!("set-aside:{}", copy.name);
        let message = copy.describe(&system.root);
        findings.push(Problem::of_kind(FindingKind::SetAside, id, message));
    }
    Ok(findings)
}

/// The commands that were typed on this node, and have ended before their work was done.
pub(super) fn check_commands(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    // A command may begin or end while its traces are read.
    let is_at_work = || is_locked(root, COORDINATOR_LOCK) || is_locked(root, STEP_LOCK);
    let was_at_work = is_at_work();
    let commands = begun_commands(root, node)?;
    if was_at_work || is_at_work() {
        return Ok(Vec::new());
    }

    let problem = |command: &String| {
        let name = command.split(' ').nth(1).unwrap_or_default();
        let remedy = match name {
            "disk" if command.ends_with("remove") => {
                "repeat it, or call it off with `cias disk add`"
            }
            "leave" => "repeat it, or call it off with `cias maintenance off`",
            "update" => "repeat it, or give it up with `cias update --cancel`",
            "upgrade" if !command.ends_with("--finish") => {
                "repeat it, or go back with `cias upgrade --back`"
            }
            _ => "repeat it on this node",
        };
        let message = format!("`{command}` has not finished: {remedy}");
        super::warning(format!("unfinished:{name}"), message)
    };
    let mut problems: Vec<Problem> = commands.iter().map(problem).collect();
    problems.sort_by(|one, other| one.id.cmp(&other.id));
    problems.dedup_by(|one, other| one.id == other.id);
    Ok(problems)
}

fn begun_commands(root: &Sysroot, node: &ProbedNode) -> Result<Vec<String>> {
    let me = &node.identity.name;
    let mut commands = Vec::new();
    for command in unfinished::begun_on(root, me)? {
        // A repeat would take out a node that has joined under that name since.
        if let Some(name) = command.strip_prefix("cias remove ")
            && conf::configured_nodes(root)?.iter().any(|it| it == name)
        {
            continue;
        }
        commands.push(command);
    }

    // The record has the old and the new site key. With neither in use, a later rotation has run.
    let rotation = files::read_editable(&root.path(ROTATION_IN_PROGRESS))?;
    let is_rotating = rotation.is_some_and(|text| text.contains(&node.site.secrets.key));
    // The drain for a maintenance writes a word into that file.
    let is_leaving = root.read_trimmed(DRAIN_MARKER).as_deref() == Some("");
    let was_cut = |marker| interruption::has_happened(root, marker);
    for (command, has_begun) in [
        ("cias rotate", is_rotating),
        ("cias leave", is_leaving),
        ("cias disk remove", DiskRecord::read(root)?.is_draining()),
        ("cias disk add", was_cut(DISK_ADDITION_MARKER)),
        ("cias repair", was_cut(REPAIR_MARKER)),
        ("cias rebuild", root.try_exists(REBUILD_JOURNAL)?),
        ("cias recover", root.try_exists(RECOVERY_JOURNAL)?),
    ] {
        if has_begun {
            commands.push(command.to_owned());
        }
    }

    // `check_update` reports a record that has a problem, or cannot be read.
    if let Ok(Some(update)) = UpdateRecord::read(root)
        && update.coordinator == *me
        && update.problem().is_none()
        && !update.awaits_coordinator()
    {
        commands.push(update.command().to_owned());
    }
    Ok(commands)
}

/// An update that has stopped. Its node is in maintenance, and so raises no alarm even if it is dead.
pub(super) fn check_update(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    if !node.is_master {
        return Ok(None);
    }
    let finding = UpdateRecord::read(&system.root)?.and_then(|record| {
        let problem = Problem::of_kind(FindingKind::Release, "update", record.problem()?);
        Some(problem.with_command(record.command()))
    });
    Ok(finding)
}

/// A maintenance of the whole site, which is easily forgotten.
pub(super) fn check_site_maintenance(system: &System, _: &ProbedNode) -> Option<Problem> {
    if !site_maintenance::is_active(&system.root) {
        return None;
    }
    let message =
        "the site is in maintenance, so that no guest of a failed node is started elsewhere";
    Some(
        Problem::of_kind(
            FindingKind::SiteMaintenance,
            SITE_MAINTENANCE_PROBLEM,
            message,
        )
        .with_command("cias maintenance off --site"),
    )
}

/// A node's maintenance is pending, so a forgotten one becomes a warning.
pub(super) fn check_maintenance(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for peer in peers::all(&system.root)?
        .iter()
        .filter(|it| it.in_maintenance)
    {
        let name = &peer.name;
        let message =
            format!("{name} is still out of service: `cias maintenance off` there ends that");
        problems.push(super::pending(
            format!("{MAINTENANCE_PROBLEM}:{name}"),
            message,
        ));
    }
    Ok(problems)
}

pub(super) fn check_templates(system: &System, _: &ProbedNode) -> Vec<Problem> {
    TEMPLATE_PROBLEMS.read_or_default(&system.root)
}

/// The hooks that have failed or were interrupted: each node reports its own, and the Master those
/// of the cluster.
pub(super) fn check_hooks(system: &System, node: &ProbedNode) -> Result<Outcome> {
    if node.site.hooks.is_empty() {
        return Ok(None);
    }
    let mut findings = Vec::new();
    for status in cias_hooks::statuses(&system.root, &node.site)? {
        let is_reported_here = match status.once_per {
            HookScope::Node => status.node.as_ref() == Some(&node.identity.name),
            HookScope::Cluster => node.is_master,
        };
        if is_reported_here && matches!(status.state, HookState::Failed | HookState::Interrupted) {
            let log = cias_hooks::log_file(&status.hook);
            let message = format!(
                "{}; read {log} there before you repeat it",
                status.describe()
            );
            let remedy = format!("cias hook run {}", status.hook);
            findings.push(
                Problem::of_kind(FindingKind::Hook, format!("hook:{}", status.hook), message)
                    .with_command(remedy),
            );
        }
    }
    Ok(Some(findings))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{join, put};
    use cias_platform::programs::Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn each_command_that_has_ended_halfway_is_a_finding_unless_one_is_at_work() {
        let node = example_node();
        let update = serde_json::json!({
            "coordinator": "a", "remaining": ["b"], "saved_at": cias_host::clock::unix_now(),
        });
        let draining = r#"{"mounts": {"/data/disk1": "draining"}}"#;
        let upgrade = "/etc/pve/priv/cias/unfinished/cias_upgrade";
        for (file, text, wanted) in [
            (ROTATION_IN_PROGRESS, &*node.site.secrets.key, "rotate"),
            (ROTATION_IN_PROGRESS, "outdated", ""),
            (DRAIN_MARKER, "", "leave"),
            (DRAIN_MARKER, "maintenance", ""),
            (DISK_ADDITION_MARKER, "", "disk"),
            (REPAIR_MARKER, "", "repair"),
            (REBUILD_JOURNAL, "{}", "rebuild"),
            (RECOVERY_JOURNAL, "{}", "recover"),
            ("/var/lib/cias/disks.json", draining, "disk"),
            (
                "/etc/pve/priv/cias/update.json",
                &update.to_string(),
                "update",
            ),
            (upgrade, "a", "upgrade"),
            (upgrade, "b", ""),
        ] {
            let tree = Tree::from_text("/run/cias/\n");
            let fake = Fake::default();
            let system = fake.on(tree.root());
            put(&system.root.path(file), text);

            let found = summary(check_commands(&system, &node));
            assert_eq!(found.replace("warning unfinished:", ""), wanted, "{file}");

            let _lock = files::lock_blocking(&system.root.path(COORDINATOR_LOCK)).unwrap();
            assert_eq!(summary(check_commands(&system, &node)), "");
        }
    }

    #[test]
    fn nobody_is_told_to_remove_a_node_that_has_joined_again() {
        let tree = Tree::from_text("");
        let root = tree.root();
        put(
            &root.path("/etc/pve/priv/cias/unfinished/cias_remove_b"),
            "a",
        );
        let commands = || begun_commands(&root, &example_node()).unwrap();
        assert_eq!(commands(), ["cias remove b"]);

        join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
        assert_eq!(commands(), [""; 0]);
    }
}
