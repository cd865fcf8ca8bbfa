//! The step that maintains the management directories. The Master writes the files, and every other
//! node copies them from the Master.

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

/// Discards the output, which is in the log too and mostly says that this node is not the Master.
const CRON: Table = Table {
    path: "/etc/cron.d/cias-export",
    line: "*/5 * * * * root export PATH=/usr/sbin:/usr/bin:/sbin:/bin; \
           test ! -x /usr/sbin/cias-firstboot || cias-firstboot export-vms >/dev/null 2>&1",
    command: "export-vms",
};

pub struct Folders {
    site: Site,
    office: Office,
}

impl Folders {
    pub fn new(site: &Site, office: Office) -> Self {
        Self {
            site: site.clone(),
            office,
        }
    }

    /// The address from which the files are copied.
    fn master(&self, root: &Sysroot) -> Result<Ipv4Addr> {
        let nodes = nodes::read(root)?;
        let master = nodes
            .iter()
            .find(|node| node.online && node.role == "Master");
        Ok(master.map_or(self.site.network.founder, |node| node.address))
    }
}

impl Step for Folders {
    fn name(&self) -> &'static str {
        "keep the management folders"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let mut finding = Finding::default();
        for (path, target) in names::missing(root, OWN) {
            finding.todo.push(format!("link {path} to {target}"));
        }
        if CRON.is_due(root)? {
            finding.todo.push(format!(
                "write {}: the Master updates the directories every 5 minutes",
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
            for name in FILES {
                finding
                    .todo
                    .push(format!("copy {OWN}/{name} from the Master"));
            }
            return Ok(finding);
        }

        let master = self.master(root)?;
        match copy::differing(system, Way::From(master)) {
            Ok(names) => {
                for name in names {
                    finding
                        .todo
                        .push(format!("copy {OWN}/{name} from the Master, {master}"));
                }
            }
            Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
            Err(error) => finding.warnings.push(format!(
                "{OWN} may be old: {error:#}; the Master copies it again within 5 minutes of \
                 being there"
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

        let direction = Way::From(self.master(root)?);
        // Only a warning, as in `check`: a missing copy must not stop the setup of a node.
        match copy::copy(system, direction) {
            Err(error) if Class::of(&error) == Class::Interrupted => Err(error),
            Err(error) => Ok(vec![format!("{OWN} is not copied yet: {error:#}")]),
            Ok(_) => Ok(Vec::new()),
        }
    }
}
