//! A real Linux guest with ext4 and `SQLite` runs on `a_mfs`. It migrates to the Master and back, and
//! then its node and the whole site lose power. The guest's init script is `standins/database-guest`.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context, Result, bail, ensure};
use cias_host::qmp;
use cias_host::runner::{Command, HostRunner, Runner};
use cias_platform::Platform;
use cias_platform::storage::parse_storage_cfg;
use nix::sys::stat::{major, minor};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::base;
use crate::rack::{GuestDisks, Rack, RackServer};

const IMAGE: &str = "/mnt/mfs/a/database.qcow2";

/// Enough for several checkpoints and a check of the database, and for the image to grow.
const TRANSACTIONS: u64 = 50;

/// The flushes of all data disks that creating or resizing an image may cost. With preallocated
/// metadata, each GiB costs about 70. An idle cluster adds a few each second.
const MAX_FLUSHES: u64 = 1000;

/// Fills the image `$1` by way of the directory `$2`, with the host's `sqlite3` and its libraries.
const FILL_IMAGE: &str = "cd \"$2\"
    mkdir root
    cp --parents -L /usr/bin/sqlite3 $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*') root
    mkfs.ext4 -q -d root raw 256M
    qemu-img convert -n --target-is-zero -t none -O qcow2 raw \"$1\"";

const MIGRATE_OVER_LAN: &str =
    "echo 'migration: secure,network=10.0.0.0/8' >>/etc/pve/datacenter.cfg";

/// How Proxmox VE 9 finds a node's address in that network.
const PRINT_LAN_ADDRESSES: &str = "ip address show to 10.0.0.0/8 up | grep -Po 'inet \\K[0-9.]+'";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    let init = include_str!("../../../standins/database-guest");
    let boot_files = base::guest_boot_files(&rack.lab.base, init)?;
    create_image(rack)?;

    let (master, term) = rack.retry(|| rack.master_and_term())?;
    let node = (master + 1) % 3;
    let mut guest = DatabaseGuest::start(rack, node, &boot_files, &[])?;
    guest.wait_for_commit(rack, TRANSACTIONS)?;
    if rack.platform == Platform::Pve9 {
        rack.servers[node].run(MIGRATE_OVER_LAN)?;
        rack.wait_on_each("grep -q cias-vip /etc/keepalived/keepalived.conf")?;
    }

    // The way back shows whether the first node still has old data in a cache.
    for target in [master, node] {
        guest = guest.migrate(rack, target)?;
    }
    ensure!(
        rack.retry(|| rack.master_and_term())? == (master, term),
        "the Master has changed without a fault"
    );

    // The second of these nodes is the Master.
    for (lost, next) in [(node, master), (master, node)] {
        rack.cut_power(&[lost])?;
        guest = guest.boot_again(rack, next)?;
        // The guest pauses, so that it does not fill its disk however long the node takes.
        guest.qmp("stop", &json!({}))?;
        rack.servers[lost].power_on()?;
        rack.wait_until_healthy(3)?;
        guest.qmp("cont", &json!({}))?;
        guest.wait_for_commit(rack, guest.last_number("committed ") + TRANSACTIONS)?;
    }
    rack.wait_for_mail(&["no confirmed change is missing"])?;

    rack.cut_site_power()?;
    rack.servers.iter().try_for_each(RackServer::power_on)?;
    rack.wait_until_joined(3)?;
    let guest = guest.boot_again(rack, (master + 2) % 3)?;
    guest.qmp("stop", &json!({}))?;
    migration_address(rack, rack.wait_for_holder_of_vip()?)?;

    if rack.has_ha_manager() {
        kill_mount_under_ha_guest(rack, node)?;
    }
    Ok(())
}

