//! The package's `preinst`, run by the real dpkg on a temporary root.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Output};

use cias_builder::formats::deb::DebPackage;
use cias_builder::payload::node_package::{self, InitFlavour};
use tempfile::TempDir;

use crate::maintainer_scripts::{INITTAB, redirect_paths, root};
use crate::program;

const TODAY: &str = env!("CARGO_PKG_VERSION");

/// A node that has some version of the package. Its program is a text that names that version.
struct InstalledNode {
    root: TempDir,
    flavour: InitFlavour,
    version: &'static str,
}

impl InstalledNode {
    fn new(flavour: InitFlavour, version: &'static str) -> Self {
        let root = root(None);
        fs::create_dir_all(root.path().join("run/cias")).unwrap();
        fs::write(root.path().join("etc/inittab"), INITTAB).unwrap();
        program::write(&root.path().join("bin/update-rc.d"), "#!/bin/sh\n");

        let node = Self {
            root,
            flavour,
            version,
        };
        assert!(node.install_cias(version).status.success());
        node
    }

    /// A node of 0.5.0 with this package of `MooseFS`.
    fn with_moosefs(name: &str, version: &str) -> Self {
        let node = Self::new(InitFlavour::Systemd, "0.5.0");
        let control = [
            ("Package", name),
            ("Version", version),
            ("Architecture", "all"),
        ];
        assert!(node.install(&DebPackage::new(0, &control)).status.success());
        node
    }

    fn dpkg(&self, args: &[&str]) -> Output {
        let root = self.root.path().display();
        Command::new("dpkg")
            .args([format!("--root={root}"), format!("--log={root}/dpkg.log")])
            .arg("--force-script-chrootless,not-root,depends,bad-path")
            .args(args)
            .env("PATH", format!("{root}/bin:/usr/bin:/bin"))
            .output()
            .unwrap()
    }

    fn install(&self, package: &DebPackage) -> Output {
        let file = self.root.path().join("package.deb");
        fs::write(&file, package.to_bytes().unwrap()).unwrap();
        self.dpkg(&["--install", file.to_str().unwrap()])
    }

    fn install_cias(&self, version: &str) -> Output {
        let mut package =
            node_package::assemble_with(self.flavour, version.into(), version, 0).unwrap();
        for (_, text) in &mut package.scripts {
            let own_scripts = format!("{}/usr/share/", self.root.path().display());
            *text = redirect_paths(self.root.path(), text).replace("/usr/share/", &own_scripts);
        }
        self.install(&package)
    }

    /// Adds a process whose link `exe` has this text.
    fn add_process(&self, program: &str, parent: u32) {
        let process = self.root.path().join("proc/4000000");
        fs::create_dir(&process).unwrap();
        symlink(program, process.join("exe")).unwrap();
        let name = program.trim_end_matches(" (deleted)").rsplit('/').next();
        let stat = format!("4000000 ({}) S {parent} 1 1\n", name.unwrap());
        fs::write(process.join("stat"), stat).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root.path().join(path)).unwrap()
    }

    /// The program, dpkg's record of it, and the daemons that sysvinit runs.
    fn state(&self) -> (String, Vec<u8>, Vec<String>) {
        let mut inittab: Vec<String> = self
            .read("etc/inittab")
            .lines()
            .map(str::to_owned)
            .collect();
        inittab.sort();
        let record = self.dpkg(&["--status", "cias-firstboot"]).stdout;
        (self.read("usr/sbin/cias-firstboot"), record, inittab)
    }

    #[track_caller]
    fn assert_refuses(&self, reason: &str) {
        let before = self.state();
        let output = self.install_cias(TODAY);

        let said = String::from_utf8_lossy(&output.stderr);
        let wanted = format!("this node {reason}: upgrade to 0.5.0 first");
        assert!(!output.status.success() && said.contains(&wanted), "{said}");
        assert_eq!(self.state(), before);
        assert_eq!(before.0, self.version);
    }

    #[track_caller]
    fn assert_upgrades(&self) {
        let output = self.install_cias(TODAY);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(self.read("usr/sbin/cias-firstboot"), TODAY);
    }

    fn record_mount(&self, version: &str) {
        let file = self.root.path().join("run/cias/mount-version");
        fs::write(file, version).unwrap();
    }
}

