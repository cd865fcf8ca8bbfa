//! The stand-ins of qm, pvectl, vzdump and startall through their own programs, on a node in a
//! directory (docs/dev/facts.md 8, 16 and 19).

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::program;
use crate::support::STANDINS_PROGRAM;

struct GuestNode(tempfile::TempDir);

impl GuestNode {
    /// A node with a container and two VMs, one of which lacks its disk.
    fn new() -> Self {
        let root = Self(tempfile::tempdir().unwrap());
        for directory in [
            "etc/pve/nodes/pve1/qemu-server",
            "etc/pve/nodes/pve1/openvz",
            "var/run",
            "var/lib/vz/dump",
            "bin",
        ] {
            fs::create_dir_all(root.path(directory)).unwrap();
        }
        symlink("nodes/pve1", root.path("etc/pve/local")).unwrap();
        for (path, text) in [
            ("etc/hostname", "pve1\n"),
            (
                "etc/pve/.vmlist",
                "{\"ids\": {\"100\": {\"node\": \"pve1\"}, \"109\": {\"node\": \"pve2\"}}}",
            ),
            (
                "etc/pve/local/qemu-server/100.conf",
                "ide2: none,media=cdrom\nmemory: 512\nname: gateway\nonboot: 1\nstartup: up=0\n",
            ),
            (
                "etc/pve/local/qemu-server/101.conf",
                "onboot: 1\nvirtio0: local:101/vm-101-disk-1.raw,size=1G\n\n[old]\nlock: x\n",
            ),
            (
                "etc/pve/local/openvz/102.conf",
                "ONBOOT=\"yes\"\nHOSTNAME=\"web\"\n",
            ),
        ] {
            fs::write(root.path(path), text).unwrap();
        }
        program::write(
            &root.path("bin/sendmail"),
            "#!/bin/sh\n# A fake of a test.\necho \"$@\" >>\"$PVE_STANDINS_ROOT/mails\"\ncat >>\"$PVE_STANDINS_ROOT/mails\"\n",
        );
        root
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn run(&self, line: &str) -> Output {
        let path = format!("{}:/usr/bin:/bin", self.path("bin").display());
        let mut command = Command::new(STANDINS_PROGRAM);
        command
            .args(line.split(' '))
            .env("PVE_STANDINS_ROOT", self.0.path())
            .env("PATH", path);
        command.output().unwrap()
    }

    fn stdout_of(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{line}: {output:?}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn assert_refuses(&self, line: &str, wanted: &str) {
        let output = self.run(line);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(255) && stderr.contains(wanted),
            "{line}: {stderr}"
        );
    }

    /// VMID and state of each guest, from `qm list` and `pvectl list`.
    fn states(&self) -> Vec<String> {
        let lists = self.stdout_of("qm list") + &self.stdout_of("pvectl list");
        let lines = split_table(&lists)
            .into_iter()
            .filter(|words| words[0] != "VMID");
        lines
            .map(|words| {
                format!(
                    "{} {}",
                    words[0],
                    words
                        .iter()
                        .find(|word| ["running", "stopped"].contains(&word.as_str()))
                        .unwrap()
                )
            })
            .collect()
    }

    fn mails(&self) -> String {
        fs::read_to_string(self.path("mails")).unwrap_or_default()
    }
}

fn split_table(text: &str) -> Vec<Vec<String>> {
    text.lines()
        .map(|line| line.split_whitespace().map(str::to_owned).collect())
        .collect()
}

impl Drop for GuestNode {
    fn drop(&mut self) {
        for line in ["qm stop 100", "qm stop 101", "pvectl stop 102"] {
            self.run(line);
        }
    }
}

#[test]
fn a_boot_starts_what_can_start_and_nothing_at_all_without_quorum() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    fs::remove_file(root.path("etc/pve/local")).unwrap();
    let started = Instant::now();
    root.assert_refuses("startall", "cluster not ready - no quorum?");
    assert!(
        started.elapsed() >= Duration::from_secs(10),
        "quorum is waited for"
    );

    symlink("nodes/pve1", root.path("etc/pve/local")).unwrap();
    assert_eq!(root.states(), ["100 stopped", "101 stopped", "102 stopped"]);

    let output = root.run("startall");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "whatever became of them");
    assert!(
        stderr.contains("Starting 101 failed: volume 'local:101/vm-101-disk-1.raw' does not exist"),
        "{stderr}"
    );
    assert_eq!(root.states(), ["100 running", "101 stopped", "102 running"]);
}

#[test]
fn a_locked_guest_neither_starts_nor_is_backed_up_until_it_is_unlocked() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    let path = root.path("etc/pve/local/qemu-server/100.conf");
    let original = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("lock: backup\n{original}")).unwrap();
    root.assert_refuses("qm start 100", "VM is locked (backup)");
    root.assert_refuses("vzdump 100 --storage local", "job errors");
    let reason = String::from_utf8(root.run("vzdump 100 --storage local").stdout).unwrap();
    assert!(
        reason.contains("INFO: VM is locked (backup)\nERROR: Backup of VM 100 failed"),
        "{reason}"
    );

    assert_eq!(root.stdout_of("qm unlock 100"), "");
    assert_eq!(fs::read_to_string(&path).unwrap(), original);
    assert_eq!(root.stdout_of("qm start 100"), "");
    root.assert_refuses("qm start 100", "VM 100 already running");
    root.assert_refuses("qm start 109", "no such VM ('109')");
    assert_eq!(root.stdout_of("qm status 100"), "status: running\n");
}

