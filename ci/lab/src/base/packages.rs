//! Packages on the image: Proxmox's as stand-ins, and real ones that a site adds.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::commands::packages::args::FetchArgs;
use cias_builder::commands::packages::{fetch, resolve};
use cias_builder::formats::deb::{DebPackage, FileContent};
use cias_builder::payload::profile;
use cias_host::interrupt::Interrupt;

use super::kernel::Kernel;
use super::variant::ImageVariant;
use super::{BUILD_EPOCH, BuildWorkspace, apt, make_atomically, sources, write_file};
use crate::cache;

/// Stand-ins inside the packages; the image's cache key covers them.
pub(crate) const INIT_SCRIPTS: &[&str] = &[
    CLUSTER_INIT,
    MANAGER_INIT,
    BANNER_INIT,
    CMAN_INIT,
    IDLE_INIT,
];

const CLUSTER_INIT: &str = include_str!("../../standins/pve-cluster.init");
const MANAGER_INIT: &str = include_str!("../../standins/pve-manager.init");
const BANNER_INIT: &str = include_str!("../../standins/pvebanner.init");
const CMAN_INIT: &str = include_str!("../../standins/cman.init");
const IDLE_INIT: &str = include_str!("../../standins/idle-service.init");

/// The held services that do nothing in the lab, each after those that it needs. cman is optional
/// (`+`) here, because the scenario `package` does not install it.
const IDLE_SERVICES: [(&str, &str); 8] = [
    ("clvm", "pve-cluster +cman"),
    ("pvedaemon", "pve-cluster +cman clvm"),
    ("pvestatd", "pvedaemon"),
    ("pveproxy", "pvedaemon"),
    ("spiceproxy", "pveproxy"),
    ("qemu-server", "pve-cluster +cman clvm"),
    ("vz", "pve-cluster +cman clvm"),
    ("rgmanager", "+cman vz qemu-server"),
];

fn stand_in_package(name: &str, version: &str, depends: &str) -> DebPackage {
    let fields = [
        ("Package", name),
        ("Version", version),
        ("Architecture", "amd64"),
        ("Maintainer", "CIAS lab <lab@example.com>"),
        ("Depends", depends),
        ("Description", "stand-in for the stock package for the lab"),
    ];
    let fields: Vec<_> = fields
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .collect();
    DebPackage::new(BUILD_EPOCH, &fields)
}

/// The stock packages, as stand-ins, with the program `standins` in them: file name and bytes.
pub(crate) fn stock_packages(kernel: &Kernel, standins: &Path) -> Result<Vec<(String, Vec<u8>)>> {
    let kernel_name = format!("pve-kernel-{}", kernel.release);
    let image = kernel_package(&kernel_name, kernel)?;
    let cluster = cluster_package(standins);
    let cman = cman_package();
    let manager = manager_package();
    // The stock image has vzctl, though its pve-manager does not depend on it.
    let containers = stand_in_package("vzctl", "4.0-1pve4", "");
    let meta = stand_in_package(
        "proxmox-ve-2.6.32",
        "3.2-121",
        &format!("pve-manager, {kernel_name}"),
    );

    [image, cluster, cman, manager, containers, meta]
        .iter()
        .map(|package| Ok((package.file_name(), package.to_bytes()?)))
        .collect()
}

fn kernel_package(name: &str, kernel: &Kernel) -> Result<DebPackage> {
    let mut image = stand_in_package(name, "2.6.32-121", "initramfs-tools");
    image.gzip_level = 1;
    image.add(
        &format!("/boot/vmlinuz-{}", kernel.release),
        0o644,
        FileContent::File(kernel.directory.join("vmlinuz")),
    );
    image.add(
        &format!("/boot/config-{}", kernel.release),
        0o644,
        FileContent::File(kernel.directory.join("config")),
    );
    for file in walkdir::WalkDir::new(kernel.directory.join("lib")).sort_by_file_name() {
        let file = file.context("listing modules")?;
        let inside = file
            .path()
            .strip_prefix(&kernel.directory)
            .context("listing modules")?;
        if file.file_type().is_file() {
            image.add(
                &format!("/{}", inside.display()),
                0o644,
                FileContent::File(file.path().to_owned()),
            );
        }
    }

    image.add_script(
        "postinst",
        "#!/bin/sh\nset -e\n[ ! -e /proxmox_install_mode ] || exit 0\nupdate-initramfs -u\nupdate-grub\n",
    );
    Ok(image)
}

/// A `postinst` that enables `service`, and starts it unless the installer is running.
fn postinst_starting(service: &str) -> String {
    format!(
        "#!/bin/sh\nset -e\nupdate-rc.d {service} defaults >/dev/null\n[ ! -e /proxmox_install_mode ] || exit 0\ninvoke-rc.d {service} start\n"
    )
}

fn cluster_package(standins: &Path) -> DebPackage {
    let mut cluster = stand_in_package("pve-cluster", "3.0-12", "cron");
    cluster.add(
        "/etc/init.d/pve-cluster",
        0o755,
        FileContent::Bytes(CLUSTER_INIT.into()),
    );
    cluster.add(
        "/usr/bin/pve-standins",
        0o755,
        FileContent::File(standins.to_owned()),
    );
    for name in ["pmxcfs", "pvecm", "create_pmxcfs_db"] {
        cluster.add(
            &format!("/usr/bin/{name}"),
            0o777,
            FileContent::Link("pve-standins".to_owned()),
        );
    }
    cluster.add("/var/lib/pve-cluster", 0o700, FileContent::Directory);
    cluster.add("/etc/pve", 0o755, FileContent::Directory);
    cluster.add_script("postinst", postinst_starting("pve-cluster"));
    cluster
}

