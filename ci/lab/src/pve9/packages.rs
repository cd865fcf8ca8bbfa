//! Proxmox's packages on the image, as stand-ins.

use std::path::Path;

use anyhow::Result;
use cias_builder::formats::deb::{DebPackage, FileContent};

use crate::base::BUILD_EPOCH;

/// Debian's packages that these depend on.
pub(crate) const DEBIAN_PACKAGES: &[&str] = &["corosync", "openssh-client"];

/// The stock packages, with the program `standins` in them: file name and bytes.
pub(crate) fn stock_packages(standins: &Path) -> Result<Vec<(String, Vec<u8>)>> {
    let package = |name: &str, version: &str| {
        let fields = [
            ("Package", name),
            ("Version", version),
            ("Architecture", "amd64"),
            ("Maintainer", "CIAS lab <lab@example.com>"),
            ("Description", "stand-in for the stock package for the lab"),
        ];
        DebPackage::new(BUILD_EPOCH, &fields)
    };
    let mut cluster = package("pve-cluster", "9.1.6");
    cluster.gzip_level = 1;
    cluster
        .add(
            "/usr/bin/pve-standins",
            0o755,
            FileContent::File(standins.to_owned()),
        )
        .add(
            "/usr/bin/create_pmxcfs_db",
            0o777,
            FileContent::Link("pve-standins".into()),
        )
        .add("/var/lib/pve-cluster", 0o700, FileContent::Directory)
        .add("/etc/pve", 0o755, FileContent::Directory);

    [cluster, package("pve-manager", "9.2.11")]
        .iter()
        .map(|package| Ok((package.file_name(), package.to_bytes()?)))
        .collect()
}
