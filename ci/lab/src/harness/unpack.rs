//! Unpacks a remastered image without its installer.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_builder::formats::iso9660::IsoImage;
use cias_host::runner::{Command, HostRunner, Runner};

/// The base system on an image of Proxmox VE 3.2.
const BASE_TAR: &str = "/proxmox/pve-base.tar";

/// The base system on an image of Proxmox VE 9.
const BASE_SQUASHFS: &str = "/pve-base.squashfs";

/// Unpacks the base system into `root`, copies the image's packages to its `/tmp`, and returns
/// their names.
pub(crate) fn unpack_base_system(image: &IsoImage, root: &Path) -> Result<Vec<String>> {
    std::fs::create_dir_all(root).with_context(|| format!("making {}", root.display()))?;
    let extract = |path: &str, to: &Path| -> Result<()> {
        let entry = image.get(path).with_context(|| format!("finding {path}"))?;
        let mut file =
            std::fs::File::create(to).with_context(|| format!("making {}", to.display()))?;
        std::io::copy(&mut image.reader(entry)?, &mut file)
            .with_context(|| format!("reading {path}"))?;
        Ok(())
    };

    let archive = root.with_extension("base");
    let [shown_archive, shown_root] = [&archive, root].map(|path| path.display().to_string());
    let unpack = if image.get(BASE_SQUASHFS).is_some() {
        extract(BASE_SQUASHFS, &archive)?;
        Command::new("unsquashfs").args(["-q", "-n", "-f", "-d", &shown_root, &shown_archive])
    } else {
        extract(BASE_TAR, &archive)?;
        Command::new("tar").args(["--numeric-owner", "-xpf", &shown_archive, "-C", &shown_root])
    };
    HostRunner::unrestricted().run(&unpack.timeout(crate::wait::scaled(Duration::from_mins(5))))?;
    crate::cache::remove(&archive)?;

    let mut names = Vec::new();
    for entry in image.children("/proxmox/packages") {
        let name = entry.path.rsplit('/').next().unwrap_or_default().to_owned();
        extract(&entry.path, &root.join("tmp").join(&name))?;
        names.push(name);
    }
    Ok(names)
}