fn cman_package() -> DebPackage {
    let mut cman = stand_in_package("redhat-cluster-pve", "3.2.0-2", "pve-cluster, corosync");
    cman.add(
        "/etc/init.d/cman",
        0o755,
        FileContent::Bytes(CMAN_INIT.into()),
    );
    cman.add(
        "/usr/sbin/cman_tool",
        0o777,
        FileContent::Link("../bin/pve-standins".to_owned()),
    );
    cman.add_script("postinst", postinst_starting("cman"));
    cman
}

fn manager_package() -> DebPackage {
    let mut manager = stand_in_package(
        "pve-manager",
        "3.2-1",
        "pve-cluster (>= 3.0-8), bridge-utils, lvm2",
    );
    manager.add(
        "/etc/init.d/pve-manager",
        0o755,
        FileContent::Bytes(MANAGER_INIT.into()),
    );
    let version = "#!/bin/sh\n# A stand-in for the stock program.\necho 'pve-manager/3.2-1/lab (running kernel: '\"$(uname -r)\"')'\n";
    manager.add(
        "/usr/bin/pveversion",
        0o755,
        FileContent::Bytes(version.into()),
    );
    manager.add(
        "/etc/init.d/pvebanner",
        0o755,
        FileContent::Bytes(BANNER_INIT.into()),
    );
    // Proxmox has most of these in libpve-storage-perl, qemu-server and pve-qemu-kvm, on which
    // pve-manager depends.
    for name in ["pvesm", "qm", "qmrestore"] {
        manager.add(
            &format!("/usr/sbin/{name}"),
            0o777,
            FileContent::Link("../bin/pve-standins".to_owned()),
        );
    }
    for name in ["pvectl", "vma", "vzdump", "vzrestore"] {
        manager.add(
            &format!("/usr/bin/{name}"),
            0o777,
            FileContent::Link("pve-standins".to_owned()),
        );
    }
    let mut enable = "set -e\nupdate-rc.d pvebanner defaults >/dev/null\n".to_owned();
    for (service, needs) in IDLE_SERVICES {
        let script = IDLE_INIT
            .replace("@NAME@", service)
            .replace("@NEEDS@", needs);
        manager.add(
            &format!("/etc/init.d/{service}"),
            0o755,
            FileContent::Bytes(script.into()),
        );
        enable.extend(["update-rc.d ", service, " defaults >/dev/null\n"]);
    }
    manager.add_script(
        "postinst",
        postinst_starting("pve-manager").replacen("set -e\n", &enable, 1),
    );
    manager
}

/// The directory of real packages that the lab's site adds, with their dependencies that the image
/// `iso` lacks. They are resolved and fetched as a user would, once for each version; downloads are
/// cached.
pub(crate) fn site_packages(
    shop: &BuildWorkspace,
    iso: &Path,
    variant: ImageVariant,
) -> Result<Option<PathBuf>> {
    if variant.profile().is_none() && variant.added_packages().is_empty() {
        return Ok(None);
    }

    let keys = shop.shell("ls /usr/share/keyrings/debian-archive-keyring.gpg /etc/apt/trusted.gpg.d/*.{asc,gpg} 2>/dev/null || true")?;
    let keys: Vec<String> = keys.lines().map(str::to_owned).collect();
    let dates = shop.shell("apt-config dump Acquire::Check-Valid-Until")?;

    let wanted = (variant.profile(), variant.added_packages());
    let request = sources::packages_toml(
        &shop.apt_sources()?,
        &keys,
        wanted,
        dates.contains("\"false\""),
    )?;

    let profile = variant.profile().map_or(&[][..], profile::packages);
    let names: Vec<&str> = profile
        .iter()
        .map(|wanted| wanted.name)
        .chain(variant.added_packages().to_vec())
        .collect();
    let versions = apt::candidate_versions(shop, &names)?;
    let image = iso.file_name().unwrap_or_default().as_encoded_bytes();
    let directory = shop.cache.join(format!(
        "added-{}",
        cache::key(&[request.as_bytes(), versions.as_bytes(), image])
    ));

    make_atomically(&directory, |part| {
        write_file(part, "packages.toml", 0o644, &request)?;
        let file = part.join("packages.toml");
        let interrupt = Interrupt::default();
        let present = resolve::resolve(&file, iso, &interrupt)?.resolution.present;
        // The scenarios are to show that the stock loop installs added packages.
        anyhow::ensure!(
            present.is_empty(),
            "the image already has {present:?}, which the site should add"
        );

        let debs = shop.cache.join("debs");
        // Two images may be made at once, and `fetch` does not wait for another one.
        let _lock = cache::lock(&debs)?;
        let args = FetchArgs {
            file,
            out: Some(part.to_owned()),
            cache: Some(debs),
            force: false,
            json: false,
        };
        fetch::fetch(&args, &interrupt)?;
        Ok(())
    })?;
    Ok(Some(directory))
}
