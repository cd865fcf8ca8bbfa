//! The stand-in of pmxcfs through real system calls, on one node (docs/dev/facts.md 15).

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::{Duration, Instant, SystemTime};

use nix::libc::{EACCES, EEXIST, EFBIG, EINVAL, ENOSYS, ENOTEMPTY, EPERM};

use crate::support::{PmxcfsNode, cluster_conf, errno, needs_fuse, set_times, wait_until};

/// A standalone node with the directories of two nodes, as `pvecm updatecerts` makes them.
fn standalone() -> PmxcfsNode {
    let mut node = PmxcfsNode::new(1, None);
    node.start(&["--lock-seconds", "1"]);
    create_directories(&node);
    node
}

fn create_directories(node: &PmxcfsNode) {
    for name in ["dead", "pve1"] {
        for directory in ["qemu-server", "openvz", "priv"] {
            fs::create_dir_all(node.pve_path(&format!("nodes/{name}/{directory}"))).unwrap();
        }
    }
    fs::create_dir_all(node.pve_path("priv/lock")).unwrap();
}

fn owner(node: &PmxcfsNode) -> serde_json::Value {
    node.json(".vmlist")["ids"]["100"]["node"].clone()
}

#[test]
fn a_vmid_has_one_owner() {
    needs_fuse!();
    let node = standalone();
    let dead = node.pve_path("nodes/dead/qemu-server/100.conf");
    let mine = node.pve_path("nodes/pve1/qemu-server/100.conf");
    fs::write(&dead, "memory: 512\n").unwrap();
    assert_eq!(errno(fs::write(&mine, "x")), Some(EEXIST));
    assert_eq!(
        errno(fs::write(node.pve_path("nodes/pve1/openvz/100.conf"), "x")),
        Some(EEXIST)
    );
    let temporary = node.pve_path("nodes/pve1/qemu-server/100.conf.tmp.77");
    fs::write(&temporary, "x").unwrap();
    assert_eq!(errno(fs::rename(&temporary, &mine)), Some(EEXIST));
    assert!(temporary.exists(), "the temporary file stays");

    assert_eq!(
        errno(fs::rename(
            node.pve_path("nodes/dead"),
            node.pve_path("nodes/x")
        )),
        Some(ENOTEMPTY)
    );
    assert_eq!(owner(&node), "dead");

    fs::rename(&dead, &mine).unwrap();
    assert_eq!(owner(&node), "pve1");
    assert_eq!(node.read("qemu-server/100.conf"), "memory: 512\n");
    fs::rename(&mine, node.pve_path("local/qemu-server/100.conf.dead")).unwrap();
    assert!(node.json(".vmlist").get("ids").is_none());

    fs::write(&dead, "again").unwrap();
    fs::remove_dir_all(node.pve_path("nodes/dead")).unwrap();
    fs::write(&mine, "free now").unwrap();
    assert_eq!(node.json(".vmlist")["ids"]["100"]["type"], "qemu");
}

#[test]
fn deviations_from_posix_match_the_real_pmxcfs() {
    needs_fuse!();
    let node = standalone();
    let file = node.pve_path("storage.cfg");
    fs::write(&file, "dir: local\n").unwrap();
    assert_eq!(
        errno(fs::set_permissions(
            &file,
            fs::Permissions::from_mode(0o600)
        )),
        Some(ENOSYS)
    );
    assert_eq!(
        errno(std::os::unix::fs::chown(&file, Some(0), Some(0))),
        Some(ENOSYS)
    );
    assert_eq!(
        errno(fs::hard_link(&file, node.pve_path("link"))),
        Some(EPERM)
    );
    assert_eq!(errno(symlink("x", node.pve_path("link"))), Some(ENOSYS));
    let fifo = nix::unistd::mkfifo(&node.pve_path("pipe"), nix::sys::stat::Mode::S_IRUSR);
    assert_eq!(fifo, Err(nix::errno::Errno::ENOSYS));
    fs::File::open(&file).unwrap().sync_all().unwrap();

    let big = vec![b'x'; 128 * 1024];
    fs::write(node.pve_path("big"), &big).unwrap();
    assert_eq!(fs::read(node.pve_path("big")).unwrap(), big);
    assert_eq!(
        errno(fs::write(
            node.pve_path("bigger"),
            [big.as_slice(), b"x"].concat()
        )),
        Some(EFBIG)
    );

    // The safe way to write, as PVE does it.
    fs::write(node.pve_path("storage.cfg.tmp.1"), "dir: other\n").unwrap();
    fs::rename(node.pve_path("storage.cfg.tmp.1"), &file).unwrap();
    assert_eq!(node.read("storage.cfg"), "dir: other\n");

    let mut names: Vec<_> = fs::read_dir(node.pve_path(""))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let synthetic = [
        ".clusterlog",
        ".debug",
        ".members",
        ".rrd",
        ".version",
        ".vmlist",
    ];
    let mut wanted = [
        &synthetic[..],
        &[
            "big",
            "bigger",
            "local",
            "nodes",
            "openvz",
            "priv",
            "qemu-server",
        ],
    ]
    .concat();
    wanted.push("storage.cfg");
    assert_eq!(names, wanted);

    for name in synthetic {
        assert_eq!(
            errno(fs::write(node.pve_path(name), "x")),
            Some(EACCES),
            "{name}"
        );
    }
    assert_eq!(errno(fs::remove_file(node.pve_path("local"))), Some(EACCES));
    assert_eq!(
        errno(fs::read_link(node.pve_path("storage.cfg"))),
        Some(EINVAL)
    );
}

