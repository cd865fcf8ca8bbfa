//! Turns minimal Debian into a base system like Proxmox's.

use std::path::Path;

use anyhow::{Context, Result};

use super::variant::ImageVariant;
use super::{strict, write_file};

/// The stand-in for `postfix` and `postsuper` on images without postfix.
pub(crate) const POSTFIX_STANDIN: &str = include_str!("../../standins/postfix");

/// A wrapper around the `MooseFS` daemons that every node runs.
pub(crate) const COARSE_TIMERS: &str = include_str!("../../standins/coarse-timers");

/// Kernel parameters of installed nodes and of the installer: fast under emulation, with output on
/// both consoles. Without `no_timer_check` the kernel tests the timer by counting ticks, which
/// fails in an emulator on a loaded machine: "IO-APIC + timer doesn't work", and a panic.
pub(crate) const KERNEL_ARGS: &str = "console=tty0 console=ttyS0,115200 no_timer_check net.ifnames=0 mitigations=off nokaslr tsc=reliable audit=0 transparent_hugepage=never quiet";

/// Turns the unpacked minimal system at `root` into the base of a node.
pub(crate) fn prepare(root: &Path, variant: ImageVariant) -> Result<()> {
    let grub = format!(
        "GRUB_DEFAULT=0\nGRUB_TIMEOUT=1\nGRUB_DISTRIBUTOR=Debian\nGRUB_CMDLINE_LINUX=\"{KERNEL_ARGS}\"\nGRUB_TERMINAL=\"console serial\"\nGRUB_SERIAL_COMMAND=\"serial --unit=0 --speed=115200\"\nGRUB_DISABLE_OS_PROBER=true\n"
    );
    write_file(root, "/etc/default/grub", 0o644, grub)?;

    write_file(
        root,
        "/etc/initramfs-tools/initramfs.conf",
        0o644,
        "MODULES=list\nBUSYBOX=y\nCOMPRESS=gzip\nDEVICE=\nNFSROOT=auto\nRUNSIZE=10%\nFSTYPE=ext3\n",
    )?;
    write_file(
        root,
        "/etc/initramfs-tools/modules",
        0o644,
        "virtio_pci\nvirtio_blk\nvirtio_scsi\nata_piix\nsd_mod\ndm_mod\next4\n",
    )?;
    write_file(
        root,
        "/etc/initramfs-tools/conf.d/resume",
        0o644,
        "RESUME=none\n",
    )?;
    write_file(
        root,
        "/etc/acpi/events/powerbtn",
        0o644,
        "event=button/power.*\naction=/sbin/poweroff\n",
    )?;

    if !variant.has_postfix() {
        write_file(root, "/usr/sbin/postfix", 0o755, POSTFIX_STANDIN)?;
        write_file(root, "/usr/sbin/postsuper", 0o755, POSTFIX_STANDIN)?;
        write_file(root, "/etc/postfix/dynamicmaps.cf", 0o644, "")?;
    }
    if variant.has_services() {
        coarsen_timers(root)?;
    }

    strict::install_wrappers(root, strict::NODE_WRAPPERS)?;
    write_file(root, "/etc/hostname", 0o644, "base\n")?;
    write_file(root, "/etc/resolv.conf", 0o644, "")?;

    let inittab = root.join("etc/inittab");
    let text = std::fs::read_to_string(&inittab).context("reading inittab")?;
    // One getty on the screen and one on the serial console are enough, and each costs memory.
    let kept: Vec<&str> = text
        .lines()
        .filter(|line| {
            !["2:23", "3:23", "4:23", "5:23", "6:23"]
                .iter()
                .any(|tty| line.starts_with(tty))
        })
        .collect();
    write_file(
        root,
        "/etc/inittab",
        0o644,
        kept.join("\n") + "\nT0:23:respawn:/sbin/getty -L ttyS0 115200 vt100\n",
    )?;

    // The stock cman starts corosync itself.
    for level in 0..=6 {
        let directory = root.join(format!("etc/rc{level}.d"));
        for entry in std::fs::read_dir(&directory)
            .with_context(|| format!("listing {}", directory.display()))?
        {
            let path = entry.context("listing run levels")?.path();
            if path
                .file_name()
                .is_some_and(|name| name.to_string_lossy().ends_with("corosync"))
            {
                crate::cache::remove(&path)?;
            }
        }
    }

    // Each node needs host keys of its own; the real packages make them when they are installed.
    for entry in std::fs::read_dir(root.join("etc/ssh")).context("listing /etc/ssh")? {
        let path = entry.context("listing /etc/ssh")?.path();
        if path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("ssh_host_"))
        {
            crate::cache::remove(&path)?;
        }
    }
    write_file(
        root,
        "/etc/init.d/lab-ssh-keys",
        0o755,
        SSH_KEYS_INIT_SCRIPT,
    )?;
    std::os::unix::fs::symlink(
        "../init.d/lab-ssh-keys",
        root.join("etc/rcS.d/S19lab-ssh-keys"),
    )
    .context("linking lab-ssh-keys")?;
    Ok(())
}

/// Diverts those daemons, so that dpkg installs them behind [`COARSE_TIMERS`].
fn coarsen_timers(root: &Path) -> Result<()> {
    let mut diversions = std::fs::read_to_string(root.join("var/lib/dpkg/diversions"))
        .with_context(|| format!("reading var/lib/dpkg/diversions in {}", root.display()))?;
    for (directory, name) in [
        ("sbin", "mfschunkserver"),
        ("sbin", "mfsmetalogger"),
        ("bin", "mfsmount"),
    ] {
        let path = format!("/usr/{directory}/{name}");
        write_file(root, &path, 0o755, COARSE_TIMERS)?;
        diversions.extend([&path, "\n/usr/libexec/", name, "\n:\n"]);
    }
    write_file(root, "/var/lib/dpkg/diversions", 0o644, diversions)
}

const SSH_KEYS_INIT_SCRIPT: &str = "#!/bin/sh
# A stand-in for what openssh-server does when it is installed: makes the host keys of this machine. PVE shares RSA alone.
### BEGIN INIT INFO
# Provides:          lab-ssh-keys
# Required-Start:    $local_fs
# Required-Stop:
# Default-Start:     S
# Default-Stop:
# Short-Description: host keys of the lab's node
### END INIT INFO
for kind in 'ecdsa -b 256' 'rsa -b 2048'; do
    key=/etc/ssh/ssh_host_${kind%% *}_key
    # shellcheck disable=SC2086
    [ -e \"$key\" ] || ssh-keygen -q -t $kind -N '' -f \"$key\"
done
";
