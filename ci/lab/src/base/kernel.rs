//! The kernel: Debian's, with the modules that the lab's machines need.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{BuildWorkspace, apt, make_atomically, write_file};
use crate::cache;

/// Modules that the initrd loads to find the install media, in this order, each after its
/// dependencies. The last two are for the installer: the kernel looks for a `modprobe` in the
/// initrd, which has none.
pub(crate) const INITRD_MODULES: &[&str] = &[
    "virtio_pci",
    "virtio_scsi",
    "virtio_blk",
    "ata_piix",
    "xhci_pci",
    "usb_storage",
    "sr_mod",
    "sd_mod",
    "isofs",
    "nls_utf8",
    "loop",
    "dm_mod",
    "ext4",
    "crc32c_generic",
];

/// Modules that an installed node and the installer may load.
const NODE_MODULES: &[&str] = &[
    "bonding",
    "bridge",
    "8021q",
    "fuse",
    "md_mod",
    "raid1",
    "dm_mirror",
    "dm_snapshot",
    "virtio_net",
    "virtio_rng",
    "virtio_balloon",
    "button",
    "evdev",
    "ipv6",
    "af_packet",
    "dm_thin_pool",
    "nls_cp437",
    "nls_ascii",
    "vfat",
    "xfs",
    "i6300esb",
    "psmouse",
];

/// The kernel's release as `uname -r` says it, and its files.
#[derive(Clone, Debug)]
pub(crate) struct Kernel {
    /// As `6.1.0-1-cloud-amd64`.
    pub(crate) release: String,
    /// Directory with `vmlinuz`, `config` and `lib/modules/RELEASE`.
    pub(crate) directory: PathBuf,
}

/// Unpacks the kernel that apt would install for `package`, with only the modules of the lists
/// above and of `more`.
pub(crate) fn ensure(shop: &BuildWorkspace, package: &str, more: &[&str]) -> Result<Kernel> {
    let release = shop.shell(&format!(
        "apt-cache depends {package} | sed -n 's/.*Depends: linux-image-\\([0-9].*-amd64\\).*/\\1/p' | head -n 1"
    ))?;
    let release = release.trim().to_owned();
    anyhow::ensure!(
        !release.is_empty(),
        "apt knows no {package}: run `apt-get update`"
    );

    let versions = apt::candidate_versions(shop, &[&format!("linux-image-{release}")])?;
    let recipe = include_bytes!("kernel.rs");
    let more_key = more.join(" ");
    let directory = shop.cache.join(format!(
        "kernel-{}",
        cache::key(&[versions.as_bytes(), recipe, more_key.as_bytes()])
    ));

    make_atomically(&directory, |part| {
        let raw = part.join("raw");
        let shown = part.display();
        std::fs::create_dir_all(&raw).context("making a directory")?;
        shop.shell(&format!("cd {shown} && apt-get -q download linux-image-{release} >&2 && dpkg-deb -x *.deb raw && rm -f *.deb"))?;
        std::fs::copy(
            raw.join(format!("boot/vmlinuz-{release}")),
            part.join("vmlinuz"),
        )
        .context("copying vmlinuz")?;
        std::fs::copy(
            raw.join(format!("boot/config-{release}")),
            part.join("config"),
        )
        .context("copying the configuration")?;

        let modules = format!("lib/modules/{release}");
        shop.shell(&format!("depmod -b {shown}/raw {release}"))?;
        for path in modules_with_dependencies(
            &raw.join(&modules),
            &[INITRD_MODULES, NODE_MODULES, more].concat(),
        )? {
            write_file(
                part,
                &format!("{modules}/{path}"),
                0o644,
                std::fs::read(raw.join(&modules).join(&path))?,
            )?;
        }
        for name in [
            "modules.builtin",
            "modules.builtin.modinfo",
            "modules.order",
        ] {
            write_file(
                part,
                &format!("{modules}/{name}"),
                0o644,
                std::fs::read(raw.join(&modules).join(name))?,
            )?;
        }

        shop.shell(&format!("depmod -b {shown} {release}"))?;
        crate::cache::remove(&raw)
    })?;
    Ok(Kernel { release, directory })
}

/// The files of `names` below `modules`, each after its dependencies. A name without a file is
/// built in.
pub(crate) fn modules_with_dependencies(modules: &Path, names: &[&str]) -> Result<Vec<String>> {
    let table = modules.join("modules.dep");
    let table =
        std::fs::read_to_string(&table).with_context(|| format!("reading {}", table.display()))?;

    let mut seen = BTreeSet::new();
    let mut ordered = Vec::new();

    for name in names {
        let is_module = |path: &str| {
            path.rsplit('/')
                .next()
                .is_some_and(|is_module| is_module.replace('-', "_") == format!("{name}.ko"))
        };
        let line = table
            .lines()
            .find_map(|line| line.split_once(':').filter(|(path, _)| is_module(path)));
        let Some((path, dependencies)) = line else {
            continue;
        };
        // depmod lists the nearest dependency first; they are loaded in the reverse order.
        for dependency in dependencies.split_whitespace().rev().chain([path]) {
            if seen.insert(dependency.to_owned()) {
                ordered.push(dependency.to_owned());
            }
        }
    }
    Ok(ordered)
}