#[test]
fn a_standalone_node_knows_no_cluster() {
    needs_fuse!();
    let node = standalone();
    let members = node.json(".members");
    assert_eq!(members["nodename"], "pve1");
    assert!(
        members["version"].is_u64() && members.as_object().unwrap().len() == 2,
        "{members}"
    );
    assert_eq!(
        fs::read_link(node.pve_path("local")).unwrap().to_str(),
        Some("nodes/pve1")
    );
    assert_eq!(
        fs::read_link(node.pve_path("openvz")).unwrap().to_str(),
        Some("nodes/pve1/openvz")
    );
    assert!(
        node.json(".version")["vmlist"].is_u64() && node.json(".clusterlog")["data"].is_array()
    );
}

#[test]
fn an_expired_lock_can_be_taken_over() {
    needs_fuse!();
    let node = standalone();
    let lock = node.pve_path("priv/lock/file-storage_cfg");
    let unlock = || set_times(&lock, SystemTime::UNIX_EPOCH);
    // The lock begins to age before `create_dir` returns.
    let start = Instant::now();
    fs::create_dir(&lock).unwrap();
    assert_eq!(errno(fs::create_dir(&lock)), Some(EEXIST));

    let is_refused = errno(unlock()) == Some(EACCES);
    assert!(
        (is_refused && lock.exists()) || start.elapsed() > Duration::from_secs(1),
        "a young lock stays"
    );
    wait_until("the lock to expire", || {
        unlock().is_ok() && fs::create_dir(&lock).is_ok()
    });
    assert!(start.elapsed() > Duration::from_secs(1));
}

#[test]
fn without_quorum_all_writes_fail_and_reads_work() {
    needs_fuse!();
    let mut node = PmxcfsNode::new(1, Some(&cluster_conf(1)));
    node.start(&[]);
    assert!(
        node.json(".members").get("cluster").is_none(),
        "cman does not run yet"
    );
    assert_eq!(errno(fs::create_dir(node.pve_path("nodes"))), Some(EACCES));

    node.set_view(&[&node], true);
    wait_until("quorum", || node.mode("local") == 0o750);
    create_directories(&node);
    fs::write(node.pve_path("user.cfg"), "user").unwrap();
    fs::write(node.pve_path("priv/shadow.cfg"), "secret").unwrap();
    let modes = |node: &PmxcfsNode| {
        ["user.cfg", "priv/shadow.cfg", "nodes", "priv", "local"].map(|path| node.mode(path))
    };
    assert_eq!(modes(&node), [0o640, 0o600, 0o750, 0o700, 0o750]);

    node.set_view(&[&node], false);
    wait_until("the loss of quorum", || node.mode("local") == 0o550);
    assert_eq!(modes(&node), [0o440, 0o400, 0o550, 0o500, 0o550]);

    let user = node.pve_path("user.cfg");
    for (what, result) in [
        ("create", fs::write(node.pve_path("new"), "x")),
        ("write", fs::write(&user, "x")),
        ("unlink", fs::remove_file(&user)),
        ("rename", fs::rename(&user, node.pve_path("other"))),
        ("mkdir", fs::create_dir(node.pve_path("folder"))),
        ("rmdir", fs::remove_dir(node.pve_path("priv/lock"))),
        ("utime", set_times(&user, SystemTime::now())),
    ] {
        assert_eq!(errno(result), Some(EACCES), "{what}");
    }
    assert_eq!(node.read("user.cfg"), "user");
    let members = node.json(".members");
    assert_eq!(
        (&members["cluster"]["quorate"], &members["cluster"]["nodes"]),
        (&0.into(), &1.into())
    );
}

#[test]
fn the_state_freezes_when_cman_ends_until_it_is_back() {
    needs_fuse!();
    let mut node = PmxcfsNode::new(1, Some(&cluster_conf(1)));
    node.start(&[]);
    node.set_view(&[&node], true);
    wait_until("quorum", || {
        fs::create_dir_all(node.pve_path("full/inner")).is_ok()
    });
    let members = node.read(".members");
    assert_eq!(
        errno(fs::remove_dir(node.pve_path("full"))),
        Some(nix::libc::ENOTEMPTY)
    );

    fs::remove_file(node.path("view")).unwrap();
    wait_until("EBUSY", || {
        errno(fs::remove_dir(node.pve_path("full"))) == Some(nix::libc::EBUSY)
    });
    assert_eq!(
        errno(fs::write(node.pve_path("x"), "x")),
        Some(nix::libc::EBUSY)
    );
    assert_eq!(
        (node.read(".members"), node.mode("local")),
        (members, 0o750)
    );

    node.set_view(&[&node], true);
    wait_until("a write", || fs::write(node.pve_path("x"), "x").is_ok());
}

