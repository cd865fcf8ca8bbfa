//! The step *keep the management folders*: the Master writes them, every other node gets the files from the
//! Master.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::copy::{self, Way};
use super::export::Wanted;
use super::{FILES, OWN, names};
use crate::cluster::{members, nodes};
use crate::host::crontab::Table;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::site::Site;
use crate::state::role::Office;
use crate::state::step::{Finding, Step};

/// The output is discarded: it is in the log, and mostly says only that this node is not the Master.
const CRON: Table = Table {
    path: "/etc/cron.d/cias-export",
    line: "*/5 * * * * root export PATH=/usr/sbin:/usr/bin:/sbin:/bin; test ! -x /usr/sbin/cias-firstboot || cias-firstboot export-vms >/dev/null 2>&1",
    command: "export-vms",
};

/// The step.
pub struct Folders {
    site: Site,
    office: Office,
}

impl Folders {
    /// For a node of this office in the cluster of the site.
    pub fn new(site: &Site, office: Office) -> Self {
        Self {
            site: site.clone(),
            office,
        }
    }

    /// The address from which the files are copied.
    fn master(&self, root: &Sysroot) -> Result<Ipv4Addr> {
        let nodes = nodes::read(root)?;
        let master = nodes.iter().find(|row| row.online && row.role == "Master");
        Ok(master.map_or(self.site.network.founder, |row| row.address))
    }
}

impl Step for Folders {
    fn name(&self) -> &'static str {
        "keep the management folders"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let mut finding = Finding::default();
        finding.todo.extend(
            names::missing(root, OWN).map(|(path, target)| format!("lead {path} to {target}")),
        );
        if CRON.is_due(root)? {
            finding.todo.push(format!(
                "write {}: the Master brings the folders up to date every 5 minutes",
                CRON.path
            ));
        }
        if self.office.is_master() {
            finding
                .todo
                .extend(Wanted::of(root, &self.site)?.todo(root));
            return Ok(finding);
        }
        if !members::is_mounted(root) {
            finding.todo.extend(
                FILES
                    .iter()
                    .map(|name| format!("copy {OWN}/{name} from the Master")),
            );
            return Ok(finding);
        }
        let master = self.master(root)?;
        match copy::differing(system, Way::From(master)) {
            Ok(names) => {
                let copies = names.iter().map(|name| format!("copy {OWN}/{name} from the Master, {master}"));
                finding.todo.extend(copies);
            }
            Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
            Err(error) => finding.warnings.push(format!(
                "{OWN} may be old: {error:#}; the Master copies it again within 5 minutes of being there"
            )),
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        members::needs_mounted(root)?;
        files::make_folder(&root.path(OWN), 0o755)?;
        names::lead(root, OWN)?;
        files::make_folder(&root.path("/etc/cron.d"), 0o755)?;
        CRON.write(root)?;
        if self.office.is_master() {
            Wanted::of(root, &self.site)?.write(root)?;
            return Ok(Vec::new());
        }
        let way = Way::From(self.master(root)?);
        // Only a warning, as in `check`: a missing copy must not stop the setup of a node.
        match copy::copy(system, way) {
            Err(error) if Class::of(&error) == Class::Interrupted => Err(error),
            Err(error) => Ok(vec![format!("{OWN} is not copied yet: {error:#}")]),
            Ok(_) => Ok(Vec::new()),
        }
    }
}