#[test]
fn the_loser_of_two_starts_leaves_the_pid_file_alone() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    assert_eq!(root.stdout_of("qm start 100"), "");

    let pid_file = root.path("var/run/qemu-server/100.pid");
    root.assert_refuses(
        &format!("kvm -pidfile {}", pid_file.display()),
        "Could not acquire pid file",
    );
    assert_eq!(root.stdout_of("qm status 100"), "status: running\n");
}

#[test]
fn vzdump_prunes_only_its_own_names_and_only_if_it_may() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    root.stdout_of("vzdump 100 --storage local");
    let old = ["2020_01_01-00_00_00.vma.gz", "2019_01_01-00_00_00.kept.vma"]
        .map(|end| root.path(&format!("var/lib/vz/dump/vzdump-qemu-100-{end}")));
    for path in &old {
        fs::write(path, "").unwrap();
    }

    for (options, code, is_kept) in [
        ("", 0, true),
        ("--maxfiles 1 --remove 0", 255, true),
        ("--maxfiles 1", 0, false),
    ] {
        let output = root.run(format!("vzdump 100 --storage local {options}").trim_end());
        assert_eq!(output.status.code(), Some(code), "{options}");
        assert_eq!([old[0].exists(), old[1].exists()], [is_kept, true]);
    }
}

#[test]
fn vzdump_skips_guests_of_other_nodes_and_mails_only_with_an_address() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    let archives = || {
        let files = fs::read_dir(root.path("var/lib/vz/dump")).unwrap();
        files
            .filter(|file| file.as_ref().unwrap().path().extension().unwrap() == "vma")
            .count()
    };
    assert_eq!(
        root.stdout_of("vzdump 109 --quiet 1 --storage local --mailto me@example.com"),
        ""
    );
    assert_eq!(
        (archives(), root.mails().as_str()),
        (0, ""),
        "it is another node's"
    );

    assert_eq!(
        root.stdout_of("vzdump 100 --quiet 1 --mode snapshot --compress 0 --storage local"),
        ""
    );
    assert_eq!((archives(), root.mails().as_str()), (1, ""));

    // A guest that no node has.
    let output = root.run("vzdump 108 --quiet 1 --storage local --mailto me@example.com");
    assert_eq!((output.status.code(), output.stderr.len()), (Some(255), 0));
    let mails = root.mails();
    assert!(
        mails.contains("me@example.com\n") && mails.contains(": backup failed\n"),
        "{mails}"
    );
    assert!(mails.contains("unable to find VM '108'"), "{mails}");

    fs::create_dir_all(root.path("var/lib/vz/images/101")).unwrap();
    fs::write(root.path("var/lib/vz/images/101/vm-101-disk-1.raw"), "data").unwrap();
    root.stdout_of(
        "vzdump --all 1 --exclude 100 --quiet 1 --storage local --mailto me@example.com",
    );
    assert!(
        root.mails().contains(": backup successful\n"),
        "also where all went well"
    );

    root.assert_refuses(
        "vzdump 100 --mailnotification failure",
        "Unknown option: mailnotification",
    );
}

#[test]
fn a_container_comes_back_from_its_archive_but_never_into_an_existing_directory() {
    cias_host::needs_root!();
    let root = GuestNode::new();
    let config = root.path("etc/pve/local/openvz/102.conf");
    let private = root.path("var/lib/vz/private/102");
    fs::write(
        &config,
        "HOSTNAME=\"web\"\nVE_PRIVATE=\"/var/lib/vz/private/$VEID\"\n",
    )
    .unwrap();
    fs::create_dir_all(&private).unwrap();
    fs::write(private.join("state"), "data").unwrap();
    root.stdout_of("vzdump 102 --compress gzip --storage local");
    let names = fs::read_dir(root.path("var/lib/vz/dump"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let name = names
        .map(|name| name.into_string().unwrap())
        .find(|name| name.contains(".tar."))
        .unwrap();
    let restore = format!("vzrestore /var/lib/vz/dump/{name} 102");

    root.assert_refuses(&restore, "CT 102 already exists");
    fs::remove_file(&config).unwrap();
    root.assert_refuses(
        &restore,
        "directory '/var/lib/vz/private/102' already exists",
    );
    fs::remove_dir_all(&private).unwrap();
    root.stdout_of(&restore);
    assert_eq!(fs::read_to_string(private.join("state")).unwrap(), "data");
    assert!(
        fs::read_to_string(&config)
            .unwrap()
            .ends_with("VE_PRIVATE=\"/var/lib/vz/private/102\"\n")
    );
    assert!(!private.join("etc/vzdump").exists());
}
