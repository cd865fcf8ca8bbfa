//! A stand-in for pmxcfs, the cluster file system: its options, its start and its fatal errors
//! (docs/facts.md 15). The long options are the stand-in's own, for tests.

use std::fs::File;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fuser::{MountOption, SessionACL};

use crate::args::Args;
use crate::daemon;
use crate::db::{Op, Stamp, Tree, store};
use crate::fs::Fs;
use crate::group::view::{Cman, FakeFile};
use crate::group::{Config, Group, LIFETIME};
use crate::wire::{self, Secret};

const FOLDER: &str = "/var/lib/pve-cluster";
/// How long a second instance waits for the first.
const LOCK_PATIENCE: Duration = Duration::from_secs(10);

struct Options {
    /// `-l`: run as a standalone node even if there is a cluster.conf.
    local: bool,
    mount: PathBuf,
    folder: PathBuf,
    cluster_conf: PathBuf,
    key: PathBuf,
    pid: PathBuf,
    name: String,
    address: Option<String>,
    listen: SocketAddr,
    /// A file that fakes cman, for tests.
    membership: Option<PathBuf>,
    cman: PathBuf,
    lifetime: Duration,
}

/// Runs the daemon, in the background unless `-f`.
pub fn run(mut args: Args) -> Result<u8> {
    let foreground = args.flag("-f");
    // `-d` turns on debugging in the real daemon, and has no effect here.
    args.flag("-d");
    if !foreground {
        return daemon::background(&args, "-f");
    }

    let database_directory = args.take_path("--folder", FOLDER);
    let options = Options {
        local: args.flag("-l"),
        mount: args.take_path("--mount", "/etc/pve"),
        cluster_conf: args.take_path("--cluster-conf", "/etc/cluster/cluster.conf"),
        key: database_directory.join("corosync.authkey"),
        pid: args.take_path("--pid-file", "/var/run/pve-cluster.pid"),
        name: args.value("--name").unwrap_or_else(crate::node_name),
        address: args.value("--address"),
        listen: args
            .value("--listen")
            .map_or(Ok(SocketAddr::from(([0, 0, 0, 0], wire::PORT))), |text| {
                text.parse()
            })
            .context("--listen")?,
        membership: args.value("--membership").map(PathBuf::from),
        cman: args.take_path("--cman", crate::cman::SOCKET),
        lifetime: args
            .value("--lock-seconds")
            .map_or(Ok(LIFETIME), |text| text.parse().map(Duration::from_secs))
            .context("--lock-seconds")?,
        folder: database_directory,
    };
    args.end()?;

    if let Err(error) = start(&options) {
        daemon::report(&format!("[main] crit: {error:#}"));
        daemon::report("[main] notice: exit proxmox configuration filesystem (-1)");
        return Ok(255);
    }
    Ok(0)
}

fn start(options: &Options) -> Result<()> {
    own_address(options).context("Unable to get local IP address")?;
    std::fs::create_dir_all(&options.folder).context("making the directory of the database")?;
    let _lock = lock(&options.folder.join(".pmxcfs.lockfile"))?;

    let tree = database(options)?;
    let clustered = !options.local && tree.read("cluster.conf").is_some();
    let secret = if clustered {
        Some(secret(&options.key)?)
    } else {
        None
    };

    let old_copy = std::fs::read(&options.cluster_conf).ok();
    let group = Group::new(
        Config {
            database: options.folder.join("config.db"),
            cluster_conf: options.cluster_conf.clone(),
            lifetime: options.lifetime,
        },
        tree,
        secret,
    );
    if std::fs::read(&options.cluster_conf).ok() != old_copy {
        daemon::report(&format!(
            "[dcdb] notice: wrote new cluster config '{}'",
            options.cluster_conf.display()
        ));
    }

    if clustered {
        let listener = TcpListener::bind(options.listen)
            .with_context(|| format!("listening at {}", options.listen))?;
        match &options.membership {
            Some(file) => group.join(listener, FakeFile(file.clone())),
            None => group.join(listener, Cman::new(options.cman.clone())),
        }
    }
    serve(options, &group)
}

fn own_address(options: &Options) -> Result<IpAddr> {
    if let Some(address) = &options.address {
        return address.parse().context("--address");
    }

    let found = (options.name.as_str(), 0)
        .to_socket_addrs()
        .context("looking up the own name")?;
    let is_usable = |address: &IpAddr| address.is_ipv4() && !address.is_loopback();
    found
        .map(|found| found.ip())
        .find(is_usable)
        .context("the own name has no address but 127.x")
}

