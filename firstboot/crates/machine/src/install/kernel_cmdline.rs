//! Changes the kernel command line as Proxmox's installer sees it.
//!
//! The installer of 3.2 reads the file system and the sizes only from there (docs/dev/facts.md 2).
//! That of 9 copies unknown arguments into the installed system (docs/dev/facts-pve-9.md 3.5).

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_site::{Site, SystemFilesystem};

use super::preinstall::WORK_DIR;
use super::system_volume::installer_sizes;

const PROC_CMDLINE: &str = "/proc/cmdline";

/// How the arguments begin that concern only this boot: those of a network boot, and ours as they
/// are spelled on 3.2.
const BOOT_ARG_PREFIXES: [&str; 6] = [
    "initrd=",
    "rdinit=",
    "rootfstype=",
    "BOOTIF=",
    "ip=",
    "cias.",
];

/// The file name of the kernel, which iPXE for UEFI puts before the arguments.
const KERNEL_NAME: &str = "linux26";

/// Appends the site's arguments to `line`. The installer takes the first of a kind, so what a
/// person types at the boot prompt overrides the site.
fn with_site_args(line: &str, site: &Site) -> String {
    let install = &site.install;
    let mut args = vec![line.trim_end().to_owned()];
    if install.filesystem == SystemFilesystem::Ext4 {
        args.push(install.filesystem.name().to_owned());
    }
    for (name, gib) in installer_sizes(site) {
        args.push(format!("{name}={gib}"));
    }

    // The installer finds only arguments that are followed by a space or a newline.
    args.join(" ") + "\n"
}

fn is_boot_arg(arg: &str) -> bool {
    arg == KERNEL_NAME
        || BOOT_ARG_PREFIXES
            .iter()
            .any(|prefix| arg.starts_with(prefix))
}

/// Makes `/proc/cmdline` show the site's arguments too.
pub(crate) fn override_cmdline(system: &System, site: &Site) -> Result<()> {
    let line = system.root.read_text(PROC_CMDLINE)?;
    mount_over_cmdline(system, &with_site_args(&line, site))
}

/// Runs `work` while `/proc/cmdline` lacks the arguments that concern only this boot.
pub(crate) fn with_boot_args_hidden<T>(
    system: &System,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let line = system.root.read_text(PROC_CMDLINE)?;
    let (hidden, kept): (Vec<&str>, Vec<&str>) =
        line.split_whitespace().partition(|arg| is_boot_arg(arg));
    if hidden.is_empty() {
        return work();
    }

    mount_over_cmdline(system, &(kept.join(" ") + "\n"))?;
    let result = work();
    restore_cmdline(system)?;
    result
}

fn mount_over_cmdline(system: &System, line: &str) -> Result<()> {
    let copy = system.root.path(WORK_DIR).join("cmdline");
    files::write(&copy, line, 0o644)?;
    system.runner.run(&Command::new("mount").args([
        "--bind",
        &copy.to_string_lossy(),
        &system.root.path(PROC_CMDLINE).to_string_lossy(),
    ]))?;
    Ok(())
}

/// Shows the real command line again, because Proxmox's script unmounts `/proc` before it reboots.
pub(crate) fn restore_cmdline(system: &System) -> Result<()> {
    let cmdline = system.root.path(PROC_CMDLINE);
    let unmount = Command::new("umount").args(["-l", &cmdline.to_string_lossy()]);
    system.runner.run(&unmount)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn the_sites_arguments_follow_the_kernels() {
        for (more, wanted) in [
            ("", "ro quiet ext4\n"),
            ("filesystem = \"ext3\"", "ro quiet\n"),
            (
                "[disks]\nsystem_volume_gib = 50",
                "ro quiet ext4 minfree=55\n",
            ),
            (
                "hdsize = 100\nmaxvz = 20",
                "ro quiet ext4 hdsize=100 maxvz=20\n",
            ),
        ] {
            assert_eq!(
                with_site_args("ro quiet\n", &example_with(more)),
                wanted,
                "{more}"
            );
        }
    }
}
