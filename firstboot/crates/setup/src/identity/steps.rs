//! The steps that carry out the plan. They decide nothing.

use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::init::{self, HELD_SERVICES_FILE, held_proxmox_services};
use cias_platform::network::UDEV_RULES_FILE;
use cias_state::owned_file;
use cias_state::step::{Step, StepFinding};

use super::interfaces::{INTERFACES_FILE, PENDING_INTERFACES_FILE};

/// Writes one file that everybody may read.
pub(super) struct WriteFileStep {
    name: String,
    path: String,
    content: Vec<u8>,
}

impl WriteFileStep {
    pub(super) fn new(path: &str, content: Vec<u8>) -> Self {
        Self {
            name: format!("write {path}"),
            path: path.to_owned(),
            content,
        }
    }
}

const DEFAULT_MODE: u32 = 0o644;

/// Files that only root needs to read, and into which an administrator may put a password. They
/// keep their mode.
const FILES_KEEPING_THEIR_MODE: [&str; 2] = [INTERFACES_FILE, "/etc/postfix/main.cf"];

fn wanted_mode(root: &Sysroot, path: &str) -> u32 {
    if FILES_KEEPING_THEIR_MODE.contains(&path)
        && let Ok(metadata) = std::fs::metadata(root.path(path))
    {
        metadata.mode() & 0o7777
    } else {
        DEFAULT_MODE
    }
}

/// Files that are replaced as a whole; in the others an administrator's lines stay
/// ([`super::merge`]).
const FULLY_GENERATED_FILES: [&str; 2] = [INTERFACES_FILE, UDEV_RULES_FILE];

