//! Passes the site's choice of file system and sizes to Proxmox's installer, which reads them only
//! from the kernel command line (docs/facts.md 2).

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::runner::{Command, Runner};
use cias_site::InstallConfig;

use super::preinstall::WORK_DIR;

const PROC_CMDLINE: &str = "/proc/cmdline";

/// Appends the site's arguments to `line`. The installer takes the first of a kind, so what a
/// person types at the boot prompt overrides the site.
fn with_site_args(line: &str, install: &InstallConfig) -> String {
    let mut args = vec![line.trim_end().to_owned()];
    if install.filesystem != "ext3" {
        args.push(install.filesystem.clone());
    }
    for (name, gib) in &install.sizes {
        args.push(format!("{name}={gib}"));
    }

    // The installer finds only arguments that are followed by a space or a newline.
    args.join(" ") + "\n"
}

/// Bind-mounts a copy with the site's arguments over `/proc/cmdline`.
pub(crate) fn override_cmdline(runner: &dyn Runner, install: &InstallConfig) -> Result<()> {
    let line =
        std::fs::read_to_string(PROC_CMDLINE).with_context(|| format!("reading {PROC_CMDLINE}"))?;
    let extended_copy = Path::new(WORK_DIR).join("cmdline");
    files::write(&extended_copy, with_site_args(&line, install), 0o644)?;
    runner.run(&Command::new("mount").args([
        "--bind",
        &extended_copy.to_string_lossy(),
        PROC_CMDLINE,
    ]))?;
    Ok(())
}

/// Undoes [`override_cmdline`], because Proxmox's script unmounts `/proc` before it reboots.
pub(crate) fn restore_cmdline(runner: &dyn Runner) -> Result<()> {
    runner.run(&Command::new("umount").args(["-l", PROC_CMDLINE]))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn the_sites_arguments_follow_the_kernels() {
        for (more, wanted) in [
            ("", "ro quiet\n"),
            ("filesystem = \"ext4\"", "ro quiet ext4\n"),
            ("hdsize = 100\nmaxvz = 20", "ro quiet hdsize=100 maxvz=20\n"),
        ] {
            assert_eq!(
                with_site_args("ro quiet\n", &example_with(more).install),
                wanted,
                "{more}"
            );
        }
    }
}
