//! The backup archives of VMs, and the calls of `vma`, which reads them. It cannot decompress, so a
//! compressed archive is piped into it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::Sysroot;

use crate::backup_server::ServerBackup;
use crate::capabilities;

/// An archive lists each cluster of each disk once, even an empty one.
const CLUSTER_BYTES: u64 = 64 << 10;

/// Prints the VM's configuration, which is at the start of the archive.
pub fn print_config(archive: &str) -> Command {
    // `vma config` exits early, which makes a decompressor fail. So its exit code must not count.
    read_archive("config", archive, "")
}

/// Reads the whole archive, and fails if it is damaged. The caller must also pass the output to
/// [`require_all_clusters`].
pub fn verify(archive: &str) -> Command {
    // Only the decompressor has checksums of the data, so its exit code counts.
    read_archive("verify -v", archive, "set -o pipefail; ")
}

/// Refuses an archive that ends between two extents, by what [`verify`] has `printed`. `vma` looks
/// for missing clusters only when it extracts (docs/dev/facts.md 19).
pub fn require_all_clusters(printed: &str) -> Result<()> {
    let mut wanted: u64 = 0;
    // A newer `vma` prints no total for an archive without extents.
    let mut found: u64 = 0;
    for line in printed.lines() {
        match line.split([' ', ',']).collect::<Vec<_>>()[..] {
            ["DEV:", _, "size:", size, ..] => {
                wanted += size.parse::<u64>()?.next_multiple_of(CLUSTER_BYTES);
            }
            ["total", "bytes", "read", total, ..] => found = total.parse()?,
            _ => {}
        }
    }
    ensure!(
        found >= wanted,
        "it ends after {found} of the {wanted} bytes of its disks"
    );
    Ok(())
}

fn read_archive(action: &str, archive: &str, shell_options: &str) -> Command {
    let extension = Path::new(archive).extension();
    let decompressor = match extension.and_then(|extension| extension.to_str()) {
        Some("gz") => "gzip",
        Some("lzo") => "lzop",
        Some("zst") => "zstd",
        _ => return Command::new("vma").args(action.split(' ')).arg(archive),
    };

    let script = format!("{shell_options}{decompressor} -dc \"$1\" | vma {action} -");
    Command::new("bash").args(["-c", &script, "bash", archive])
}

const VZDUMP_PREFIX: &str = "vzdump-qemu-";

/// Calls `restore` with a path of the `archive` of VM `id` that `qmrestore` accepts. That of
/// Proxmox VE 9 reads the format from a name such as `vzdump-qemu-*.vma.gz`, which the gateway's
/// archives do not have.
pub fn with_accepted_name<T>(
    root: &Sysroot,
    archive: &str,
    id: u32,
    restore: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    let (directory, name) = archive.rsplit_once('/').unwrap_or((".", archive));
    if name.starts_with(VZDUMP_PREFIX)
        || ServerBackup::parse(archive).is_some()
        || !capabilities::of(root).restores_only_vzdump_names
    {
        return restore(archive);
    }

    let (_, compression) = name.rsplit_once(".vma").with_context(|| {
        format!("{archive} is not the archive of a VM: it has no `.vma` in its name")
    })?;
    let link = format!("{directory}/{VZDUMP_PREFIX}{id}-being-restored.vma{compression}");

    // `qmrestore` would resolve a symbolic link. An interrupted restore may have left this one.
    files::remove(&root.path(&link))?;
    files::hard_link(&root.path(archive), &root.path(&link))?;
    let restored = restore(&link);
    files::remove(&root.path(&link))?;
    restored
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::testing::mark_as_pve9;

    #[test]
    fn each_cluster_of_each_disk_must_have_been_read() {
        let header = "CFG: size: 90 name: qemu-server.conf\n\
                      DEV: dev_id=1 size: 66048 devname: drive-virtio0\n\
                      DEV: dev_id=2 size: 66048 devname: drive-virtio1\n\
                      CTIME: Mon Mar 10 02:00:01 2014\n";
        for (end, is_whole) in [
            ("total bytes read 262144, sparse bytes 0 (0%)", true),
            ("total bytes read 196608, sparse bytes 0 (0%)", false),
            ("total bytes read 0, sparse bytes 0 (-nan%)", false),
            ("vma archive contains no image data", false),
        ] {
            let result = require_all_clusters(&format!("{header}{end}\n"));
            assert_eq!(result.is_ok(), is_whole, "{end}");
        }
    }

    #[test]
    fn on_pve9_an_archive_has_a_name_of_vzdump_while_it_is_restored() {
        for (name, wanted) in [
            ("zentyal.tar.vma", "vzdump-qemu-100-being-restored.vma"),
            ("gateway.vma.gz", "vzdump-qemu-100-being-restored.vma.gz"),
            ("vzdump-qemu-100-1.vma.zst", "vzdump-qemu-100-1.vma.zst"),
        ] {
            let archive = format!("/dump/{name}");
            let tree = Tree::from_text(&format!("{archive} = data\n"));
            let root = tree.root();
            let path_for_qmrestore = || {
                with_accepted_name(&root, &archive, 100, |path| {
                    assert_eq!(root.read_trimmed(path).unwrap(), "data");
                    Ok(path.to_owned())
                })
            };
            assert_eq!(path_for_qmrestore().unwrap(), archive);

            mark_as_pve9(&root);
            assert_eq!(path_for_qmrestore().unwrap(), format!("/dump/{wanted}"));
            assert_eq!(root.list_dir("/dump"), [name]);
        }
    }
}
