//! Prepares a server that was installed by hand for its identity: Proxmox VE has run on it under
//! another name, which its database holds. Afterwards the server is as the unattended installation
//! leaves one: the services are held back, and the database has no nodes.
//!
//! The steps are in the journal before the first one begins, and `cias run` resumes them, so the
//! next boot continues after a power cut.

use anyhow::Result;
use cias_cluster::root_keys::ROOT_AUTHORIZED_KEYS;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{files, ssh_keys};
use cias_platform::adoption;
use cias_platform::cluster::database::{self, DATABASE_FILE};
use cias_platform::cluster::stack::PMXCFS_SERVICE;
use cias_platform::init::{self, ServiceAction};
use cias_platform::pmxcfs::{self, LOCAL_NODE_LINK, MOUNT_POINT};
use cias_site::Site;
use cias_state::carried_over::{CARRY_OVER_FILE, CarriedOver, read_carried_over};
use cias_state::step::{Step, StepFinding};

pub(crate) const SETUP_STAGE: &str = "setup";

/// Files of the old database that are copied into the new one, if they exist; none of them names
/// the node.
const CARRIED_OVER_FILES: [&str; 7] = [
    "user.cfg",
    "domains.cfg",
    "datacenter.cfg",
    "storage.cfg",
    "vzdump.cron",
    "jobs.cfg",
    "status.cfg",
];
const CLUSTER_AUTHORIZED_KEYS: &str = "priv/authorized_keys";
/// Where the new database's files are laid out for `create_pmxcfs_db` (docs/dev/facts.md 10).
const STAGING_DIR: &str = "/var/lib/cias/fresh";
/// This file exists once the new database is in place.
const DATABASE_REPLACED_MARKER: &str = "/var/lib/cias/database-renewed";
const NEW_DATABASE: &str = "/var/lib/pve-cluster/config.db.cias-new";
/// The old database is kept, in case an administrator misses something.
const OLD_DATABASE: &str = "/var/lib/pve-cluster/config.db.before-cias";

/// The steps, in their order.
pub(crate) fn steps(site: &Site) -> Vec<Box<dyn Step>> {
    vec![
        Box::new(SaveSettingsStep),
        Box::new(HoldServicesStep),
        Box::new(StopServicesStep),
        Box::new(RootKeysStep(site.site.ssh_keys.clone())),
        Box::new(ReplaceDatabaseStep),
    ]
}

/// Copies what the new database needs from the old one.
struct SaveSettingsStep;

impl Step for SaveSettingsStep {
    fn name(&self) -> &'static str {
        "keep users and settings"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        if system.root.try_exists(CARRY_OVER_FILE)? {
            return Ok(StepFinding::done());
        }
        if !system.root.exists(LOCAL_NODE_LINK) {
            return Err(ErrorClass::TryLater.error(format!(
                "{MOUNT_POINT} is not mounted, and users and settings are still to be kept from it: {}, then `cias run`",
 init::command_advice(&system.root, PMXCFS_SERVICE, "start")
            )));
        }