impl Step for WriteFileStep {
    fn name(&self) -> &str {
        &self.name
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mode = wanted_mode(&system.root, &self.path);
        let file = system.root.path(&self.path);
        let found = std::fs::read(&file).unwrap_or_default();
        let same = files::has_content(&file, with_header_of(&found, &self.content), mode);
        Ok(if same {
            StepFinding::done()
        } else {
            StepFinding::todo(format!("write {}", self.path))
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        replace_with_backup(&system.root, &self.path, &self.content)?;
        Ok(Vec::new())
    }
}

pub(super) const GENERATED_HEADER: &[u8] = b"# Written by cias-firstboot";

/// `wanted` with the header that `found` has, if both have ours. Releases word the header
/// differently, which does not make a file outdated.
fn with_header_of(found: &[u8], wanted: &[u8]) -> Vec<u8> {
    match (split_header(found), split_header(wanted)) {
        (Some((header, _)), Some((_, body))) => [header, body].concat(),
        _ => wanted.to_vec(),
    }
}

/// The opening comment of a file that we wrote, and the rest.
fn split_header(content: &[u8]) -> Option<(&[u8], &[u8])> {
    if !content.starts_with(GENERATED_HEADER) {
        return None;
    }
    let lines = content.split_inclusive(|byte| *byte == b'\n');
    let comments = lines.take_while(|line| line.starts_with(b"#") && line.ends_with(b"\n"));
    Some(content.split_at(comments.map(<[u8]>::len).sum()))
}

/// Writes a file. If it is one of [`FULLY_GENERATED_FILES`], the old one is kept beside it: as
/// `.last` if we wrote it and an administrator may have changed it, otherwise as `.before`.
pub(super) fn replace_with_backup(root: &Sysroot, path: &str, content: &[u8]) -> Result<()> {
    let file = root.path(path);
    if let Some(directory) = file.parent().filter(|directory| !directory.exists()) {
        files::create_dir(directory, 0o755)?;
    }

    let mode = wanted_mode(root, path);
    if FULLY_GENERATED_FILES.contains(&path) && !files::has_content(&file, content, mode) {
        let is_ours = std::fs::read(&file).is_ok_and(|old| old.starts_with(GENERATED_HEADER));
        let suffix = if is_ours { "last" } else { "before" };
        owned_file::keep_copy(root, path, suffix)?;
    }
    files::write(&file, content, mode)
}

/// Renames a file that would undo the plan: network changes that an administrator made in the web
/// interface and that would take effect at the next boot.
pub(super) struct RemoveStrayFileStep;

static REMOVE_STRAY_STEP_NAME: LazyLock<String> =
    LazyLock::new(|| format!("remove a stray {PENDING_INTERFACES_FILE}"));

impl Step for RemoveStrayFileStep {
    fn name(&self) -> &'static str {
        &REMOVE_STRAY_STEP_NAME
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let exists = system.root.exists(PENDING_INTERFACES_FILE);
        let sentence =
            format!("rename {PENDING_INTERFACES_FILE} to {PENDING_INTERFACES_FILE}.before");
        Ok(if exists {
            StepFinding::todo(sentence)
        } else {
            StepFinding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        owned_file::set_aside(&system.root, PENDING_INTERFACES_FILE)?;
        Ok(Vec::new())
    }
}

/// Gives the running system its name, because init has already set the old one in this boot.
pub(super) struct SetHostNameStep(pub(super) String);

impl Step for SetHostNameStep {
    fn name(&self) -> &'static str {
        "name the running system"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let found = system
            .root
            .read_trimmed("/proc/sys/kernel/hostname")
            .unwrap_or_default();
        let sentence = format!("set the host name to {} (now {found})", self.0);
        Ok(if found == self.0 {
            StepFinding::done()
        } else {
            StepFinding::todo(sentence)
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        system
            .runner
            .run(&Command::new("hostname").args(["-F", "/etc/hostname"]))?;
        Ok(Vec::new())
    }
}

/// The name of the step [`ReleaseServicesStep`].
pub(super) const RELEASE_STEP_NAME: &str = "release the services of Proxmox VE";

/// Lets the held services start later in the boot.
pub(super) struct ReleaseServicesStep;

impl Step for ReleaseServicesStep {
    fn name(&self) -> &'static str {
        RELEASE_STEP_NAME
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mut todo: Vec<String> = held_proxmox_services(&system.root)
            .map(|service| format!("let {service} start at boot"))
            .collect();
        if system.root.exists(HELD_SERVICES_FILE) {
            todo.push(format!("remove {HELD_SERVICES_FILE}"));
        }
        Ok(StepFinding {
            todo,
            warnings: Vec::new(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        init::release_proxmox_services(system)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn held_services_are_released_after_those_they_need() {
        let tree = Tree::from_text(
            "/etc/init.d/pveproxy = x\n/etc/init.d/pve-cluster = x\n/etc/init.d/cman = x\n\
             /etc/rc2.d/K01pveproxy -> ../init.d/pveproxy\n/etc/rc2.d/K05pve-cluster -> ../init.d/pve-cluster\n\
             /etc/rc2.d/S03cman -> ../init.d/cman\n/etc/rc0.d/K01vz -> ../init.d/vz\n",
        );
        let fake = Fake::default();
        let system = fake.on(tree.root());
        assert_eq!(ReleaseServicesStep.check(&system).unwrap().todo.len(), 2);
        ReleaseServicesStep.apply(&system).unwrap();
        assert_eq!(
            fake.lines(),
            [
                "update-rc.d pve-cluster enable",
                "update-rc.d pveproxy enable"
            ]
        );
    }

    #[test]
    fn a_file_is_written_where_its_content_or_mode_differs() {
        let tree = Tree::from_text("/etc/hostname = proxmox\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let step = WriteFileStep::new("/etc/hostname", b"pve-a-0-1\n".into());
        assert_eq!(step.check(&system).unwrap().todo, ["write /etc/hostname"]);
        step.apply(&system).unwrap();
        assert_eq!(step.check(&system).unwrap(), StepFinding::done());
    }

    #[test]
    fn another_wording_of_our_header_does_not_make_a_file_outdated() {
        let tree = Tree::from_text("/etc/network/\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let wanted = b"# Written by cias-firstboot today.\nauto lo\n";
        let step = WriteFileStep::new(INTERFACES_FILE, wanted.into());
        for (found, is_current) in [
            ("# Written by cias-firstboot\n# long ago.\nauto lo\n", true),
            ("# Written by cias-firstboot\n#auto lo\n", false),
            ("# Written by cias-firstboot auto lo\n", false),
            ("# Written by hand.\nauto lo\n", false),
        ] {
            files::write(&system.root.path(INTERFACES_FILE), found, 0o644).unwrap();
            let todo = step.check(&system).unwrap().todo;
            assert_eq!(todo.is_empty(), is_current, "{found}");
        }
    }

    #[test]
    fn a_private_file_stays_private() {
        let tree = Tree::from_text("/etc/postfix/main.cf = x\n/etc/hosts = x\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        for (path, wanted) in [("/etc/postfix/main.cf", 0o600), ("/etc/hosts", 0o644)] {
            files::write(&system.root.path(path), "x", 0o600).unwrap();
            let step = WriteFileStep::new(path, b"y\n".into());
            step.apply(&system).unwrap();
            assert_eq!(step.check(&system).unwrap(), StepFinding::done());
            assert!(
                files::has_content(&system.root.path(path), "y\n", wanted),
                "{path}"
            );
        }
    }

    #[test]
    fn a_replaced_file_is_backed_up() {
        let tree = Tree::from_text(
            "/etc/network/interfaces = auto eth7\n/etc/udev/rules.d/\n/etc/hosts = x\n",
        );
        let root = tree.root();
        let write =
            |path: &str, text: &str| replace_with_backup(&root, path, text.as_bytes()).unwrap();
        let read = |ending: &str| root.read_text(&format!("{INTERFACES_FILE}{ending}")).ok();
        let ours = |text: &str| format!("# Written by cias-firstboot\n{text}\n");
        files::write(&root.path(INTERFACES_FILE), "auto eth7\n", 0o600).unwrap();
        write(INTERFACES_FILE, &ours("one"));
        assert_eq!((read(""), read(".last")), (Some(ours("one")), None));
        assert!(files::has_content(
            &root.path(&format!("{INTERFACES_FILE}.before")),
            "auto eth7\n",
            0o600
        ));
        files::write(&root.path(INTERFACES_FILE), ours("changed"), 0o644).unwrap();
        for _ in 0..2 {
            write(INTERFACES_FILE, &ours("two"));
        }
        assert_eq!(
            [read(""), read(".last")],
            [Some(ours("two")), Some(ours("changed"))]
        );
        assert_eq!(read(".before").as_deref(), Some("auto eth7\n"));
        write(INTERFACES_FILE, &ours("three"));
        assert_eq!(read(".last.1"), Some(ours("changed")));
        write("/etc/hosts", "y");
        write(UDEV_RULES_FILE, "z");
        assert_eq!(
            root.list_dir("/etc").len() + root.list_dir("/etc/udev/rules.d").len(),
            4,
            "one that was not there has no copy"
        );
    }

    #[test]
    fn the_name_of_the_running_system_is_set_from_the_file() {
        let tree = Tree::from_fixture("node-bonded-virtio");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        assert_eq!(
            SetHostNameStep("proxmox".into()).check(&system).unwrap(),
            StepFinding::done()
        );
        let step = SetHostNameStep("pve-a-0-1".into());
        assert_eq!(
            step.check(&system).unwrap().todo,
            ["set the host name to pve-a-0-1 (now proxmox)"]
        );
        step.apply(&system).unwrap();
        assert_eq!(fake.lines(), ["hostname -F /etc/hostname"]);
    }
}
