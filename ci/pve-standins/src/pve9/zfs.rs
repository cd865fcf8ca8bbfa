//! A stand-in for Proxmox's use of ZFS pools, above the real `zpool` and `zfs`. Read in the source.
//! It makes pools and reports their space, but has no volumes.

use anyhow::{Context, Result, ensure};

use super::options::Options;
use super::sections::Section;
use crate::host::Host;

pub const TYPE: &str = "zfspool";

/// /nodes/NODE/disks/zfs. `zpool` refuses a disk that is in use.
pub fn create_pool(host: &Host, options: &Options) -> Result<()> {
    options.require_one_of("raidlevel", &["single", "mirror"])?;
    let name = options.text("name");
    let mut args = vec!["create", "-o", "ashift=12", name];
    args.extend(options.get("raidlevel").filter(|level| *level != "single"));
    args.extend(options.text("devices").split(','));
    host.run("zpool", &args)?;
    host.run("zfs", &["set", "compression=on", name])
}

/// The storage's total, used and free bytes.
pub fn usage(host: &Host, storage: &Section) -> Result<[u64; 3]> {
    let failure = || format!("could not activate storage '{}'", storage.id);
    let mut command = host.command("zfs");
    command.args(["list", "-Hp", "-o", "used,available", storage.value("pool")]);
    let output = command.output().with_context(failure)?;
    ensure!(output.status.success(), failure());

    let text = String::from_utf8(output.stdout)?;
    let (used, free) = text.trim().split_once('\t').with_context(failure)?;
    let (used, free): (u64, u64) = (used.parse()?, free.parse()?);
    Ok([used + free, used, free])
}