        let existing = CARRIED_OVER_FILES
            .into_iter()
            .chain([CLUSTER_AUTHORIZED_KEYS])
            .filter(|name| system.root.exists(&pmxcfs::path(name)));
        Ok(StepFinding {
            todo: existing
                .map(|name| format!("keep {MOUNT_POINT}/{name}"))
                .chain([format!("write {CARRY_OVER_FILE}")])
                .collect(),
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let read = |name: &str| {
            let path = pmxcfs::path(name);
            if system.root.try_exists(&path)? {
                system.root.read_text(&path).map(Some)
            } else {
                Ok(None)
            }
        };
        let mut carried_over = CarriedOver {
            keys: read(CLUSTER_AUTHORIZED_KEYS)?.unwrap_or_default(),
            ..CarriedOver::default()
        };
        for name in CARRIED_OVER_FILES {
            if let Some(text) = read(name)? {
                carried_over.files.insert(name.to_owned(), text);
            }
        }

        files::write_json(&system.root.path(CARRY_OVER_FILE), &carried_over, 0o600)?;
        Ok(Vec::new())
    }
}

/// Keeps the services from starting, as the package does under the installer; *identity* releases
/// them.
struct HoldServicesStep;

impl Step for HoldServicesStep {
    fn name(&self) -> &'static str {
        "hold the services of Proxmox VE back"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let enabled = init::installed_proxmox_services(&system.root)
            .rev()
            .filter(|service| init::starts_at_boot(&system.root, service));
        Ok(StepFinding {
            todo: enabled
                .map(|service| format!("keep {service} from starting at boot"))
                .collect(),
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        init::hold_proxmox_services(system)?;
        Ok(Vec::new())
    }
}

/// Stops the services, the cluster file system last.
struct StopServicesStep;

impl Step for StopServicesStep {
    fn name(&self) -> &'static str {
        "stop the services of Proxmox VE"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mounted = system.root.exists(LOCAL_NODE_LINK);
        Ok(if mounted {
            StepFinding::todo(format!("stop all that use {MOUNT_POINT}, and unmount it"))
        } else {
            StepFinding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        let others = adoption::services_to_stop_for_rename(&system.root);
        let services = init::installed_proxmox_services(&system.root).chain(others.iter().copied());
        for name in services.rev() {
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
/// imports the file when it recreates the link (docs/dev/facts.md 16).
struct RootKeysStep(Vec<String>);

impl RootKeysStep {
    fn wanted_content(&self, root: &Sysroot) -> Result<Vec<u8>> {
        let existing = if is_authorized_keys_symlink(root) {
            None
        } else {
            files::read_editable(&root.path(ROOT_AUTHORIZED_KEYS))?
        };
        let mut required = read_carried_over(root)?.keys;
        for site_key in &self.0 {
            required = ssh_keys::merge_authorized_keys(&required, site_key);
        }
        Ok(files::encode_lossless(&ssh_keys::merge_authorized_keys(
            &existing.unwrap_or_default(),
            &required,
        )))
    }
}

fn is_authorized_keys_symlink(root: &Sysroot) -> bool {
    root.path(ROOT_AUTHORIZED_KEYS).is_symlink()
}

impl Step for RootKeysStep {
    fn name(&self) -> &'static str {
        "keep root's keys"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        // Before anything is kept, as in `cias plan`, the keys are still where they were.
        let done = root.exists(CARRY_OVER_FILE)
            && !is_authorized_keys_symlink(root)
            && files::has_content(
                &root.path(ROOT_AUTHORIZED_KEYS),
                self.wanted_content(root)?,
                0o600,
            );
        Ok(if done {
            StepFinding::done()
        } else {
            StepFinding::todo(format!(
                "write {ROOT_AUTHORIZED_KEYS} with the keys that open this node now, and the site's"
            ))
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if !root.exists("/root/.ssh") {
            files::create_dir(&root.path("/root/.ssh"), 0o700)?;
        }
        files::write(
            &root.path(ROOT_AUTHORIZED_KEYS),
            self.wanted_content(root)?,
            0o600,
        )?;
        Ok(Vec::new())
    }
}

/// Replaces the database by one without nodes.
struct ReplaceDatabaseStep;

impl Step for ReplaceDatabaseStep {
    fn name(&self) -> &'static str {
        "make a fresh database of the cluster file system"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let sentences = [
            format!("rename {DATABASE_FILE} to {OLD_DATABASE}"),
            format!("make {DATABASE_FILE} with what was kept"),
        ];
        let done = system.root.try_exists(DATABASE_REPLACED_MARKER)?;
        Ok(StepFinding {
            todo: if done { Vec::new() } else { sentences.into() },
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let staging_dir = root.path(STAGING_DIR);
        let new_database = root.path(NEW_DATABASE);
        files::create_dir(&staging_dir, 0o700)?;
        for (name, text) in read_carried_over(root)?.files {
            files::write(
                &staging_dir.join(name),
                files::encode_lossless(&text),
                0o600,
            )?;
        }

        files::remove(&new_database)?;
        let command = database::create_from(&staging_dir, &new_database);
        system.runner.run(&command)?;

        // SQLite's WAL and shared-memory files belong to the old database, and must be renamed
        // first.
        if !root.try_exists(OLD_DATABASE)? {
            for suffix in ["-wal", "-shm", ""] {
                let file = format!("{DATABASE_FILE}{suffix}");
                if root.try_exists(&file)? {
                    let kept = format!("{OLD_DATABASE}{suffix}");
                    files::rename(&root.path(&file), &root.path(&kept))?;
                }
            }
        }
        files::rename(&new_database, &root.path(DATABASE_FILE))?;
        files::write(&root.path(DATABASE_REPLACED_MARKER), "", 0o644)?;
        Ok(Vec::new())
    }
}