/// Creates the image with the preallocation that Proxmox VE would take from `storage.cfg`.
fn create_image(rack: &Rack) -> Result<()> {
    let storages = parse_storage_cfg(&rack.servers[1].run("cat /etc/pve/storage.cfg")?);
    let properties = &storages
        .get("a_mfs")
        .context("a_mfs is not defined")?
        .properties;
    let preallocation = properties
        .get("preallocation")
        .map_or("metadata", String::as_str);

    let scratch = tempfile::tempdir()?;
    let image = image_on(&rack.servers[1])?;
    let run_script = |script: &str| {
        let command = Command::new("sh").args(["-ec", script, "sh", &image]);
        HostRunner::unrestricted().run(&command.arg(scratch.path().display().to_string()))
    };

    let create = format!("create -o preallocation={preallocation}");
    let resize = format!("resize --preallocation={preallocation}");
    let steps = match rack.platform {
        Platform::Pve3 => vec![(&create, "256M")],
        // With preallocation, the small image fails the check in seconds instead of an hour.
        Platform::Pve9 => vec![(&create, "32G"), (&create, "4000G"), (&resize, "+1000G")],
    };
    for (action, size) in steps {
        let before = data_disk_flushes(rack)?;
        run_script(&format!("qemu-img {action} -f qcow2 \"$1\" {size}"))?;
        let flushes = data_disk_flushes(rack)? - before;
        let cost = format!("`qemu-img {action}` of {size} costs {flushes} flushes");
        ensure!(
            (1..=MAX_FLUSHES).contains(&flushes),
            "{cost}, wanted 1 to {MAX_FLUSHES}"
        );
        rack.note(&cost);
    }

    run_script(FILL_IMAGE)?;
    rack.sync_disks()
}

fn data_disk_flushes(rack: &Rack) -> Result<u64> {
    const FLUSHES_FIELD: usize = 15;

    let mut total = 0;
    for server in &rack.servers {
        let disk = server.path("/dev/xvdb").context("the server is off")?;
        let device = disk.metadata()?.rdev();
        let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let counters = std::fs::read_to_string(&file)?;
        let flushes = counters.split_whitespace().nth(FLUSHES_FIELD);
        total += flushes
            .with_context(|| format!("{file} counts no flushes"))?
            .parse::<u64>()?;
    }
    Ok(total)
}

fn image_on(server: &RackServer) -> Result<String> {
    let path = server.path(IMAGE).context("the server is off")?;
    Ok(path.display().to_string())
}

/// Like Proxmox VE 9, this refuses a node with two addresses in the migration network.
fn migration_address(rack: &Rack, index: usize) -> Result<String> {
    rack.retry(|| {
        let addresses = rack.servers[index].run(match rack.platform {
            Platform::Pve3 => "hostname -i",
            Platform::Pve9 => PRINT_LAN_ADDRESSES,
        })?;
        ensure!(
            addresses.split_whitespace().count() == 1,
            "server {index} has several addresses for migrations: {addresses}"
        );
        Ok(addresses)
    })
}

/// This guest is a stand-in, because ha-manager cannot start the host's QEMU.
fn kill_mount_under_ha_guest(rack: &Rack, index: usize) -> Result<()> {
    rack.slow_ha_manager_down()?;
    rack.create_guest(index, 101, GuestDisks::Shared)?;
    rack.wait_until_watchdog_armed(index, 101)?;
    // Unlike QEMU, the stand-in would exit at its first I/O error.
    rack.servers[index].run("kill -STOP $(cat /run/qemu-server/101.pid)")?;
    rack.servers[index].run("kill -KILL $(pgrep -x mfsmount)")?;
    // So soon after a boot, the agent would take minutes to mount again.
    rack.wait_on(index, "cias run")?;
    rack.wait_for_mail(&["VM 101 had lost all its disks"])?;
    rack.wait_for_guest_writes(index, 101)
}

/// The host's QEMU on a node's mount. It ends with that node.
struct DatabaseGuest<'a> {
    qemu: Child,
    boot_files: &'a Path,
    console: PathBuf,
    /// The rack's directory may have too long a path for a socket.
    socket_dir: TempDir,
}

