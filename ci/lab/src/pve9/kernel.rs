//! Debian 13's signed kernel, with only the modules that the lab's servers need.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::formats::deb::{DebPackage, FileContent};

use crate::base::{BUILD_EPOCH, BuildWorkspace};
use crate::cache;

/// The modules with which the ISO's initrd finds the install media and mounts the installer.
pub(super) const MEDIA_DRIVERS: &str =
    "xhci_pci usb_storage ahci ata_piix nvme sr_mod sd_mod isofs loop squashfs overlay";

/// The modules with which a node's initrd mounts the root file system.
pub(super) const ROOT_DRIVERS: &str = "virtio_pci virtio_blk nvme dm_mod crc32c_generic ext4";

/// The modules that the installer and a node may load later.
const OTHER_MODULES: &str = "\
    efivarfs vfat nls_cp437 nls_ascii nls_utf8 dm_thin_pool autofs4 fuse nfs nfsv3 nfsv4 virtio_net virtio_rng virtio_scsi sg button evdev softdog \
    bonding 8021q bridge nf_tables nft_compat nft_meta_bridge iptable_filter xt_recent xt_tcpudp xt_multiport xt_comment ipt_REJECT";

/// The kernels of the backports lack this module, because their ext4 does not need it.
const OPTIONAL_MODULE: &str = "crc32c_generic";

/// An unpacked kernel package.
pub(super) struct UnpackedKernel {
    directory: PathBuf,
    /// As `uname -r` says it.
    release: String,
}

impl UnpackedKernel {
    /// Unpacks all packages in `debs`.
    pub(super) fn unpack(
        workspace: &BuildWorkspace,
        debs: &Path,
        directory: &Path,
    ) -> Result<Self> {
        let release = workspace.shell(&format!(
            "for deb in {0}/*.deb; do dpkg-deb -x $deb {1}; done; ls {1}/usr/lib/modules",
            debs.display(),
            directory.display()
        ))?;
        Ok(Self {
            directory: directory.to_owned(),
            release: release.trim().to_owned(),
        })
    }

    pub(super) fn image(&self) -> PathBuf {
        let release = &self.release;
        let in_boot = self.directory.join(format!("boot/vmlinuz-{release}"));
        if in_boot.exists() {
            in_boot
        } else {
            self.directory
                .join(format!("usr/lib/modules/{release}/vmlinuz"))
        }
    }

    /// Puts the modules `names`, and those that they depend on, into the tree at `root`. They are
    /// decompressed, which keeps their signatures.
    pub(super) fn copy_modules(
        &self,
        workspace: &BuildWorkspace,
        names: &str,
        root: &Path,
    ) -> Result<()> {
        let modules = format!("usr/lib/modules/{}", self.release);
        let source = self.directory.join(&modules);
        let files = module_files(workspace, &source, names)?;
        workspace.shell_in(
            &source,
            &format!(
                "mkdir -p {root}/{modules} && cp --parents modules.{{builtin*,order}} {files} {root}/{modules} && \
                 find {root}/{modules} -name '*.xz' -exec unxz {{}} + && depmod -b {root}/usr {release}",
                root = root.display(),
                files = files.join(" "),
                release = self.release
            ),
        )?;
        Ok(())
    }

    /// Puts all modules of the lab into the tree at `root`.
    pub(super) fn copy_all_modules(&self, workspace: &BuildWorkspace, root: &Path) -> Result<()> {
        let names = [MEDIA_DRIVERS, ROOT_DRIVERS, OTHER_MODULES].join(" ");
        self.copy_modules(workspace, &names, root)
    }

    /// The package with the kernel, the modules in the tree `modules`, and a node's `initrd`.
    pub(super) fn package(&self, modules: &Path, initrd: &Path) -> Result<DebPackage> {
        let release = &self.release;
        let version = release.split('+').next().unwrap_or(release);
        let fields = [
            ("Package", &*format!("proxmox-kernel-{release}-signed")),
            ("Version", &*format!("{version}-1")),
            ("Architecture", "amd64"),
            ("Maintainer", "CIAS lab <lab@example.com>"),
            ("Description", "stand-in for the stock package for the lab"),
        ];
        let mut package = DebPackage::new(BUILD_EPOCH, &fields);
        // Stored, because an emulated server reads faster than it decompresses.
        package.gzip_level = 0;

        let mut add = |path: &str, source: &Path| {
            package.add(path, 0o644, FileContent::File(source.to_owned()));
        };
        add(&format!("/boot/vmlinuz-{release}"), &self.image());
        add("/usr/lib/lab/initrd.img", initrd);
        for file in walkdir::WalkDir::new(modules) {
            let file = file.context("listing modules")?;
            if file.file_type().is_file() {
                let inside = file.path().strip_prefix(modules)?;
                add(&format!("/{}", inside.display()), file.path());
            }
        }

        // Proxmox's installer wants exactly one directory that is named like its own kernels.
        let link = FileContent::Link(release.clone());
        package.add(&format!("/usr/lib/modules/{version}-1-pve"), 0o777, link);
        Ok(package)
    }

    pub(super) fn remove(self) -> Result<()> {
        cache::remove(&self.directory)
    }
}

/// The files below `modules` of the modules `names` and of their dependencies. Asking each module is
/// much quicker than `depmod` on all of them.
fn module_files(workspace: &BuildWorkspace, modules: &Path, names: &str) -> Result<Vec<String>> {
    let module_name = |path: &str| {
        let file = path.rsplit('/').next().unwrap_or(path);
        file.split('.').next().unwrap_or(file).replace('-', "_")
    };
    let listing = workspace.shell_in(modules, "find kernel -name '*.ko*'")?;
    let paths: BTreeMap<String, &str> = listing
        .lines()
        .map(|path| (module_name(path), path))
        .collect();
    let built_in = workspace.shell_in(modules, "cat modules.builtin")?;
    let mut done: BTreeSet<String> = built_in.lines().map(module_name).collect();

    let mut files = Vec::new();
    let mut wanted: Vec<String> = names.split(' ').map(module_name).collect();
    while let Some(name) = wanted.pop() {
        if done.contains(&name) || (name == OPTIONAL_MODULE && !paths.contains_key(&name)) {
            continue;
        }
        let path = paths
            .get(&name)
            .with_context(|| format!("finding the module {name} in {}", modules.display()))?;
        let depends = workspace.shell_in(modules, &format!("modinfo -F depends ./{path}"))?;
        wanted.extend(depends.trim().split_terminator(',').map(module_name));
        files.push((*path).to_owned());
        done.insert(name);
    }
    Ok(files)
}
