//! Unpacks a remastered image without its installer.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_builder::formats::iso9660::IsoImage;
use cias_host::runner::{Command, HostRunner, Runner};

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

    let tar: PathBuf = root.with_extension("tar");
    extract("/proxmox/pve-base.tar", &tar)?;
    let call = Command::new("tar")
        .args(["--numeric-owner", "-xpf"])
        .arg(tar.display().to_string());
    HostRunner::unrestricted().run(
        &call
            .arg("-C")
            .arg(root.display().to_string())
            .timeout(crate::wait::scaled(Duration::from_mins(5))),
    )?;
    crate::cache::remove(&tar)?;

    let mut names = Vec::new();
    for entry in image.children("/proxmox/packages") {
        let name = entry.path.rsplit('/').next().unwrap_or_default().to_owned();
        extract(&entry.path, &root.join("tmp").join(&name))?;
        names.push(name);
    }
    Ok(names)
}
