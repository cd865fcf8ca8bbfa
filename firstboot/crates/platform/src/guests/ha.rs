//! The guests that Proxmox VE's own high availability manages: rgmanager on 3.2, ha-manager on 9
//! (docs/dev/facts-pve-9.md 7).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::Sysroot;

use super::GuestKind;
use crate::cluster;
use crate::pmxcfs;
use crate::storage::{Storage, parse_storage_cfg};

const RESOURCES_FILE: &str = "/etc/pve/ha/resources.cfg";

pub(super) const RULES_FILE: &str = "/etc/pve/ha/rules.cfg";

/// Marks the resources that CIAS has added.
const OWN_COMMENT: &str = "added by CIAS for failover";

/// How often ha-manager repeats a start, about every ten seconds: the most that the web interface
/// accepts. After a power cut a guest's disks are missing until `MooseFS` is mounted or Ceph is up.
const START_ATTEMPTS: &str = "10";

/// What releases up to 0.5.0 have set. The comment tells their 60 from an administrator's.
const EARLIER_COMMENT: &str = "added by CIAS";
const EARLIER_START_ATTEMPTS: &str = "60";

const STATES: [&str; 5] = ["started", "enabled", "stopped", "disabled", "ignored"];

/// The numbers and flags of a resource, whose default is 1 for each.
const DEFAULT_ONE: [&str; 4] = ["auto-rebalance", "failback", "max_relocate", "max_restart"];

/// One resource of ha-manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HaResource {
    /// CIAS has added it, and the administrator has changed at most its state.
    pub is_ours: bool,
    /// ha-manager leaves the guest alone.
    pub is_ignored: bool,
    /// ha-manager starts the guest whenever it does not run.
    pub is_to_run: bool,
    /// How often ha-manager repeats a start on one node.
    pub max_restart: u32,
    pub start_attempts: StartAttempts,
}

/// Who has chosen the `max_restart` of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartAttempts {
    Ours,
    /// More than the web interface accepts. See [`lower_start_attempts`].
    OfEarlierRelease,
    /// Our number below another comment: nobody can have asked for more attempts.
    Commented,
    Administrators,
}

impl StartAttempts {
    fn of(resource: &Storage) -> Self {
        let value = |name| resource.property(name).unwrap_or_default();
        match (value("comment"), value("max_restart")) {
            (OWN_COMMENT | EARLIER_COMMENT, START_ATTEMPTS) => Self::Ours,
            (EARLIER_COMMENT, EARLIER_START_ATTEMPTS) => Self::OfEarlierRelease,
            (_, START_ATTEMPTS) => Self::Commented,
            _ => Self::Administrators,
        }
    }
}

/// ha-manager's resources, by guest id.
pub fn resources(root: &Sysroot) -> Result<BTreeMap<u32, HaResource>> {
    // Callers read the resources again to rule out that one has been added just now.
    let text = pmxcfs::read_or_empty(&root.uncached(), RESOURCES_FILE)?;
    let rules = pmxcfs::read_or_empty(root, RULES_FILE)?;
    Ok(parse_resources(&text, &rules))
}

fn parse_resources(text: &str, rules: &str) -> BTreeMap<u32, HaResource> {
    // The file has the format of storage.cfg.
    let mut resources = BTreeMap::new();
    for (name, section) in parse_storage_cfg(text) {
        let Ok(id) = name.parse() else {
            continue;
        };
        let is_ignored = state_of(&section) == "ignored";
        let is_to_run = matches!(state_of(&section), "started" | "enabled");

        let service_id = format!("{}:{id}", section.kind);
        let is_in_rule = rules
            .split([' ', ',', '\t', '\n'])
            .any(|word| word == service_id);
        let max_restart = section
            .property("max_restart")
            .and_then(|it| it.parse().ok());
        let start_attempts = StartAttempts::of(&section);
        let is_as_added = |name: &str, value: &str| match name {
            "comment" | "max_restart" => true,
            "state" => STATES.contains(&value),
            _ => DEFAULT_ONE.contains(&name) && value == "1",
        };
        let is_unchanged = matches!(
            start_attempts,
            StartAttempts::Ours | StartAttempts::OfEarlierRelease
        ) && unknown_property(&section, is_as_added).is_none();

        let is_ours = is_unchanged && !is_in_rule && !is_ignored;
        resources.insert(
            id,
            HaResource {
                is_ours,
                is_ignored,
                is_to_run,
                max_restart: max_restart.unwrap_or(1),
                start_attempts,
            },
        );
    }
    resources
}

fn state_of(resource: &Storage) -> &str {
    resource.property("state").unwrap_or("started")
}

/// The first property of a `section` that is not known, as its line in the file.
pub(super) fn unknown_property(
    section: &Storage,
    is_known: impl Fn(&str, &str) -> bool,
) -> Option<String> {
    let mut properties = section.properties.iter();
    let (name, value) = properties.find(|(name, value)| !is_known(name, value))?;
    Some(format!("`{name} {value}`"))
}

