//! The stand-in of pvecm on two nodes (docs/dev/facts.md 16).

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};

use crate::lab::Lab;
use crate::support::{STANDINS_PROGRAM, errno, needs_fuse, wait_until};

/// Two standalone nodes as they are after the installation.
fn two_nodes() -> Lab {
    let lab = Lab::new(&[("pve1", "10.0.0.1"), ("pve2", "10.0.0.2")]);
    for name in ["pve1", "pve2"] {
        lab.must_run(name, "service pve-cluster start");
    }
    lab
}

impl Lab {
    fn pvecm_command(&self, node: &str, args: &[&str]) -> Command {
        let mut command = self.program(node, STANDINS_PROGRAM);
        command.arg("pvecm").args(args);
        command
    }

    /// Runs pvecm. If it hangs, it is ended with exit code 124.
    fn run_pvecm(&self, node: &str, args: &[&str]) -> Output {
        self.program(node, "timeout")
            .args(["120", STANDINS_PROGRAM, "pvecm"])
            .args(args)
            .output()
            .unwrap()
    }

    /// Runs pvecm, and returns its exit code, stdout and stderr.
    fn pvecm_result(&self, node: &str, args: &[&str]) -> (Option<i32>, String, String) {
        let Output {
            status,
            stdout,
            stderr,
        } = self.run_pvecm(node, args);
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (status.code(), text(stdout), text(stderr))
    }
}

fn failed(code: i32, text: &str) -> (Option<i32>, String, String) {
    (Some(code), String::new(), format!("{text}\n"))
}

#[test]
fn from_two_standalone_nodes_to_a_cluster_and_back() {
    needs_fuse!();
    let lab = two_nodes();
    create_cluster_on_first_node(&lab);
    add_second_node(&lab);
    stop_and_delete_second_node(&lab);
}

fn create_cluster_on_first_node(lab: &Lab) {
    fs::write(lab.path("pve1", "root/.ssh/other"), "x").unwrap();
    let created = lab.run_pvecm("pve1", &["create", "DLLL-CIAS"]);
    assert!(created.status.success(), "{created:?}");
    wait_until("the first node", || {
        lab.members("pve1")["cluster"]["quorate"] == 1
    });
    assert_eq!(lab.members("pve1")["cluster"]["name"], "DLLL-CIAS");
    assert_eq!(
        fs::metadata(lab.path("pve1", "var/lib/pve-cluster/corosync.authkey"))
            .unwrap()
            .len(),
        128
    );
    let exists = failed(2, "cluster config '/etc/pve/cluster.conf' already exists");
    assert_eq!(lab.pvecm_result("pve1", &["create", "OTHER"]), exists);
}

fn add_second_node(lab: &Lab) {
    let mut open_file = fs::File::open(lab.path("pve2", "etc/pve/.members")).unwrap();
    let (code, output, errors) = lab.pvecm_result("pve2", &["add", "pve1"]);
    assert_eq!(
        errno(open_file.read(&mut [0])),
        Some(nix::libc::ENOTCONN),
        "the old mount is gone"
    );
    assert_eq!(code, Some(0), "{output}{errors}");
    let expected_lines = [
        "copy corosync auth key",
        "stopping pve-cluster service",
        "backup old database",
        "waiting for quorum...",
        "OK",
        "generating node certificates",
        "merge known_hosts file",
        "restart services",
        "successfully added node 'pve2' to cluster.",
    ];
    let mut rest = output.as_str();
    for line in expected_lines {
        let at = rest
            .find(line)
            .unwrap_or_else(|| panic!("found no {line:?} in its place: {output}"));
        rest = &rest[at + line.len()..];
    }
    assert_eq!(rest, "\n");

    for node in ["pve1", "pve2"] {
        wait_until("both", || {
            let list = &lab.members(node)["nodelist"];
            list["pve1"]["online"] == 1 && list["pve2"]["online"] == 1
        });
        assert!(
            lab.read(node, "etc/cluster/cluster.conf")
                .contains("config_version=\"2\""),
            "{node}"
        );
    }
    let keys = lab.read("pve2", "etc/pve/priv/authorized_keys");
    assert_eq!(keys.lines().count(), 2, "each node's key once: {keys}");
    let hosts = lab.read("pve1", "etc/pve/priv/known_hosts");
    assert_eq!(
        hosts.lines().filter(|line| line.starts_with("|1|")).count(),
        4,
        "{hosts}"
    );
    assert!(lab.path("pve1", "etc/pve/nodes/pve2/pve-ssl.pem").exists());
    assert_eq!(
        fs::read_dir(lab.path("pve2", "var/lib/pve-cluster/backup"))
            .unwrap()
            .count(),
        1
    );

    assert_eq!(
        lab.pvecm_result("pve2", &["add", "pve1"]),
        failed(17, "authentication key already exists")
    );
}

