//! The two initrds, in each of which busybox runs a script: the ISO's and an installed node's.

use std::path::Path;

use anyhow::Result;

use super::kernel::{MEDIA_DRIVERS, ROOT_DRIVERS, UnpackedKernel};
use crate::base::{BUILD_EPOCH, BuildWorkspace, write_file};
use crate::cache;

pub(super) const NODE_INIT: &str = include_str!("../../standins/pve9/node-init");

/// Makes `tree` the root of the ISO's initrd, still without /init and the files that name the image.
pub(super) fn make_media_tree(
    workspace: &BuildWorkspace,
    kernel: &UnpackedKernel,
    tree: &Path,
) -> Result<()> {
    make_tree(workspace, kernel, MEDIA_DRIVERS, tree)
}

/// Writes a node's initrd to `file`, with the LVM of the system at `root`.
pub(super) fn write_for_node(
    workspace: &BuildWorkspace,
    kernel: &UnpackedKernel,
    root: &Path,
    file: &Path,
) -> Result<()> {
    let tree = file.with_extension("tree");
    make_tree(workspace, kernel, ROOT_DRIVERS, &tree)?;
    write_file(&tree, "/init", 0o755, NODE_INIT)?;
    workspace.shell_in(
        root,
        &format!(
            "chroot . /lib64/ld-linux-x86-64.so.2 --list /usr/sbin/lvm | grep -o ' /[^ ]*' | sed 's,^ /,usr/,; s,usr/usr,usr,' | \
             xargs cp -L --parents -t {0} usr/sbin/lvm && mkdir {0}/lib64 && cp usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 {0}/lib64",
            tree.display()
        ),
    )?;
    pack(workspace, &tree, "cat", file)?;
    cache::remove(&tree)
}

fn make_tree(
    workspace: &BuildWorkspace,
    kernel: &UnpackedKernel,
    drivers: &str,
    tree: &Path,
) -> Result<()> {
    write_file(tree, "/drivers", 0o644, drivers)?;
    kernel.copy_modules(workspace, drivers, tree)?;
    workspace.shell_in(
        tree,
        "mkdir bin dev etc mnt proc run sys && ln -s bin sbin && ln -s usr/lib lib && cp /bin/busybox bin && \
         for name in $(bin/busybox --list | grep -vx busybox); do ln -s busybox \"bin/$name\"; done",
    )?;
    Ok(())
}

/// Writes `tree` to `file` as a cpio archive, through the command `compress`.
pub(super) fn pack(
    workspace: &BuildWorkspace,
    tree: &Path,
    compress: &str,
    file: &Path,
) -> Result<()> {
    workspace.shell_in(
        tree,
        &format!(
            "find . -exec touch -h -d @{BUILD_EPOCH} {{}} + && \
             find . | sort | cpio --quiet --reproducible -o -H newc -R 0:0 | {compress} >{}",
            file.display()
        ),
    )?;
    Ok(())
}
