//! A real Linux guest with ext4 and `SQLite` runs on `a_mfs`, and the site loses power. The guest's
//! init script is `standins/database-guest`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context, Result, bail, ensure};
use cias_host::runner::{Command, HostRunner, Runner};

use crate::base;
use crate::rack::{Rack, RackServer};

const IMAGE: &str = "/mnt/mfs/a/database.qcow2";

/// Enough for several checkpoints, and for the image to grow.
const TRANSACTIONS: u64 = 100;

/// Makes the image `$1` by way of the directory `$2`, with the host's `sqlite3` and its libraries.
const MAKE_IMAGE: &str = "cd \"$2\"
    mkdir root
    cp --parents -L /usr/bin/sqlite3 $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*') root
    mkfs.ext4 -q -d root raw 256M
    qemu-img convert -t none -O qcow2 raw \"$1\"";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    let init = include_str!("../../../standins/database-guest");
    let boot_files = base::guest_boot_files(&rack.lab.base, init)?;
    let scratch = tempfile::tempdir()?;
    HostRunner::unrestricted().run(
        &Command::new("sh")
            .args(["-ec", MAKE_IMAGE, "sh", &image_on(&rack.servers[1])?])
            .arg(scratch.path().display().to_string()),
    )?;
    rack.sync_disks()?;

    let mut guest = DatabaseGuest::boot(rack, 1, &boot_files)?;
    guest.wait_for_commit(rack, TRANSACTIONS)?;
    rack.cut_site_power()?;
    let committed = guest.last_number("committed ");
    rack.note(&format!("the power is cut after {committed} transactions"));

    rack.servers.iter().try_for_each(RackServer::power_on)?;
    rack.wait_until_joined(3)?;
    let mut guest = DatabaseGuest::boot(rack, 2, &boot_files)?;
    guest.wait_for_commit(rack, 1)?;
    let found = guest.last_number("found ");
    let console = guest.console();
    ensure!(
        console.contains("integrity ok") && !console.contains("EXT4-fs error"),
        "the guest has found damage:\n{console}"
    );
    ensure!(
        found >= committed,
        "found {found} transactions, wanted the {committed} that were committed"
    );
    rack.note(&format!("the database has {found} transactions"));
    Ok(())
}

fn image_on(server: &RackServer) -> Result<String> {
    let path = server.path(IMAGE).context("the server is off")?;
    Ok(path.display().to_string())
}

/// The host's QEMU on a node's mount. It ends with that node.
struct DatabaseGuest {
    qemu: Child,
    console: PathBuf,
}

impl DatabaseGuest {
    fn boot(rack: &Rack, index: usize, boot_files: &Path) -> Result<Self> {
        let server = &rack.servers[index];
        let console = rack.directory().join(format!("{index}/guest-console"));
        let log = File::create(&console)?;
        let command = server.host_programs()?;
        let qemu = command("qemu-system-x86_64")
            .args("-nodefaults -display none -no-reboot -m 160".split(' '))
            .args("-kernel vmlinuz -initrd initrd.img -serial stdio -drive".split(' '))
            .arg(format!(
                "if=virtio,format=qcow2,cache=none,file.locking=off,file={}",
                image_on(server)?
            ))
            .args(["-append", &format!("{} panic=-1", base::KERNEL_ARGS)])
            .current_dir(boot_files)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting QEMU")?;
        Ok(Self { qemu, console })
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
