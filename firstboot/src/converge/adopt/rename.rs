//! Prepares a server that was installed by hand for its identity: Proxmox VE has run on it under
//! another name, which its database holds. Afterwards the server is as the unattended installation
//! leaves one: the services are held back, and the database has no nodes.
//!
//! The steps are in the journal before the first one begins, and `cias run` resumes them, so the
//! next boot continues after a power cut.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cias_platform::cluster::database::{self, DATABASE};
use cias_platform::init::{self, HELD_LIST, ServiceAction, starts};
use cias_platform::pmxcfs::{self, LOCAL_NODE_LINK, MOUNT_POINT};
use serde::{Deserialize, Serialize};

use crate::host::files;
use crate::host::outcome::Class;
use crate::host::ssh_keys;
use crate::host::system::{Sysroot, System};
use crate::site::Site;
use crate::state::step::{Finding, Step};

pub const STAGE: &str = "setup";

/// Files of the old database that are copied into the new one, if they exist; none of them names
/// the node.
const KEPT: [&str; 5] = [
    "user.cfg",
    "domains.cfg",
    "datacenter.cfg",
    "storage.cfg",
    "vzdump.cron",
];
const KEYS: &str = "priv/authorized_keys";
/// Holds everything that is carried over. One file is written completely or not at all.
const KEEP: &str = "/var/lib/cias/kept.json";
/// Where the new database's files are laid out for `create_pmxcfs_db` (docs/facts.md 10).
const LAID: &str = "/var/lib/cias/fresh";
/// This file exists once the new database is in place.
const RENEWED: &str = "/var/lib/cias/database-renewed";
const FRESH: &str = "/var/lib/pve-cluster/config.db.cias-new";
/// The old database is kept, in case an administrator misses something.
const BEFORE: &str = "/var/lib/pve-cluster/config.db.before-cias";
const ROOT_KEYS: &str = "/root/.ssh/authorized_keys";

/// The steps, in their order.
pub fn steps(site: &Site) -> Vec<Box<dyn Step>> {
    vec![
        Box::new(Keep),
        Box::new(Hold),
        Box::new(Stop),
        Box::new(Keys(site.site.ssh_keys.clone())),
        Box::new(Renew),
    ]
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    files: BTreeMap<String, String>,
    keys: String,
}

fn kept(root: &Sysroot) -> Result<Kept> {
    serde_json::from_str(&root.text(KEEP)?).with_context(|| format!("reading {KEEP}"))
}

/// Copies what the new database needs from the old one.
struct Keep;

impl Step for Keep {
    fn name(&self) -> &'static str {
        "keep users and settings"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        if system.root.has(KEEP) {
            return Ok(Finding::done());
        }
        if !system.root.has(LOCAL_NODE_LINK) {
            return Err(Class::TryLater.error(format!(
                "{MOUNT_POINT} is not mounted, and users and settings are still to be kept from it: `service pve-cluster start`, then `cias run`"
            )));
        }