/// By guest id: the first part of its resource whose meaning CIAS does not know. That includes
/// `group`, which ha-manager replaces by a rule once all nodes have Proxmox VE 9.
pub(super) fn unknown_resource_parts(root: &Sysroot) -> Result<BTreeMap<u32, String>> {
    let is_known = |name: &str, value: &str| match name {
        "comment" => true,
        "state" => STATES.contains(&value),
        _ => DEFAULT_ONE.contains(&name) && value.chars().all(|it| it.is_ascii_digit()),
    };
    let mut parts = BTreeMap::new();
    for (name, section) in parse_storage_cfg(&pmxcfs::read_or_empty(root, RESOURCES_FILE)?) {
        let part = match section.kind.as_str() {
            "vm" | "ct" => unknown_property(&section, is_known),
            kind => Some(format!("the type `{kind}`")),
        };
        parts.extend(name.parse().ok().zip(part));
    }
    Ok(parts)
}

/// The guests that ha-manager starts, stops and moves. For these, `qm` and `pct` only pass a request
/// on, and return early.
pub fn ha_manager_guests(root: &Sysroot) -> Result<BTreeSet<u32>> {
    let text = files::read_editable(&root.path(RESOURCES_FILE))?;
    Ok(parse_resources(&text.unwrap_or_default(), "")
        .into_iter()
        .filter(|(_, resource)| !resource.is_ignored)
        .map(|(id, _)| id)
        .collect())
}

/// Whether a guest is a resource in the state `disabled`, in which nothing may start it.
pub fn is_disabled(root: &Sysroot, id: u32) -> Result<bool> {
    let sections = parse_storage_cfg(&pmxcfs::read_or_empty(root, RESOURCES_FILE)?);
    let section = sections.get(&id.to_string());
    Ok(section.is_some_and(|it| state_of(it) == "disabled"))
}

/// The guests that rgmanager starts. Fails if the cluster's configuration is unreadable.
pub fn rgmanager_guests(root: &Sysroot) -> Result<BTreeSet<u32>> {
    Ok(cluster::conf::read_shared(root)?.rgmanager_guests)
}

/// The guests of either manager, which CIAS neither starts nor takes over.
pub fn managed_guests(root: &Sysroot) -> Result<BTreeSet<u32>> {
    Ok(&rgmanager_guests(root)? | &ha_manager_guests(root)?)
}

/// Makes a guest a resource. ha-manager starts it if it does not run.
pub fn add_resource(kind: GuestKind, id: u32) -> Command {
    Command::new("ha-manager")
        .args(["add", &service_id(kind, id)])
        .args(["-comment", OWN_COMMENT, "-max_restart", START_ATTEMPTS])
}

/// Takes a guest out of HA, and leaves it running.
pub fn remove_resource(kind: GuestKind, id: u32) -> Command {
    Command::new("ha-manager").args(["remove", &service_id(kind, id)])
}

/// Asks for the state `new`, provided that the resource `id` has one of the states `old`. Returns
/// whether it had. Unlike `ha-manager set`, this cannot overwrite a change that comes just before it,
/// and also works for a resource that has failed (docs/dev/facts-pve-9.md 7).
pub fn replace_state(root: &Sysroot, id: u32, old: &[&str], new: &str) -> Result<bool> {
    let is_old = |resource: &Storage| old.contains(&state_of(resource));
    change_resource(root, id, is_old, &[("state", new)])
}

/// Gives the resource `id` [`START_ATTEMPTS`], if it still has [`EARLIER_START_ATTEMPTS`].
pub fn lower_start_attempts(root: &Sysroot, id: u32) -> Result<bool> {
    let is_old = |it: &Storage| StartAttempts::of(it) == StartAttempts::OfEarlierRelease;
    let changes = [("comment", OWN_COMMENT), ("max_restart", START_ATTEMPTS)];
    change_resource(root, id, is_old, &changes)
}

/// Sets properties of the resource `id` under ha-manager's lock, if it `is_expected`.
fn change_resource(
    root: &Sysroot,
    id: u32,
    is_expected: impl Fn(&Storage) -> bool,
    changes: &[(&str, &str)],
) -> Result<bool> {
    let mut is_replaced = false;
    pmxcfs::with_lock(root, "domain-ha", || {
        let mut text = pmxcfs::read_or_empty(root, RESOURCES_FILE)?;
        if !parse_storage_cfg(&text)
            .get(&id.to_string())
            .is_some_and(is_expected)
        {
            return Ok(());
        }

        is_replaced = true;
        for (name, value) in changes {
            text = with_property(&text, id, name, value);
        }
        pmxcfs::write_text(root, RESOURCES_FILE, &text)
    })?;
    Ok(is_replaced)
}