/// The second node stops: the first loses quorum, and `expected 1` restores it without any output.
fn stop_and_delete_second_node(lab: &Lab) {
    lab.must_run("pve2", "service cman stop");
    let local = lab.path("pve1", "etc/pve/local");
    let writable = || local.symlink_metadata().unwrap().permissions().mode() & 0o200 != 0;
    // The fake corosync does not notice by itself.
    lab.set_members("pve1", &["pve1"]);
    wait_until("the loss of quorum", || !writable());
    assert_eq!(
        lab.pvecm_result("pve1", &["delnode", "pve2"]),
        failed(2, "cluster not ready - no quorum?")
    );
    assert_eq!(
        lab.pvecm_result("pve1", &["updatecerts"]),
        failed(2, "no quorum - unable to update files")
    );
    assert_eq!(
        lab.pvecm_result("pve1", &["updatecerts", "-silent"]),
        (Some(0), String::new(), String::new())
    );
    let refused = "cman_tool: can't set expected votes: Invalid argument\n".to_owned();
    assert_eq!(
        lab.pvecm_result("pve1", &["expected", "2"]),
        (Some(1), String::new(), refused)
    );
    assert_eq!(
        lab.pvecm_result("pve1", &["expected", "1"]),
        (Some(0), String::new(), String::new())
    );
    wait_until("quorum", writable);

    let unknown = "node nobody does not exist in /etc/pve/cluster.conf\n".to_owned();
    assert_eq!(
        lab.pvecm_result("pve1", &["delnode", "nobody"]),
        (Some(1), String::new(), unknown)
    );
    assert_eq!(
        lab.pvecm_result("pve1", &["delnode", "pve2"]),
        (Some(0), String::new(), String::new())
    );
    assert!(
        lab.read("pve1", "etc/pve/cluster.conf")
            .contains("config_version=\"3\"")
    );
    assert!(
        lab.read("pve1", "etc/pve/cluster.conf.old")
            .contains("config_version=\"2\"")
    );
    assert!(
        lab.path("pve1", "etc/pve/nodes/pve2").exists(),
        "delnode leaves the directory"
    );
    // Permanent: a restart keeps quorum.
    lab.must_run("pve1", "service cman restart");
    wait_until("quorum after a restart", writable);
}

#[test]
fn add_waits_forever_for_quorum() {
    needs_fuse!();
    let lab = two_nodes();
    assert!(
        lab.run_pvecm("pve1", &["create", "DLLL-CIAS"])
            .status
            .success()
    );
    wait_until("the first node", || {
        lab.members("pve1")["cluster"]["quorate"] == 1
    });

    // As when multicast is cut off: the second node sees nobody but itself.
    lab.set_members("pve2", &["pve2"]);
    lab.write(
        "pve2",
        "etc/default/redhat-cluster-pve",
        "CMAN_QUORUM_TIMEOUT=1\n",
    );
    let output = fs::File::create(lab.path("pve2", "output")).unwrap();
    let mut add = lab
        .pvecm_command("pve2", &["add", "pve1"])
        .stdout(output)
        .spawn()
        .unwrap();
    let printed = || fs::read_to_string(lab.path("pve2", "output")).unwrap();
    wait_until("the wait", || printed().ends_with("waiting for quorum..."));
    assert!(
        printed().contains("Waiting for quorum... ") && printed().contains("[FAILED]"),
        "{}",
        printed()
    );
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(
        add.try_wait().unwrap().is_none(),
        "pvecm exited instead of waiting"
    );
    add.kill().unwrap();
    add.wait().unwrap();
    assert!(
        lab.run_pvecm("pve2", &["status"]).status.success(),
        "cman stays up without quorum"
    );
    assert!(
        lab.read("pve1", "etc/pve/cluster.conf").contains("pve2"),
        "a half-joined node stays in the file"
    );
}