        let existing = KEPT
            .into_iter()
            .chain([KEYS])
            .filter(|name| system.root.has(&pmxcfs::path(name)));
        Ok(Finding {
            todo: existing
                .map(|name| format!("keep {MOUNT_POINT}/{name}"))
                .chain([format!("write {KEEP}")])
                .collect(),
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let read = |name: &str| {
            let path = pmxcfs::path(name);
            if system.root.has(&path) {
                system.root.text(&path).map(Some)
            } else {
                Ok(None)
            }
        };
        let mut kept = Kept {
            keys: read(KEYS)?.unwrap_or_default(),
            ..Kept::default()
        };
        for name in KEPT {
            if let Some(text) = read(name)? {
                kept.files.insert(name.to_owned(), text);
            }
        }

        let text = serde_json::to_string_pretty(&kept).context("writing JSON")? + "\n";
        files::write(&system.root.path(KEEP), text, 0o600)?;
        Ok(Vec::new())
    }
}

/// Keeps the services of Proxmox VE from starting until the identity is settled.
pub fn hold_services(system: &System) -> Result<()> {
    Hold.apply(system)?;
    Ok(())
}

/// Keeps the services from starting, as the package does under the installer; *identity* releases
/// them.
struct Hold;

impl Step for Hold {
    fn name(&self) -> &'static str {
        "hold the services of Proxmox VE back"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let enabled = init::installed(&system.root)
            .rev()
            .filter(|service| starts(&system.root, service));
        Ok(Finding {
            todo: enabled
                .map(|service| format!("keep {service} from starting in its runlevels"))
                .collect(),
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let installed: Vec<&str> = init::installed(root).rev().collect();
        files::write(&root.path(HELD_LIST), installed.join("\n") + "\n", 0o644)?;
        // Dependent services first: insserv does not disable one that an enabled script requires.
        for service in installed
            .into_iter()
            .filter(|service| starts(root, service))
        {
            init::disable(system.runner, service)?;
        }
        Ok(Vec::new())
    }
}

/// Stops the services, the cluster file system last.
struct Stop;

impl Step for Stop {
    fn name(&self) -> &'static str {
        "stop the services of Proxmox VE"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let mounted = system.root.has(LOCAL_NODE_LINK);
        Ok(if mounted {
            Finding::todo(format!("stop all that use {MOUNT_POINT}, and unmount it"))
        } else {
            Finding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for name in init::installed(&system.root).rev() {
            if let Some(stderr) = init::control(system, name, ServiceAction::Stop)? {
                // What counts is that the file system is unmounted, and the next check finds that
                // out.
                warnings.push(format!("{name} did not stop: {stderr}"));
            }
        }
        Ok(warnings)
    }
}

/// Gives root a plain `authorized_keys` again, instead of a link into the old database. Proxmox VE
/// imports the file when it recreates the link (docs/facts.md 16).
struct Keys(Vec<String>);

impl Keys {
    fn wanted(&self, root: &Sysroot) -> Result<Vec<u8>> {
        let existing = if is_link(root) {
            None
        } else {
            files::edited(&root.path(ROOT_KEYS))?
        };
        let kept = kept(root)?.keys;
        let required = self
            .0
            .iter()
            .fold(kept, |keys, key| ssh_keys::with_lines_of(&keys, key));
        Ok(files::encoded(&ssh_keys::with_lines_of(
            &existing.unwrap_or_default(),
            &required,
        )))
    }
}

fn is_link(root: &Sysroot) -> bool {
    root.path(ROOT_KEYS).is_symlink()
}

impl Step for Keys {
    fn name(&self) -> &'static str {
        "keep root's keys"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        // Before anything is kept, as in `cias plan`, the keys are still where they were.
        let done = root.has(KEEP)
            && !is_link(root)
            && files::is(&root.path(ROOT_KEYS), self.wanted(root)?, 0o600);
        Ok(if done {
            Finding::done()
        } else {
            Finding::todo(format!(
                "write {ROOT_KEYS} with the keys that open this node now, and the site's"
            ))
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !root.has("/root/.ssh") {
            files::make_folder(&root.path("/root/.ssh"), 0o700)?;
        }
        files::write(&root.path(ROOT_KEYS), self.wanted(root)?, 0o600)?;
        Ok(Vec::new())
    }
}

/// Replaces the database by one without nodes.
struct Renew;

impl Step for Renew {
    fn name(&self) -> &'static str {
        "make a fresh database of the cluster file system"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let sentences = [
            format!("rename {DATABASE} to {BEFORE}"),
            format!("make {DATABASE} with what was kept"),
        ];
        let done = system.root.has(RENEWED);
        Ok(Finding {
            todo: if done { Vec::new() } else { sentences.into() },
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let staging_dir = root.path(LAID);
        let new_database = root.path(FRESH);
        files::make_folder(&staging_dir, 0o700)?;
        for (name, text) in kept(root)?.files {
            files::write(&staging_dir.join(name), files::encoded(&text), 0o600)?;
        }

        files::remove(&new_database)?;
        let command = database::create_from(&staging_dir, &new_database);
        system.runner.run(&command)?;

        // SQLite's WAL and shared-memory files belong to the old database, and must be renamed
        // first.
        if !root.has(BEFORE) {
            for suffix in ["-wal", "-shm", ""] {
                if root.has(&format!("{DATABASE}{suffix}")) {
                    files::rename(
                        &root.path(&format!("{DATABASE}{suffix}")),
                        &root.path(&format!("{BEFORE}{suffix}")),
                    )?;
                }
            }
        }
        files::rename(&new_database, &root.path(DATABASE))?;
        files::write(&root.path(RENEWED), "", 0o644)?;
        Ok(Vec::new())
    }
}
