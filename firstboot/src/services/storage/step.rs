//! The step *define the storages and the backup schedules*, on the founder: `/etc/pve` brings them to all
//! nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::config::{self, Action, Storage};
use super::schedule::{self, Gateway, Wanted};
use crate::cluster::members;
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::notify::mail;
use crate::services::inventory::guests;
use crate::services::moosefs::detect;
use crate::services::moosefs::steps::mount::POINT;
use crate::site::Site;
use crate::state::step::{Finding, Step};

const CONFIG: &str = "/etc/pve/storage.cfg";
const SCHEDULE: &str = "/etc/pve/vzdump.cron";

/// A link where the original plan's job looks for archives, and its target.
const DUMP: (&str, &str) = ("/mnt/mfs/dump", "backup/dump");

/// How long `pvesm` may take: it accesses the storage that it defines.
const LIMIT: Duration = Duration::from_mins(2);

/// The step.
pub struct Storages {
    site: Site,
}

impl Storages {
    /// For the cluster of the site.
    pub fn new(site: &Site) -> Self {
        Self { site: site.clone() }
    }

    fn deeds(&self, root: &Sysroot) -> Result<(Vec<Action>, Vec<String>)> {
        let wanted = config::wanted(&self.site, detect::dialect(root)?.is_some());
        Ok(config::deeds(&defined(root)?, wanted))
    }
}

/// The schedules as `correct` makes them, or nothing if they are right already.
fn scheduled(root: &Sysroot, site: &Site, correct: schedule::Correct) -> Result<Option<Vec<u8>>> {
    // All our jobs write to storages on `MooseFS`.
    if detect::dialect(root)?.is_none() {
        return Ok(None);
    }
    let read = || std::fs::read(root.path(SCHEDULE)).with_context(|| format!("reading {SCHEDULE}"));
    let text = root.has(SCHEDULE).then(read).transpose()?;
    let gateway = match site.gateway_vm() {
        None => Gateway::None,
        Some(id) if members::is_mounted(root) && guests::read(root)?.ids.contains_key(&id) => {
            Gateway::Present
        }
        Some(_) => Gateway::Missing,
    };
    let wanted = Wanted {
        backup: &site.backup,
        mail: mail::to(site),
        gateway,
    };
    Ok(correct(text.as_deref(), &wanted))
}

/// Adds the gateway's backup job when the gateway appears, and removes it with the gateway. Returns whether
/// the file has changed. All other lines may be a person's and are left for the next boot.
pub fn follow_the_gateway(root: &Sysroot, site: &Site) -> Result<bool> {
    let text = scheduled(root, site, schedule::gateways)?;
    let is_due = text.is_some();
    if let Some(text) = text {
        files::write_shared(&root.path(SCHEDULE), text)?;
    }
    Ok(is_due)
}

/// All defined storages; none before there is a cluster.
fn defined(root: &Sysroot) -> Result<BTreeMap<String, Storage>> {
    Ok(if root.has(CONFIG) {
        config::parse(&root.text(CONFIG)?)
    } else {
        BTreeMap::new()
    })
}

/// What is found where the link for the original plan's job belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dump {
    /// The right link, or there is no `MooseFS` for it.
    Done,
    /// Nothing, or a link that leads elsewhere.
    ToLead,
    /// Something that is no link: it may contain archives, and stays.
    Taken,
}

fn dump(root: &Sysroot) -> Result<Dump> {
    let path = root.path(DUMP.0);
    if detect::dialect(root)?.is_none() {
        return Ok(Dump::Done);
    }
    // An absolute link to the same place is as good.
    let leads_to = |target: &Path| Path::new(POINT).join(target);
    Ok(match std::fs::read_link(&path) {
        Ok(found) if leads_to(&found) == leads_to(Path::new(DUMP.1)) => Dump::Done,
        Err(_) if root.has(DUMP.0) => Dump::Taken,
        Ok(_) | Err(_) => Dump::ToLead,
    })
}

fn taken(root: &Sysroot) -> String {
    let found = if root.path(DUMP.0).is_dir() {
        "a folder"
    } else {
        "a file"
    };
    format!(
        "{}: found {found}, wanted a link to {}, where archives are looked for: it is left alone; move it elsewhere, and `cias run` makes the link",
        DUMP.0, DUMP.1
    )
}

