//! The record of an unfinished `cias update`, or of the turns in which `cias upgrade` replaces the
//! mounts or `cias site apply` reboots. It is on pmxcfs, so that any node can resume it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow};
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use cias_platform::cluster::durability;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::UNFINISHED_UPDATE;
use serde::{Deserialize, Serialize};

use crate::engine;

/// An update that begins no step for this long is reported, and no longer resumes by itself.
const STALL_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateRecord {
    /// The node on which the command was typed.
    pub coordinator: String,
    /// The node that the update has put into maintenance.
    pub current: Option<String>,
    /// The boot id that the current node had when it was told to reboot.
    pub boot_before: Option<String>,
    /// The nodes that follow, in this order.
    pub remaining: Vec<String>,
    /// The guests that a confirmed plan with `--stop-guests` was to shut down.
    #[serde(default)]
    pub stoppable_guests: BTreeSet<u32>,
    /// The ids of the problems that the cluster had when the command was typed.
    #[serde(default)]
    pub known_problems: BTreeSet<String>,
    /// The turns are those of an upgrade of `MooseFS`: a node gets a new mount, and no packages.
    #[serde(default)]
    pub replaces_mounts: bool,
    /// The turns are those of `cias site apply`: a node reboots, and gets no packages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_reboots: bool,
    pub failure: Option<String>,
    /// Unix time.
    pub saved_at: u64,
}

impl UpdateRecord {
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        root.try_read_json(UNFINISHED_UPDATE).map_err(|error| {
            // A record that is only unreadable may still be needed.
            if error.is::<serde_json::Error>() {
                anyhow!("{error:#}; `cias update --cancel` removes it")
            } else {
                error
            }
        })
    }

    pub fn save(&self, root: &Sysroot) -> Result<()> {
        let stamped = Self {
            saved_at: clock::unix_now(),
            ..self.clone()
        };
        pmxcfs::write_shared(&root.path(UNFINISHED_UPDATE), serde_json::to_vec(&stamped)?)?;
        durability::sync_pmxcfs(root)
    }

    pub fn remove(root: &Sysroot) -> Result<()> {
        pmxcfs::require_mounted(root)?;
        files::remove(&root.path(UNFINISHED_UPDATE))?;
        durability::sync_pmxcfs(root)
    }

    /// Notes that a maintenance of `node` is no longer the update's to end.
    pub fn end_turn_of(root: &Sysroot, node: &str) -> Result<()> {
        match Self::read(root)? {
            Some(mut record) if record.current.as_deref() == Some(node) => {
                record.current = None;
                record.boot_before = None;
                record.save(root)
            }
            _ => Ok(()),
        }
    }

    /// The command that resumes the work.
    pub fn command(&self) -> &'static str {
        if self.replaces_mounts {
            "cias upgrade cias-moosefs_*.deb"
        } else if self.only_reboots {
            "cias site apply /etc/cias/site.toml --reboot"
        } else {
            "cias update"
        }
    }

    /// For messages: ` at NODE`, or nothing between two nodes.
    pub fn place(&self) -> String {
        let place = self.current.as_ref().map(|name| format!(" at {name}"));
        place.unwrap_or_default()
    }

    /// Why the update needs the administrator, if it does.
    pub fn problem(&self) -> Option<String> {
        let place = self.place();
        if let Some(failure) = &self.failure {
            return Some(format!("the update has stopped{place}: {failure}"));
        }
        self.is_stalled()
            .then(|| format!("the update has made no progress{place} for over an hour"))
    }

    fn is_stalled(&self) -> bool {
        clock::unix_now().abs_diff(self.saved_at) > STALL_TIME.as_secs()
    }

    /// Whether the coordinator has vanished during the turn of `node`. After a failure, by contrast,
    /// that node's packages may be broken.
    pub fn has_abandoned(&self, node: &str) -> bool {
        self.current.as_deref() == Some(node) && self.failure.is_none() && self.is_stalled()
    }

    /// Whether the coordinator was told to reboot, and is still expected to go on afterwards.
    pub fn awaits_coordinator(&self) -> bool {
        self.current.as_ref() == Some(&self.coordinator)
            && self.boot_before.is_some()
            && self.problem().is_none()
    }

    /// Whether this node is the coordinator, and is back from the reboot that ended its command.
    pub fn resumes_on(&self, root: &Sysroot, own_name: &str) -> bool {
        let boots = self.boot_before.as_ref().zip(engine::current_boot_id(root));
        self.coordinator == own_name
            && self.awaits_coordinator()
            && boots.is_some_and(|(before, now)| *before != now)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn an_update_resumes_by_itself_only_soon_after_the_coordinators_own_reboot() {
        let tree = Tree::from_text("/proc/sys/kernel/random/boot_id = new\n");
        let resumes = |change: fn(&mut UpdateRecord)| {
            let mut record = UpdateRecord {
                coordinator: "a".into(),
                current: Some("a".into()),
                boot_before: Some("old".into()),
                saved_at: clock::unix_now(),
                ..UpdateRecord::default()
            };
            change(&mut record);
            record.resumes_on(&tree.root(), "a")
        };
        assert!(resumes(|_| ()));
        assert!(!resumes(|record| record.boot_before = Some("new".into())));
        assert!(!resumes(|record| record.boot_before = None));
        assert!(!resumes(|record| record.coordinator = "b".into()));
        assert!(!resumes(|record| record.current = Some("b".into())));
        assert!(!resumes(|record| record.failure = Some("no".into())));
        assert!(!resumes(|record| record.saved_at -= 4000));
    }
}
