//! Publishes this node's pending updates and reboot, and records how long they have waited.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::pending_updates::{self, PendingUpdates};
use cias_platform::{capabilities, reboot};
use cias_state::periodic::Task;
use cias_status_page::readings::{Published, Reading};
use cias_status_page::snapshot::NodeUpdates;
use serde::{Deserialize, Serialize};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// apt is asked this often even if its files seem unchanged, because lists age, and pins may change.
const MAX_ANSWER_SECONDS: u64 = 6 * 3600;

pub(crate) const UPDATE_AGES: JsonFile<UpdateAges, Replaceable> =
    JsonFile::local("/var/lib/cias/update-ages.json", 0o644);

/// Unix times. apt does not know since when an update has been offered.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct UpdateAges {
    /// When each package was first seen with a security update.
    pub(crate) security: BTreeMap<String, u64>,
    pub(crate) unknown_since: Option<u64>,
}

impl UpdateAges {
    /// A package stays while it is pending, since a point release takes its fix out of the security
    /// archive.
    fn observe(&mut self, updates: &PendingUpdates, now: u64) {
        self.security
            .retain(|name, _| updates.packages.contains(name));
        for name in &updates.security_packages {
            self.security.entry(name.clone()).or_insert(now);
        }
        let is_unknown = updates.unknown_reason.is_some();
        self.unknown_since = is_unknown.then(|| self.unknown_since.unwrap_or(now));
    }
}

pub fn tasks(root: &Sysroot) -> Vec<Task> {
    let task = Task::with(
        "updates",
        CHECK_INTERVAL,
        UpdateWatcher::default(),
        |watcher, node| watcher.publish(node.system, clock::unix_now()),
    );
    vec![task.only_if(root.is_real() && capabilities::of(root).gets_updates)]
}

/// `None` on a platform that gets no updates.
pub(crate) fn read(root: &Sysroot) -> Option<NodeUpdates> {
    let unread = || NodeUpdates {
        unknown_reason: Some("the agent has not asked apt yet".to_owned()),
        ..NodeUpdates::default()
    };
    let gets_updates = capabilities::of(root).gets_updates;
    gets_updates.then(|| NodeUpdates::fresh(root).unwrap_or_else(unread))
}

#[derive(Default)]
struct UpdateWatcher {
    change_times: Vec<Option<SystemTime>>,
    asked_at: u64,
    answer: PendingUpdates,
    reboot_reason: Option<String>,
}

impl UpdateWatcher {
    fn publish(&mut self, system: &System, now: u64) -> Result<()> {
        let root = &system.root;
        let mut ages = UPDATE_AGES.read_or_default(root)?;

        let change_times = pending_updates::change_times(root);
        let is_outdated =
            change_times != self.change_times || now.abs_diff(self.asked_at) > MAX_ANSWER_SECONDS;
        // Finding the reason reads all processes. A daemon's restart ends one without changing a file.
        if is_outdated || self.reboot_reason.is_some() {
            self.reboot_reason = reboot::reason(root)?;
        }
        if is_outdated {
            (self.change_times, self.asked_at) = (change_times, now);
            // A failure of apt does not install the security updates that were known.
            self.answer = pending_updates::read(system).unwrap_or_else(|_| PendingUpdates {
                packages: ages.security.keys().cloned().collect(),
                unknown_reason: Some("`apt-get --simulate full-upgrade` fails".to_owned()),
                ..PendingUpdates::default()
            });
        }
        ages.observe(&self.answer, now);
        UPDATE_AGES.write_if_changed(root, &ages)?;

        let updates = NodeUpdates {
            packages: self.answer.packages.len(),
            security_packages: ages.security.len(),
            security_since: ages.security.values().min().copied(),
            unknown_reason: self.answer.unknown_reason.clone(),
            reboot_reason: self.reboot_reason.clone(),
        };
        Reading::now(updates).publish(root)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;

    use super::*;

    const NOW: u64 = 1_800_000_000;
    const SECURITY: &str =
        "Inst a [1] (2 Debian-Security:13/stable-security [all])\nInst b (1 x [all])\n";

    fn apt(simulation: &str) -> Pve9Fake {
        Pve9Fake::default()
            .prints(
                "apt-get indextargets",
                "Packages /var/lib/apt/lists/a-security_Packages\n",
            )
            .prints("apt-get --simulate", simulation)
    }

    fn node() -> Tree {
        let tree = Tree::from_text(
            "/var/lib/apt/lists/a-security_Packages = x\n/var/lib/cias/\n/run/cias/status-page/\n",
        );
        mark_as_pve9(&tree.root());
        tree
    }

    #[test]
    fn an_idle_node_does_not_ask_apt_again() {
        let (tree, fake) = (node(), apt(SECURITY));
        let root = tree.root();
        assert!(read(&root).unwrap().to_string().starts_with("unknown"));

        let mut watcher = UpdateWatcher::default();
        let mut count_calls = |now| {
            watcher.publish(&fake.on(tree.root()), now).unwrap();
            fake.lines().len()
        };
        assert_eq!(count_calls(NOW), 2);
        // A search for a reason to reboot would fail at this kernel, since none is running.
        put(&root.path("/boot/vmlinuz-7"), "");
        assert_eq!(count_calls(NOW + 3600), 2);

        std::fs::remove_dir_all(root.path("/boot")).unwrap();
        put(&root.path("/run/reboot-required"), "");
        assert_eq!(count_calls(NOW + 3601), 4);
        assert_eq!(
            read(&root).unwrap().to_string(),
            "2 pending, 1 for security; needs a reboot"
        );

        put(&root.path("/var/lib/dpkg/status"), "");
        assert_eq!([NOW + 3602, NOW + 86_400].map(count_calls), [6, 8]);
    }

    #[test]
    fn a_security_update_keeps_its_age_until_it_is_installed() {
        let tree = node();
        for (day, fake, since, text) in [
            (0, apt(SECURITY), Some(NOW), "2 pending, 1 for security"),
            (
                1,
                Pve9Fake::default().fails("apt-get", 100, "E: bad"),
                Some(NOW),
                "at least 1 pending, 1 for security",
            ),
            (
                2,
                apt("Inst a [1] (3 Debian:13.2/stable [all])\n"),
                Some(NOW),
                "1 pending, 1 for security",
            ),
            (3, apt(""), None, "none"),
        ] {
            let system = fake.on(tree.root());
            UpdateWatcher::default()
                .publish(&system, NOW + day * 86_400)
                .unwrap();
            let updates = read(&tree.root()).unwrap();
            assert_eq!(
                (updates.security_since, &*updates.to_string()),
                (since, text)
            );
        }
    }
}