#[test]
fn updatecerts_completes_an_interrupted_add_except_for_the_link() {
    needs_fuse!();
    let lab = two_nodes();
    assert!(
        lab.run_pvecm("pve1", &["create", "DLLL-CIAS"])
            .status
            .success()
    );
    wait_until("the first node", || {
        lab.members("pve1")["cluster"]["quorate"] == 1
    });
    // The second node is interrupted while it creates its certificate.
    lab.install_script("pve2", "bin/openssl", "echo $$ >$0.pid; exec sleep 300");
    let mut add = lab
        .pvecm_command("pve2", &["add", "pve1"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let openssl = || lab.read("pve2", "bin/openssl.pid");
    wait_until("the certificate", || openssl().ends_with('\n'));
    add.kill().unwrap();
    add.wait().unwrap();
    let pid = nix::unistd::Pid::from_raw(openssl().trim().parse().unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    fs::remove_file(lab.path("pve2", "bin/openssl")).unwrap();

    assert_eq!(
        lab.members("pve2")["cluster"]["quorate"],
        1,
        "it is a member"
    );
    let pem = lab.path("pve2", "etc/pve/nodes/pve2/pve-ssl.pem");
    let hosts = || lab.read("pve2", "etc/pve/priv/known_hosts").lines().count();
    let link = lab.path("pve2", "etc/ssh/ssh_known_hosts");
    assert_eq!(
        (pem.exists(), hosts(), link.is_symlink()),
        (false, 2, false)
    );
    assert!(lab.run_pvecm("pve2", &["updatecerts"]).status.success());
    assert_eq!((pem.exists(), hosts(), link.is_symlink()), (true, 4, false));
}

#[test]
fn a_first_start_that_is_cut_short_leaves_cron_without_the_schedule() {
    needs_fuse!();
    let lab = Lab::new(&[("pve1", "10.0.0.1")]);
    let link = lab.path("pve1", "etc/cron.d/vzdump");
    lab.install_script("pve1", "bin/openssl", "exit 1");
    lab.must_run("pve1", "service pve-cluster start");
    fs::remove_file(lab.path("pve1", "bin/openssl")).unwrap();
    lab.must_run("pve1", "service pve-cluster start");
    assert!(
        !link.is_symlink(),
        "a start repairs nothing while pmxcfs runs"
    );

    lab.must_run("pve1", "pvecm updatecerts");
    assert!(link.is_symlink());
}

#[test]
fn pvecm_refuses_before_it_changes_anything() {
    needs_fuse!();
    let lab = two_nodes();
    for (args, text) in [
        (
            &["add", "-force", "10.0.0.1"][..],
            "400 unable to parse boolean option",
        ),
        (
            &["expected", "1"],
            "cman_tool: Cannot open connection to cman, is it running ?",
        ),
    ] {
        let (code, output, errors) = lab.pvecm_result("pve2", args);
        assert!(code != Some(0) && output.is_empty(), "{args:?}");
        assert_eq!(errors, format!("{text}\n"), "{args:?}");
    }
    for args in [
        &["create", "no_name"][..],
        &["create"],
        &["add"],
        &["expected", "x"],
        &["delnode", "a", "b"],
    ] {
        let (code, _, errors) = lab.pvecm_result("pve2", args);
        assert!(
            code != Some(0) && errors.starts_with("400 "),
            "{args:?}: {errors}"
        );
    }

    fs::create_dir_all(lab.path("pve2", "etc/pve/nodes/pve2/qemu-server")).unwrap();
    fs::write(
        lab.path("pve2", "etc/pve/qemu-server/100.conf"),
        "memory: 1\n",
    )
    .unwrap();
    let guests = failed(
        255,
        "this host already contains virtual machines - please remove the first",
    );
    assert_eq!(lab.pvecm_result("pve2", &["add", "pve1"]), guests);

    fs::remove_file(lab.path("pve2", "etc/pve/qemu-server/100.conf")).unwrap();
    lab.write("pve1", "down", "");
    assert_eq!(
        lab.pvecm_result("pve2", &["add", "pve1"]),
        failed(2, "unable to copy ssh ID")
    );
    assert!(
        !lab.path("pve2", "var/lib/pve-cluster/corosync.authkey")
            .exists()
    );

    // cman's init script succeeds without cluster.conf.
    lab.must_run("pve2", "service cman start");
    // `create` exits with 0 although cman does not start.
    lab.install_script("pve1", "bin/cman_tool", "exit 1");
    assert_eq!(
        lab.run_pvecm("pve1", &["create", "DLLL-CIAS"])
            .status
            .code(),
        Some(0)
    );
    assert!(lab.members("pve1").get("cluster").is_none());

    lab.must_run("pve2", "service pve-cluster stop");
    assert_eq!(
        lab.pvecm_result("pve2", &["add", "pve1"]),
        failed(2, "pve configuration filesystem not mounted")
    );
}