fn lock(path: &Path) -> Result<nix::fcntl::Flock<File>> {
    use nix::fcntl::{Flock, FlockArg};
    let deadline = Instant::now() + LOCK_PATIENCE;
    let mut file = File::create(path).with_context(|| format!("opening {}", path.display()))?;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((unlocked, _)) if Instant::now() < deadline => file = unlocked,
            Err(_) => anyhow::bail!("unable to aquire pmxcfs lock"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn database(options: &Options) -> Result<Tree> {
    let path = options.folder.join("config.db");
    let loaded = store::load(&path).map_err(|error| {
        crate::log(&format!("{error:#}"));
        daemon::report("[database] crit: unable to set WAL mode: file is not a database#010");
        anyhow::anyhow!(
            "memdb_open failed - unable to open database '{}'",
            path.display()
        )
    })?;

    let tree = if let Some(tree) = loaded {
        tree
    } else {
        let mut tree = Tree::default();
        if let Ok(conf) = std::fs::read(&options.cluster_conf)
            && !options.local
        {
            import(&mut tree, "cluster.conf", conf)?;
        }
        store::save(&path, &tree)?;
        tree
    };

    if let Some(id) = tree.duplicate() {
        anyhow::bail!("detected duplicate VMID {id}\nmemdb_open failed");
    }
    Ok(tree)
}

/// Puts a file into the root of a database that no daemon has open.
pub fn import(tree: &mut Tree, name: &str, bytes: Vec<u8>) -> Result<()> {
    let stamp = Stamp {
        writer: 0,
        time: crate::clock::unix_now(),
    };
    for op in [
        Op::Create(name.to_owned()),
        Op::Write(name.to_owned(), 0, bytes),
    ] {
        tree.apply(&op, stamp)
            .ok()
            .with_context(|| format!("memdb_create '{name}' failed"))?;
    }
    Ok(())
}

fn secret(path: &Path) -> Result<Secret> {
    let key = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    anyhow::ensure!(
        key.len() >= 128,
        "{}: found {} bytes, wanted 128",
        path.display(),
        key.len()
    );
    Ok(Secret::new(key, "pmxcfs"))
}

fn serve(options: &Options, group: &Arc<Group>) -> Result<()> {
    let signals = daemon::signals()?;

    // A killed daemon leaves a dead mount behind, which answers with ENOTCONN (107). If either
    // repair fails, mounting fails below and reports it.
    let _ = std::fs::create_dir_all(&options.mount);
    if std::fs::metadata(&options.mount).is_err_and(|error| error.raw_os_error() == Some(107)) {
        let _ = nix::mount::umount2(&options.mount, nix::mount::MntFlags::MNT_DETACH);
    }
    if std::fs::read_dir(&options.mount).is_ok_and(|mut entries| entries.next().is_some()) {
        daemon::report("fuse: mountpoint is not empty");
        daemon::report("fuse: if you are sure this is safe, use the 'nonempty' mount option");
        anyhow::bail!("fuse_mount error: No such file or directory");
    }

    let mut mount = fuser::Config::default();
    mount.mount_options = vec![
        MountOption::FSName("/dev/fuse".to_owned()),
        MountOption::DefaultPermissions,
        MountOption::NoDev,
        MountOption::NoSuid,
    ];
    mount.acl = SessionACL::All;
    let fs = Fs::new(Arc::clone(group), &options.name);
    let session = fuser::spawn_mount(fs, &options.mount, &mount)
        .with_context(|| format!("fuse_mount error at {}", options.mount.display()))?;

    store::replace(
        &options.pid,
        format!("{}\n", std::process::id()).as_bytes(),
        0o644,
    )?;
    daemon::report_ready();
    signals.wait();

    // Detached, so that a process with open files there cannot keep the daemon from ending.
    let _ = nix::mount::umount2(&options.mount, nix::mount::MntFlags::MNT_DETACH);
    drop(session);
    group.close();
    // Last, because the init script assumes that the database is closed once this file is gone.
    if let Err(error) = std::fs::remove_file(&options.pid) {
        crate::log(&format!("removing {}: {error}", options.pid.display()));
    }
    Ok(())
}