impl<'a> DatabaseGuest<'a> {
    fn start(rack: &Rack, index: usize, boot_files: &'a Path, options: &[&str]) -> Result<Self> {
        let server = &rack.servers[index];
        let console = rack.directory().join(format!("{index}/guest-console"));
        let log = File::create(&console)?;
        let socket_dir = tempfile::tempdir()?;
        let socket = socket_dir.path().join("qmp");
        let aio = match rack.platform {
            Platform::Pve3 => "native",
            Platform::Pve9 => "io_uring",
        };

        let command = server.host_programs()?;
        let qemu = command("qemu-system-x86_64")
            .args("-nodefaults -display none -no-reboot -m 160".split(' '))
            .args("-kernel vmlinuz -initrd initrd.img -serial stdio -drive".split(' '))
            .arg(format!(
                "if=virtio,format=qcow2,cache=none,aio={aio},file.locking=off,file={}",
                image_on(server)?
            ))
            .args(["-append", &format!("{} panic=-1", base::KERNEL_ARGS)])
            .args([
                "-qmp",
                &format!("unix:{},server=on,wait=off", socket.display()),
            ])
            .args(options)
            .current_dir(boot_files)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting QEMU")?;
        Ok(Self {
            qemu,
            boot_files,
            console,
            socket_dir,
        })
    }

    fn qmp(&self, command: &str, arguments: &Value) -> Result<Value> {
        qmp::run(&self.socket_dir.path().join("qmp"), command, arguments)
    }

    /// Migrates the running guest to the server `index`, and lets it work there.
    fn migrate(mut self, rack: &Rack, index: usize) -> Result<Self> {
        let uri = format!("tcp:{}:60000", migration_address(rack, index)?);
        let mut target = Self::start(rack, index, self.boot_files, &["-incoming", &uri])?;
        rack.retry(|| target.qmp("query-status", &json!({})))?;

        self.qmp("migrate", &json!({"uri": uri}))?;
        rack.retry(|| {
            let progress = self.qmp("query-migrate", &json!({}))?;
            ensure!(
                progress["status"] == "completed",
                "the migration does not complete: {progress}"
            );
            Ok(())
        })?;
        // QEMU may exit before it answers.
        let _ = self.qmp("quit", &json!({}));
        rack.retry(|| self.qemu.try_wait()?.context("the old QEMU still runs"))?;
        self.check_integrity()?;

        let committed = self.last_number("committed ");
        rack.note(&format!(
            "the guest has migrated to server {index} after {committed} transactions"
        ));
        target.wait_for_commit(rack, committed + TRANSACTIONS)?;
        Ok(target)
    }

    /// Boots the guest on the server `index` after a power cut, and counts its transactions.
    fn boot_again(self, rack: &Rack, index: usize) -> Result<Self> {
        self.check_integrity()?;
        let committed = self.last_number("committed ");

        let mut guest = Self::start(rack, index, self.boot_files, &[])?;
        guest.wait_for_commit(rack, 1)?;
        guest.check_integrity()?;
        let found = guest.last_number("found ");
        ensure!(
            found >= committed,
            "found {found} transactions, wanted the {committed} that were committed"
        );
        rack.note(&format!(
            "the guest has booted on server {index} with {found} of {committed} transactions"
        ));
        Ok(guest)
    }

    fn check_integrity(&self) -> Result<()> {
        let console = self.console();
        ensure!(
            console.contains("integrity ok")
                && !console.contains("damage")
                && !console.contains("EXT4-fs error"),
            "the guest has found damage:\n{console}"
        );
        Ok(())
    }

    fn console(&self) -> String {
        std::fs::read_to_string(&self.console).unwrap_or_default()
    }

    /// The highest number that follows `label` on the console, or 0.
    fn last_number(&self, label: &str) -> u64 {
        self.console()
            .lines()
            .filter_map(|line| line.strip_prefix(label)?.trim().parse().ok())
            .max()
            .unwrap_or(0)
    }

    fn wait_for_commit(&mut self, rack: &Rack, number: u64) -> Result<()> {
        let has_ended = rack.retry(|| {
            let has_ended = self.qemu.try_wait()?.is_some();
            if !has_ended && self.last_number("committed ") < number {
                bail!("the guest does not commit:\n{}", self.console());
            }
            Ok(has_ended)
        })?;
        ensure!(!has_ended, "the guest has failed:\n{}", self.console());
        Ok(())
    }
}