#[test]
fn the_database_outlives_the_daemon_and_its_death() {
    needs_fuse!();
    let mut node = standalone();
    fs::write(
        node.pve_path("nodes/pve1/qemu-server/100.conf"),
        "memory: 1\n",
    )
    .unwrap();
    node.stop();
    assert_eq!(
        fs::read_dir(node.pve_path("")).unwrap().count(),
        0,
        "not mounted: an empty folder"
    );
    node.start(&[]);
    assert_eq!(owner(&node), "pve1");
    fs::write(
        node.pve_path("nodes/pve1/qemu-server/101.conf"),
        "memory: 2\n",
    )
    .unwrap();
    node.kill();
    node.start(&[]);
    assert_eq!(node.read("qemu-server/101.conf"), "memory: 2\n");
}

#[test]
fn local_mode_works_and_startup_errors_are_fatal() {
    needs_fuse!();
    let mut node = PmxcfsNode::new(1, Some(&cluster_conf(2)));
    node.start(&["-l"]);
    assert_eq!(node.mode("local"), 0o750, "-l forces quorum");
    assert!(
        !node.pve_path("cluster.conf").exists(),
        "-l imports nothing"
    );

    let second = node.command(&[]).output().unwrap();
    assert_eq!(second.status.code(), Some(255));
    assert!(
        String::from_utf8_lossy(&second.stderr).contains("unable to aquire pmxcfs lock"),
        "{second:?}"
    );

    node.stop();
    fs::remove_file(node.path("lib/config.db")).unwrap();
    node.start(&[]);
    assert_eq!(
        node.read("cluster.conf"),
        cluster_conf(2),
        "a missing database begins with cluster.conf"
    );

    node.stop();
    let mut without_address = std::process::Command::new(crate::support::STANDINS_PROGRAM);
    without_address
        .args(["pmxcfs", "-f", "--name", "localhost", "--folder"])
        .arg(node.path("lib"));
    let without_address = without_address.output().unwrap();
    assert_eq!(without_address.status.code(), Some(255));
    assert!(
        String::from_utf8_lossy(&without_address.stderr).contains("Unable to get local IP address"),
        "{without_address:?}"
    );
}

#[test]
fn create_pmxcfs_db_imports_the_installers_files() {
    let directory = tempfile::tempdir().unwrap();
    let files = directory.path().join("files");
    let database = directory.path().join("lib/config.db");
    fs::create_dir_all(files.join("folder")).unwrap();
    fs::write(files.join("datacenter.cfg"), "keyboard: de\n").unwrap();
    fs::write(
        files.join("user.cfg"),
        "user:root@pam:1:0:::a@example.org::\n",
    )
    .unwrap();

    let run = |args: &[&std::path::Path]| {
        let output = std::process::Command::new(crate::support::STANDINS_PROGRAM)
            .arg("create_pmxcfs_db")
            .args(args)
            .output();
        let output = output.unwrap();
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    assert_eq!(run(&[&files, &database]), (Some(0), String::new()));
    assert_eq!(
        fs::metadata(&database).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let (code, stderr) = run(&[&files, &database]);
    assert_eq!(code, Some(255));
    assert!(
        stderr.contains("memdb_create 'datacenter.cfg' failed"),
        "{stderr}"
    );
    assert_eq!(run(&[&files]).0, Some(255));

    needs_fuse!();
    let mut node = PmxcfsNode::new(1, None);
    fs::copy(&database, node.path("lib/config.db")).unwrap();
    node.start(&[]);
    assert_eq!(node.read("datacenter.cfg"), "keyboard: de\n");
    assert!(!node.pve_path("folder").exists());
}

#[test]
fn a_lookup_of_a_synthetic_file_that_another_thread_reads_is_fatal() {
    needs_fuse!();
    let mut node = standalone();
    let mount_point = node.pve_path("");
    let look_up_in_thread = |name: &str| {
        let path = mount_point.join(name);
        std::thread::spawn(move || fs::metadata(path))
            .join()
            .unwrap()
    };
    node.json(".members");
    look_up_in_thread(".members").unwrap();

    let _open = fs::File::open(node.pve_path(".members")).unwrap();
    // A child inherits the descriptor, and closes it when it starts its program.
    std::process::Command::new("true").status().unwrap();
    look_up_in_thread(".vmlist").unwrap();
    look_up_in_thread(".members").unwrap_err();
    // While the daemon is dying, a request fails with ECONNABORTED instead.
    node.wait_for_exit();
    assert_eq!(errno(look_up_in_thread("nodes")), Some(nix::libc::ENOTCONN));
    assert!(
        fs::read_to_string(node.path("log"))
            .unwrap()
            .contains("double free")
    );
}
