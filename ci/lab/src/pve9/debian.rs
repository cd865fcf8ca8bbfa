//! Debian 13 from this machine's mirror: the only stage that needs the network.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::packages::DEBIAN_PACKAGES;
use crate::base::{BuildWorkspace, make_atomically, sources, write_file};
use crate::cache;

pub(super) const SUITE: &str = "trixie";

/// What the base system holds beside minimal Debian. The installer runs on it too.
const BASE_PACKAGES: &str = "\
    apt debian-archive-keyring ca-certificates systemd systemd-sysv udev dbus login kmod procps psmisc cron logrotate tzdata \
    util-linux-extra corosync ifupdown2 iproute2 iputils-ping bridge-utils ethtool iptables nftables openssh-server openssl chrony postfix \
    rsync wget zstd nfs-common fuse3 lvm2 thin-provisioning-tools e2fsprogs dosfstools gdisk squashfs-tools \
    grub2-common grub-pc-bin grub-efi-amd64-bin grub-efi-amd64-signed shim-signed efibootmgr";

/// What is left out of the packages, because an emulated server unpacks slowly.
const EXCLUDED_PATHS: &str = "\
    /usr/share/doc/* /usr/share/man/* /usr/share/locale/* /usr/share/info/* /usr/share/lintian/* /usr/share/bash-completion/* \
    /usr/share/zsh/* /usr/lib/x86_64-linux-gnu/gconv/* /usr/lib/udev/hwdb.d/* /usr/lib/grub/x86_64-efi/monolithic/*";

/// Takes the kernel's package without installing it.
const DOWNLOAD_KERNEL: &str = r#"export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG
    apt-get -q download "$(apt-cache depends linux-image-amd64 | sed -n "s/.*Depends: //p" | head -n 1)" && mv linux-image-*.deb kernel.deb"#;

/// A directory with `root.tar`, `kernel.deb` and `debian.sources`. It is kept until the list of
/// packages or the mirror changes: like a released ISO, it does not follow Debian's updates.
pub(super) fn ensure(workspace: &BuildWorkspace) -> Result<PathBuf> {
    let mut packages: Vec<&str> = BASE_PACKAGES.split(' ').collect();
    packages.extend(DEBIAN_PACKAGES);
    packages.sort_unstable();
    packages.dedup();
    let packages = packages.join(",");

    let host_suite = workspace.shell(". /etc/os-release && echo -n \"$VERSION_CODENAME\"")?;
    let apt_sources = sources::for_release(&workspace.apt_sources()?, &host_suite, SUITE);
    ensure!(
        !apt_sources.is_empty(),
        "/etc/apt names no Debian mirror for {host_suite}"
    );

    let excludes: Vec<String> = EXCLUDED_PATHS
        .split(' ')
        .map(|path| format!("--dpkgopt='path-exclude={path}'"))
        .collect();
    let bootstrap = format!(
        "mmdebstrap --quiet --variant=minbase --include={packages} --dpkgopt=force-unsafe-io {} \
         --aptopt=\"$(apt-config dump Acquire::Check-Valid-Until Acquire::Check-Date)\" \
         --customize-hook='{DOWNLOAD_KERNEL}' {SUITE} root.tar debian.sources",
        excludes.join(" ")
    );

    let key = cache::key(&[bootstrap.as_bytes(), apt_sources.as_bytes()]);
    let directory = workspace.cache.join(format!("pve9-debian-{key}"));
    make_atomically(&directory, |part| {
        write_file(part, "debian.sources", 0o644, &apt_sources)?;
        workspace
            .shell_in(part, &bootstrap)
            .context("running mmdebstrap")?;
        Ok(())
    })?;
    Ok(directory)
}
