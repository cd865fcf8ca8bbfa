//! Gives a VM's archive a name that `qmrestore` accepts. That of Proxmox VE 9 reads the format from
//! a name such as `vzdump-qemu-*.vma.gz`, which the gateway's archives do not have.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;

use crate::backup_server::ServerBackup;
use crate::capabilities;

const VZDUMP_PREFIX: &str = "vzdump-qemu-";

/// Calls `restore` with a path of the `archive` of VM `id` that `qmrestore` accepts.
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
