//! `cias export-vms`: brings the management folders up to date, on the Master. Cron starts it on every node.

use anyhow::Result;

use super::copy::{self, Way};
use super::{FILES, OWN, SHARED, guests, names, network};
use crate::cluster::{members, nodes};
use crate::host::outcome::{self, Class};
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::{command, crew, files, log};
use crate::notify::{self, Event};
use crate::services::moosefs::steps::mount::{Mounted, mounted};
use crate::services::storage::schedule::GATEWAY;
use crate::services::storage::step::follow_the_gateway;
use crate::site::{Site, installed};
use crate::state::journal;

/// Two runs at once would copy the same files.
const LOCK: &str = "/run/cias/export-vms.lock";

/// How many nodes are copied to at a time. A thousand fit into cron's five minutes, and a node that does not
/// answer delays few others.
const AT_ONCE: usize = 16;

/// Checks that this node is the Master; [`Class::TryLater`] says why not.
pub type IsMaster = fn(&System, &Site) -> Result<()>;

/// Runs the command and returns its message.
pub fn run(root: &Sysroot, is_master: IsMaster) -> Result<String> {
    command::logged(root, "cias export-vms", log::FILE, |system| {
        let site = installed::load(root)?;
        // Commands are not logged: most of them find nothing to do, every few minutes.
        let host = Host::new(|_| ());
        let system = System {
            root: root.clone(),
            runner: &host,
            log: system.log,
        };
        let result = export(&system, &site, is_master);
        // Cron discards the output.
        if let Err(error) = &result
            && !matches!(Class::of(error), Class::TryLater | Class::Interrupted)
        {
            let event = Event::step_failed(
                &site,
                &notify::here(root),
                "export-vms",
                &format!("{error:#}"),
            );
            notify::tell_once(&system, &site, event);
        }
        result
    })
}

pub(super) fn export(system: &System, site: &Site, is_master: IsMaster) -> Result<String> {
    if let Err(error) = is_master(system, site) {
        return match Class::of(&error) {
            Class::TryLater => Ok(format!(
                "this node is not the Master, so that nothing is to be done: {error:#}"
            )),
            _ => Err(error),
        };
    }
    let _turn = files::lock(&system.root.path(LOCK), || {
        "another `cias export-vms` is at work on this node: wait until it has ended".to_owned()
    })?;
    let wanted = Wanted::of(&system.root, site)?;
    // Before the list of guests is written: after a power cut in between, the next run does this again.
    if wanted.is_gateway_new_or_gone(&system.root) && follow_the_gateway(&system.root, site)? {
        system
            .log
            .note("export-vms: the gateway came or went, and its backup schedule with it");
    }
    for todo in wanted.todo(&system.root) {
        system.log.note(&format!("export-vms: {todo}"));
    }
    wanted.write(&system.root)?;
    let own = journal::read(&system.root)?
        .and_then(|state| state.place)
        .map(|place| place.address);
    let nodes = nodes::read(&system.root)?;
    let others: Vec<_> = nodes
        .iter()
        .filter(|row| row.online && Some(row.address) != own)
        .collect();
    let copies = crew::each(&others, AT_ONCE, |row| {
        copy::copy(system, Way::To(row.address))
    });
    let mut failed = Vec::new();
    let mut count = 0;
    for (row, copied) in others.into_iter().zip(copies) {
        match copied {
            Ok(names) if names.is_empty() => count += 1,
            Ok(names) => {
                count += 1;
                system.log.note(&format!(
                    "export-vms: copied {} to {}",
                    names.join(", "),
                    row.name
                ));
            }
            Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
            Err(error) => {
                let error = error.context(row.name.clone());
                system.log.note(&format!("warning: export-vms: {error:#}"));
                failed.push(Err(error));
            }
        }
    }
    outcome::all(failed)?;
    if !wanted.is_shared {
        return Err(Class::TryLater.error(format!(
            "{SHARED}: found MooseFS not mounted, wanted it there, too; {OWN} is up to date on {count} other nodes: `cias status` tells why it is not mounted"
        )));
    }
    Ok(format!(
        "{} are up to date in {OWN}, {SHARED} and on {count} other nodes",
        FILES.join(" and ")
    ))
}

/// What the Master's folders should contain.
pub struct Wanted {
    /// Texts of the files, in the order of [`FILES`], as [`files::decoded`] makes them.
    texts: Vec<String>,
    /// Is `MooseFS` mounted, so that there is a second folder?
    pub is_shared: bool,
}

impl Wanted {
    /// From the cluster's file system and the site file; before there is a cluster there are no guests.
    pub fn of(root: &Sysroot, site: &Site) -> Result<Self> {
        let found = files::edited(&root.path(&format!("{OWN}/{}", network::NAME)))?;
        let site = super::wan::with_current_gateway(root, site);
        let network = network::corrected(found.as_deref(), &site)
            .or(found)
            .unwrap_or_default();
        let texts = vec![
            network,
            if members::is_mounted(root) {
                guests::text(root)?
            } else {
                guests::HEAD.to_owned()
            },
        ];
        Ok(Self {
            texts,
            is_shared: mounted(root) == Mounted::MooseFs,
        })
    }

    /// Has the gateway come or gone since the last list of guests was written?
    fn is_gateway_new_or_gone(&self, root: &Sysroot) -> bool {
        let then = root
            .text(&format!("{OWN}/{}", guests::NAME))
            .unwrap_or_default();
        self.texts
            .last()
            .is_some_and(|now| guests::has(now, GATEWAY) != guests::has(&then, GATEWAY))
    }

    /// The files in all folders that exist, with their texts.
    fn files(&self) -> impl Iterator<Item = (String, &String)> {
        let folders = [OWN, SHARED]
            .into_iter()
            .take(if self.is_shared { 2 } else { 1 });
        folders.flat_map(move |folder| {
            FILES
                .iter()
                .map(move |name| format!("{folder}/{name}"))
                .zip(&self.texts)
        })
    }

    /// What is to be done, one sentence each.
    pub fn todo(&self, root: &Sysroot) -> Vec<String> {
        let differs = |(path, text): &(String, &String)| {
            !files::is(&root.path(path), files::encoded(text), 0o644)
        };
        let mut todo: Vec<String> = self
            .files()
            .filter(differs)
            .map(|(path, _)| format!("write {path}"))
            .collect();
        if self.is_shared {
            todo.extend(
                names::missing(root, SHARED)
                    .map(|(path, target)| format!("lead {path} to {target}")),
            );
        }
        todo
    }

    /// Writes the files and links.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(OWN), 0o755)?;
        if self.is_shared {
            files::make_folder(&root.path(SHARED), 0o755)?;
            names::lead(root, SHARED)?;
        }
        for (path, text) in self.files() {
            files::write_if_changed(&root.path(&path), files::encoded(text), 0o644)?;
        }
        Ok(())
    }
}
