//! The cached result of the check whether this node may hold the Master's addresses. keepalived's
//! health script reads it.

use std::fs;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::host::files;
use crate::host::system::Sysroot;

/// A boot empties this directory.
pub const FILE: &str = "/run/cias/master-verdict.json";

/// How long a positive result is valid, counted from the start of its check. On a busy machine a
/// check may take long, and the cluster's file system may not answer at all. A node that has lost
/// its role and cannot find that out keeps the addresses no longer than this.
pub const HOLDS: u64 = 60;

/// The content of [`FILE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Found {
    /// Why this node may not be Master. `None` if it may.
    against: Option<String>,
    /// When the check began, in seconds since the boot.
    from: u64,
    /// The kernel's boot id.
    boot: String,
}

/// What the last result means now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This node may have the addresses.
    Yes,
    /// This node may not have them, for this reason.
    No(String),
    /// The last result has expired. The value is its age in seconds, if it is from this boot.
    Old(Option<u64>),
}

impl Verdict {
    /// Why this node may not be Master now. `None` if it may.
    pub fn against(self) -> Option<String> {
        match self {
            Self::Yes => None,
            Self::No(reason) => Some(reason),
            Self::Old(age) => {
                let when = age.map_or("before this boot".to_owned(), |age| format!("{age} s ago"));
                Some(format!(
                    "the agent found out {when} for the last time whether this node may be Master, \
                     and that holds for {HOLDS} s: `cias status` tells whether it runs, \
                     /var/log/cias/agent.log what keeps it"
                ))
            }
        }
    }
}

/// A point in time by the uptime, which nobody can set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    seconds: u64,
    boot: String,
}

impl Moment {
    pub fn now() -> Result<Self> {
        let read = |path: &str| fs::read_to_string(path).with_context(|| format!("reading {path}"));
        let uptime = read("/proc/uptime")?;
        let seconds = uptime
            .split(['.', ' '])
            .next()
            .and_then(|word| word.parse().ok());
        Ok(Self {
            seconds: seconds.with_context(|| {
                format!("/proc/uptime: found {uptime:?}, wanted seconds since the boot")
            })?,
            boot: read("/proc/sys/kernel/random/boot_id")?.trim().to_owned(),
        })
    }
}

/// Stores the result of the check that started at `begin`.
pub fn write(root: &Sysroot, started: &Moment, refusal: Option<&str>) -> Result<()> {
    let stored = Found {
        against: refusal.map(ToOwned::to_owned),
        from: started.seconds,
        boot: started.boot.clone(),
    };
    let text = serde_json::to_string(&stored).context("writing what was found as JSON")?;
    files::write(&root.path(FILE), text + "\n", 0o644)
}

/// What the last result means now; `None` if there was no check since the boot.
pub fn read(root: &Sysroot) -> Result<Option<Verdict>> {
    if !root.has(FILE) {
        return Ok(None);
    }
    let stored =
        serde_json::from_str(&root.text(FILE)?).with_context(|| format!("reading {FILE}"))?;
    Ok(Some(judge(stored, &Moment::now()?)))
}

fn judge(stored: Found, now: &Moment) -> Verdict {
    let age = if stored.boot == now.boot {
        now.seconds.checked_sub(stored.from)
    } else {
        None
    };
    match (stored.against, age) {
        (_, None) => Verdict::Old(None),
        (Some(reason), _) => Verdict::No(reason),
        (None, Some(age)) if age < HOLDS => Verdict::Yes,
        (None, age) => Verdict::Old(age),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn a_yes_of_this_boot_holds_for_its_time_and_a_no_until_it_is_replaced() {
        let no = || Verdict::No("no quorum".into());
        for (refusal, boot, seconds, wanted) in [
            (None, "b", 99, Verdict::Old(None)),
            (None, "b", 100, Verdict::Yes),
            (None, "b", 100 + HOLDS - 1, Verdict::Yes),
            (None, "b", 100 + HOLDS, Verdict::Old(Some(HOLDS))),
            (None, "another", 100, Verdict::Old(None)),
            (Some("no quorum"), "b", 100, no()),
            (Some("no quorum"), "b", 100_000, no()),
            (Some("no quorum"), "another", 100, Verdict::Old(None)),
        ] {
            let stored = Found {
                against: refusal.map(Into::into),
                from: 100,
                boot: "b".into(),
            };
            assert_eq!(
                judge(
                    stored,
                    &Moment {
                        seconds,
                        boot: boot.into()
                    }
                ),
                wanted,
                "{boot} {seconds}"
            );
        }
    }

    #[test]
    fn what_was_written_is_read_and_a_broken_file_is_an_error() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        let now = Moment::now().unwrap();
        assert_eq!(read(&root).unwrap(), None);
        write(&root, &now, None).unwrap();
        assert_eq!(read(&root).unwrap(), Some(Verdict::Yes));
        write(&root, &now, Some("no quorum")).unwrap();
        assert_eq!(read(&root).unwrap(), Some(Verdict::No("no quorum".into())));
        for broken in ["", "yes", "{\"from\": 1}"] {
            fs::write(root.path(FILE), broken).unwrap();
            assert!(
                format!("{:#}", read(&root).unwrap_err()).contains(FILE),
                "{broken:?}"
            );
        }
    }
}