impl Step for Storages {
    fn name(&self) -> &'static str {
        "define the storages and the backup schedules"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let (deeds, mut warnings) = self.deeds(root)?;
        let mut todo: Vec<String> = deeds.iter().map(Action::sentence).collect();
        if scheduled(root, &self.site, schedule::corrected)?.is_some() {
            todo.push(format!("write the backup schedules to {SCHEDULE}"));
        }
        match dump(root)? {
            Dump::Done => {}
            Dump::ToLead => todo.push(format!("lead {} to {}", DUMP.0, DUMP.1)),
            Dump::Taken => warnings.push(taken(root)),
        }
        warnings.extend(config::disabled(&defined(root)?, &self.site));
        Ok(Finding { todo, warnings })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        members::needs_mounted(root)?;
        for deed in self.deeds(root)?.0 {
            for words in deed.words() {
                let call = Command::new("pvesm").args(words).limit(LIMIT);
                system.runner.run(&call).with_context(|| deed.sentence())?;
            }
        }
        if let Some(text) = scheduled(root, &self.site, schedule::corrected)? {
            files::write_shared(&root.path(SCHEDULE), text)?;
        }
        if dump(root)? == Dump::ToLead {
            files::make_folder(&root.path("/mnt/mfs/backup/dump"), 0o755)?;
            files::remove(&root.path(DUMP.0))?;
            files::symlink(&root.path(DUMP.0), DUMP.1)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::outcome::Class;
    use crate::host::runner::Output;
    use crate::host::runner::fake::Fake;
    use crate::services::moosefs::detect::tests::status;
    use crate::services::moosefs::dialect::ALL;
    use crate::site::from_text;
    use crate::site::testing::example;
    use crate::tree::Tree;

    /// A member of a cluster with a storage of its own, on which `MooseFS` is installed and mounted.
    fn node() -> Tree {
        node_with("")
    }

    /// The same with one more line in its tree.
    fn node_with(line: &str) -> Tree {
        let text = "/etc/pve/local -> nodes/m\n/etc/pve/.vmlist = {\"ids\": {\"100\": {\"node\": \"m\", \"type\": \"qemu\"}}}\n\
                    /mnt/mfs/backup/\n/var/lib/dpkg/status = x\n";
        let tree = Tree::from_text(&format!("{text}{line}"));
        std::fs::write(
            tree.root().path("/var/lib/dpkg/status"),
            status(ALL[0], "1.6.27-5"),
        )
        .unwrap();
        std::fs::write(tree.root().path(CONFIG), "dir: own\n\tpath /srv\n").unwrap();
        tree
    }

    /// A stand-in of pvesm that writes the file, as docs/facts.md 19 says.
    fn pvesm(tree: &Tree) -> Fake {
        let path = tree.root().path(CONFIG);
        Fake::default().answers("pvesm", move |line| {
            let words: Vec<&str> = line.split(' ').skip(1).collect();
            let [deed, id, options @ ..] = words.as_slice() else {
                panic!("{line}")
            };
            let mut all = config::parse(&std::fs::read_to_string(&path).unwrap());
            assert_eq!(all.contains_key(*id), *deed == "set", "{line}");
            let storage = all.entry((*id).to_owned()).or_default();
            for pair in options.chunks(2) {
                match pair[0].trim_start_matches('-') {
                    "type" => pair[1].clone_into(&mut storage.kind),
                    name => drop(storage.values.insert(name.to_owned(), pair[1].to_owned())),
                }
            }
            let section = |(id, storage): (&String, &Storage)| {
                let values = storage
                    .values
                    .iter()
                    .map(|(name, value)| format!("\t{name} {value}\n"));
                format!(
                    "{}: {id}\n{}\n",
                    storage.kind,
                    values.collect::<Vec<_>>().concat()
                )
            };
            std::fs::write(&path, all.iter().map(section).collect::<Vec<_>>().concat()).unwrap();
            Output::default()
        })
    }

    fn storages() -> Storages {
        let nas = "[[nas]]\nname = \"nas-1\"\naddress = \"10.253.1.1\"\n";
        let gateway = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
                       netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";
        Storages::new(&from_text(&format!("{}{nas}{gateway}", example())).unwrap())
    }

    #[test]
    fn all_of_it_is_there_afterwards_and_a_second_look_finds_nothing_to_do() {
        let tree = node();
        let fake = pvesm(&tree);
        let system = fake.on(tree.root());
        let step = storages();
        assert_eq!(step.check(&system).unwrap().todo.len(), 5);
        assert!(step.apply(&system).unwrap().is_empty());
        assert_eq!(step.check(&system).unwrap(), Finding::done());
        let found = defined(&system.root).unwrap();
        let ids: Vec<&str> = found.keys().map(String::as_str).collect();
        assert_eq!(ids, ["a_mfs", "mfs-backup", "nas-1", "own"]);
        assert_eq!(found["nas-1"].values["disable"], "0");
        assert_eq!(system.root.link_name(DUMP.0).as_deref(), Some("dump"));
        assert!(system.root.path(DUMP.0).is_dir());
        assert!(
            system
                .root
                .text(SCHEDULE)
                .unwrap()
                .contains("--storage mfs-backup")
        );
    }

    #[test]
    fn a_gateway_that_comes_later_gets_its_backup_and_other_lines_wait_for_a_boot() {
        let tree = node();
        let site = storages().site;
        let root = tree.root();
        let list = root.path("/etc/pve/.vmlist");
        let own = "0 3 * * 7 root vzdump --all 1 --exclude 100 --storage a_mfs\n";
        std::fs::write(root.path(SCHEDULE), own).unwrap();
        let whole = std::fs::read_to_string(&list).unwrap();
        for (text, is_due, lines) in [
            ("{}", false, 1),
            (whole.as_str(), true, 2),
            (whole.as_str(), false, 2),
            ("{}", true, 1),
        ] {
            std::fs::write(&list, text).unwrap();
            assert_eq!(follow_the_gateway(&root, &site).unwrap(), is_due, "{text}");
            let found = root.text(SCHEDULE).unwrap();
            assert!(
                found.starts_with(own) && found.lines().count() == lines,
                "{found}"
            );
        }
    }

    #[test]
    fn a_link_that_leads_elsewhere_is_put_right() {
        for (target, is_wrong) in [
            ("old/dump", true),
            ("/srv/dump", true),
            ("/mnt/mfs/backup/dump", false),
        ] {
            let tree = node_with(&format!("/mnt/mfs/dump -> {target}\n"));
            let fake = pvesm(&tree);
            let system = fake.on(tree.root());
            let todo = storages().check(&system).unwrap().todo;
            assert_eq!(
                todo.contains(&"lead /mnt/mfs/dump to backup/dump".to_owned()),
                is_wrong,
                "{todo:?}"
            );
            storages().apply(&system).unwrap();
            assert_eq!(storages().check(&system).unwrap(), Finding::done());
            let found = std::fs::read_link(tree.root().path(DUMP.0)).unwrap();
            assert_eq!(found, Path::new(if is_wrong { DUMP.1 } else { target }));
        }
    }

    #[test]
    fn what_is_no_link_stays_with_a_warning_and_stops_nothing() {
        for (line, what) in [
            ("/mnt/mfs/dump/mine = x\n", "a folder"),
            ("/mnt/mfs/dump = mine\n", "a file"),
        ] {
            let tree = node_with(line);
            let fake = pvesm(&tree);
            let system = fake.on(tree.root());
            assert_eq!(storages().check(&system).unwrap().todo.len(), 4);
            assert!(storages().apply(&system).unwrap().is_empty());
            let wanted = format!(
                "/mnt/mfs/dump: found {what}, wanted a link to backup/dump, where archives are looked for: it is left alone; move it elsewhere, and `cias run` makes the link"
            );
            assert_eq!(
                storages().check(&system).unwrap(),
                Finding {
                    todo: Vec::new(),
                    warnings: vec![wanted]
                }
            );
            assert!(system.root.link_name(DUMP.0).is_none() && system.root.has(DUMP.0));
        }
    }

    #[test]
    fn without_moosefs_only_the_nas_is_defined() {
        let tree = node();
        std::fs::write(tree.root().path("/var/lib/dpkg/status"), "").unwrap();
        let fake = pvesm(&tree);
        let system = fake.on(tree.root());
        let todo = storages().check(&system).unwrap().todo;
        assert_eq!(
            todo,
            ["define the storage nas-1 (nfs, server 10.253.1.1, export /nas-1)"]
        );
        storages().apply(&system).unwrap();
        assert!(!system.root.has(SCHEDULE) && !system.root.has(DUMP.0));
    }

    #[test]
    fn before_the_clusters_file_system_is_there_it_is_planned_and_too_early() {
        let tree = Tree::from_text("/etc/pve/\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let todo = storages().check(&system).unwrap().todo;
        assert_eq!(
            todo,
            ["define the storage nas-1 (nfs, server 10.253.1.1, export /nas-1)"]
        );
        assert_eq!(
            Class::of(&storages().apply(&system).unwrap_err()),
            Class::TryLater
        );
    }
}
