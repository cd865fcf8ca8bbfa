//! The step that maintains the management directories. The Master writes the files, and every other
//! node copies them from the Master.

use std::cell::Cell;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::nodes;
use cias_host::crontab::CronEntry;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::pmxcfs;
use cias_site::Site;
use cias_state::role::MasterRole;
use cias_state::step::{Step, StepFinding};

use super::copy::{self, CopyDirection};
use super::export::InventoryFiles;
use super::{INVENTORY_FILES, LOCAL_INVENTORY_DIR, aliases};

/// Discards the output, which is in the log too and mostly says that this node is not the Master.
const EXPORT_CRON: CronEntry = CronEntry {
    path: "/etc/cron.d/cias-export",
    line: "*/5 * * * * root export PATH=/usr/sbin:/usr/bin:/sbin:/bin; \
           test ! -x /usr/sbin/cias-firstboot || cias-firstboot export-vms >/dev/null 2>&1",
    command: "export-vms",
};

pub struct MaintainInventory {
    site: Site,
    role: MasterRole,
    /// The files list the guests, so they may be outdated as soon as they are written or copied.
    /// That must not fail the step: the Master's cron job updates them.
    was_applied: Cell<bool>,
}

impl MaintainInventory {
    pub fn new(site: &Site, role: MasterRole) -> Self {
        Self {
            site: site.clone(),
            role,
            was_applied: Cell::new(false),
        }
    }

    /// The address from which the files are copied.
    fn master_address(&self, root: &Sysroot) -> Result<Ipv4Addr> {
        let nodes = nodes::read(root)?;
        let master = nodes
            .iter()
            .find(|node| node.online && node.role == "Master");
        Ok(master.map_or(self.site.network.founder, |node| node.address))
    }
}

impl Step for MaintainInventory {
    fn name(&self) -> &'static str {
        "keep the management folders"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let mut finding = StepFinding::default();
        for (path, target) in aliases::missing_links(root, LOCAL_INVENTORY_DIR) {
            finding.todo.push(format!("link {path} to {target}"));
        }
        if EXPORT_CRON.needs_update(root)? {
            finding.todo.push(format!(
                "write {}: the Master updates the directories every 5 minutes",
                EXPORT_CRON.path
            ));
        }

        if self.was_applied.get() {
            return Ok(finding);
        }
        if self.role.is_master() {
            finding
                .todo
                .extend(InventoryFiles::of(system, &self.site)?.todo(root));
            return Ok(finding);
        }
        if !pmxcfs::is_mounted(root) {
            for name in INVENTORY_FILES {
                finding
                    .todo
                    .push(format!("copy {LOCAL_INVENTORY_DIR}/{name} from the Master"));
            }
            return Ok(finding);
        }

        let master = self.master_address(root)?;
        match copy::differing_files(system, CopyDirection::From(master)) {
            Ok(names) => {
                for name in names {
                    finding.todo.push(format!(
                        "copy {LOCAL_INVENTORY_DIR}/{name} from the Master, {master}"
                    ));
                }
            }
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => finding.warnings.push(format!(
                "{LOCAL_INVENTORY_DIR} may be old: {error:#}; the Master copies it again within 5 \
                 minutes of being there"
            )),
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        pmxcfs::require_mounted(root)?;
        files::create_dir(&root.path(LOCAL_INVENTORY_DIR), 0o755)?;
        aliases::create_links(root, LOCAL_INVENTORY_DIR)?;
        files::create_dir(&root.path("/etc/cron.d"), 0o755)?;

        if self.role.is_master() {
            InventoryFiles::of(system, &self.site)?.write(root)?;
            // Last, because cron may start the job at once, and that writes the same files.
            EXPORT_CRON.write(root)?;
            self.was_applied.set(true);
            return Ok(Vec::new());
        }
        EXPORT_CRON.write(root)?;

        let direction = CopyDirection::From(self.master_address(root)?);
        self.was_applied.set(true);
        // Only a warning, as in `check`: a missing copy must not stop the setup of a node.
        match copy::copy_files(system, direction) {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
            Err(error) => Ok(vec![format!(
                "{LOCAL_INVENTORY_DIR} is not copied yet: {error:#}"
            )]),
            Ok(_) => Ok(Vec::new()),
        }
    }
}