/// The process ids of the inits that are the parents of daemons.
const HOST: u32 = 1;
const CONTAINER: u32 = 17;

#[test]
fn only_a_site_file_of_0_5_0_is_marked_to_keep_its_defaults() {
    for (version, has_site, is_marked) in [
        ("0.5.0", true, true),
        ("0.5.0", false, false),
        (TODAY, true, false),
    ] {
        let node = InstalledNode::new(InitFlavour::Systemd, version);
        let site_file = node.root.path().join("etc/cias/site.toml");
        if has_site {
            fs::create_dir_all(node.root.path().join("etc/cias")).unwrap();
            fs::write(&site_file, "").unwrap();
        }
        node.assert_upgrades();
        let marker = cias_site::former_defaults::upgrade_marker(&site_file);
        assert_eq!(marker.exists(), is_marked, "{version}");
    }
}

#[test]
fn a_release_before_0_5_0_stays_as_it_is_on_both_platforms() {
    for flavour in [InitFlavour::SysVinit, InitFlavour::Systemd] {
        InstalledNode::new(flavour, "0.4.0").assert_refuses("has release 0.4.0");
        for version in ["0.5.0", "0.5.1", TODAY, "0.10.0"] {
            InstalledNode::new(flavour, version).assert_upgrades();
        }
    }
}

#[test]
fn only_an_old_moosefs_that_we_have_shipped_stops_the_upgrade() {
    let old = InstalledNode::with_moosefs("cias-moosefs", "4.57.5-1+cias3");
    old.assert_refuses("has cias-moosefs 4.57.5-1+cias3");
    assert!(old.dpkg(&["--remove", "cias-moosefs"]).status.success());
    old.assert_upgrades();

    for version in ["4.57.5-1+cias4", "4.57.5-1+cias10"] {
        InstalledNode::with_moosefs("cias-moosefs", version).assert_upgrades();
    }
    for (name, version) in [
        ("mfs-master", "1.6.27-1"),
        ("moosefs-master", "3.0.117-1"),
        ("moosefs-master", "4.57.5-1"),
    ] {
        let node = InstalledNode::with_moosefs(name, version);
        node.add_process("/usr/sbin/mfsmaster (deleted)", HOST);
        node.assert_upgrades();
    }
}

#[test]
fn a_daemon_that_still_runs_the_replaced_moosefs_stops_the_upgrade() {
    for (program, parent, is_refused) in [
        ("/usr/sbin/mfsmaster (deleted)", HOST, true),
        ("/usr/sbin/mfsmetalogger (deleted)", HOST, true),
        (" (deleted)/usr/sbin/mfschunkserver", HOST, true),
        ("/usr/sbin/mfschunkserver", HOST, false),
        ("/usr/sbin/mfschunkserver (deleted)", CONTAINER, false),
        ("/usr/sbin/sshd (deleted)", HOST, false),
    ] {
        let node = InstalledNode::with_moosefs("cias-moosefs", "4.57.5-1+cias4");
        node.add_process(program, parent);
        if is_refused {
            node.assert_refuses("still runs a daemon of an older MooseFS");
        } else {
            node.assert_upgrades();
        }
    }
}

#[test]
fn a_mount_stops_the_upgrade_until_it_is_at_least_that_of_0_5_0() {
    let node = InstalledNode::with_moosefs("cias-moosefs", "4.57.5-1+cias5");
    node.add_process("/usr/bin/mfsmount (deleted)", HOST);
    // Up to 0.3.0 a node did not record the version of its mount.
    node.assert_refuses("still has the mount of an older MooseFS");
    node.record_mount("4.57.5-1+cias3");
    node.assert_refuses("still has the mount of an older MooseFS");
    node.record_mount("4.57.5-1+cias4");
    node.assert_upgrades();
}

/// `cias upgrade` must be able to roll back in the middle of an upgrade of `MooseFS`.
#[test]
fn a_node_that_has_passed_the_check_is_not_checked_again() {
    let node = InstalledNode::with_moosefs("cias-moosefs", "4.57.5-1+cias4");
    node.assert_upgrades();
    node.add_process("/usr/sbin/mfsmaster (deleted)", HOST);
    node.assert_upgrades();
}