fn with_property(text: &str, id: u32, property: &str, value: &str) -> String {
    let new_line = format!("\t{property} {value}");
    let mut lines = Vec::new();
    let mut is_in_section = false;
    for line in text.lines() {
        if line.starts_with(char::is_alphabetic) {
            let name = line.split_once(':').map(|(_, name)| name.trim());
            is_in_section = name == Some(&id.to_string());
            lines.push(line);
            lines.extend(is_in_section.then_some(new_line.as_str()));
        } else if !is_in_section || line.split_whitespace().next() != Some(property) {
            lines.push(line);
        }
    }
    lines.join("\n") + "\n"
}

/// Asks for a migration to the node `target`: live for a VM, with a restart for a container.
pub fn migrate(kind: GuestKind, id: u32, target: &str) -> Command {
    Command::new("ha-manager").args(["migrate", &service_id(kind, id), target])
}

/// Asks ha-manager to keep its guests off `node`, or to use that node again.
pub fn set_node_maintenance(node: &str, is_on: bool) -> Command {
    let action = if is_on { "enable" } else { "disable" };
    Command::new("ha-manager").args(["crm-command", "node-maintenance", action, node])
}

/// The id in the name of a resource, such as `vm:101`.
pub fn guest_of(resource: &str) -> Option<u32> {
    resource.rsplit(':').next()?.parse().ok()
}

pub(crate) fn service_id(kind: GuestKind, id: u32) -> String {
    let prefix = if kind == GuestKind::Vm { "vm" } else { "ct" };
    format!("{prefix}:{id}")
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_state_is_replaced_only_as_expected_and_under_the_lock_of_ha_manager() {
        let tree = cias_host::testing::Tree::from_text("/etc/pve/local -> nodes/a\n/etc/pve/ha/\n");
        let root = tree.root();
        let file = |state| {
            format!(
                "vm: 1010\n\tstate started\n\nct: 101\n\tstate {state}\n\tcomment vm: 7\n\nvm: 102\n\tstate stopped\n"
            )
        };
        std::fs::write(root.path(RESOURCES_FILE), file("started")).unwrap();

        assert!(!replace_state(&root, 7, &["started"], "ignored").unwrap());
        assert!(!replace_state(&root, 102, &["started"], "ignored").unwrap());
        assert!(replace_state(&root, 101, &["started"], "ignored").unwrap());

        std::fs::create_dir(root.path("/etc/pve/priv/lock/domain-ha")).unwrap();
        assert!(replace_state(&root, 101, &["ignored"], "started").is_err());
        assert_eq!(root.read_text(RESOURCES_FILE).unwrap(), file("ignored"));
    }

    #[test]
    fn a_resource_stays_ours_when_it_is_saved_with_the_defaults_of_the_dialogue() {
        for (comment, more, is_ours) in [
            (OWN_COMMENT, "max_restart 10\n\tstate started", true),
            (
                OWN_COMMENT,
                "max_restart 10\n\tfailback 1\n\tauto-rebalance 1\n\tmax_relocate 1",
                true,
            ),
            (EARLIER_COMMENT, "max_restart 10\n\tstate disabled", true),
            (OWN_COMMENT, "max_restart 10\n\tfailback 0", false),
            (OWN_COMMENT, "max_restart 10\n\tstate hibernated", false),
            (OWN_COMMENT, "max_restart 10\n\tpriority 1", false),
            (OWN_COMMENT, "max_restart 60", false),
            (OWN_COMMENT, "state started", false),
            ("mine", "max_restart 10", false),
        ] {
            let found = parse_resources(&format!("vm: 101\n\tcomment {comment}\n\t{more}\n"), "");
            assert_eq!(found[&101].is_ours, is_ours, "{comment}: {more}");
        }
    }

    #[test]
    fn an_unreadable_list_of_resources_is_not_an_empty_one() {
        let tree = Tree::from_text(&format!("{RESOURCES_FILE}/\n"));
        assert!(managed_guests(&tree.root()).is_err());
    }

    #[test]
    fn a_resource_is_ours_until_the_administrator_changes_it() {
        let ours = "\\n\\tcomment added by CIAS\\n\\tmax_restart 60\\n";
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n{RESOURCES_FILE} = vm: 101{ours}\\nct: 102{ours}\\tstate stopped\\n\\nvm: 103{ours}\\tmax_relocate 3\\n\\n\
             vm: 104{ours}\\nvm: 105{ours}\\tstate ignored\\n\\nvm: 106\\n\n\
             {RULES_FILE} = node-affinity: near\\n\\tresources vm:1010,vm:104\\n\n"
        ));

        let found = resources(&tree.root()).unwrap();
        let own_ids = found.iter().filter(|(_, resource)| resource.is_ours);
        assert_eq!(own_ids.map(|(id, _)| *id).collect::<Vec<_>>(), [101, 102]);
        assert_eq!(
            managed_guests(&tree.root()).unwrap(),
            BTreeSet::from([101, 102, 103, 104, 106])
        );
    }
}
