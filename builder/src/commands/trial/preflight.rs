//! Refuses a trial that cannot pass, before any VM starts.

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_site::{Site, ceph};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use rustix::fs::Access;

use super::server::{MASTER_MEMORY_MIB, memory_mib, named_servers, needs_full_size_master};
use super::{CHANGE_A_COPY, TAKEOVER_SERVERS, TrialStage, TryArgs};
use crate::io::host_tools::{self, CURL, QEMU, SETPRIV};
use crate::io::{output, runner, workdir};
use crate::payload::ceph::IsoVersions;
use crate::qemu::has_kvm;

/// The first release with `-netdev stream`.
const MIN_QEMU_VERSION: [u32; 2] = [7, 2];

/// What QEMU needs beside its guest's memory.
const QEMU_MEMORY_MIB: u64 = 256;

/// An estimate of how many times larger an installed system is than its ISO.
const UNPACKING_FACTOR: u64 = 4;

/// For each server's journals, logs and data disk.
const DATA_MIB: u64 = 1024;
const CEPH_DATA_MIB: u64 = 3072;

pub(super) fn check_site(args: &TryArgs, site: &Site) -> Result<()> {
    if args.last_stage() == TrialStage::Installed {
        return Ok(());
    }

    let servers = args.servers;
    let mode = site.enrol.mode.as_str();
    let mut capacity = site.possible_node_addresses().len();
    if mode == "list" {
        capacity = capacity.min(named_servers(site).len().max(1));
    }

    let conflict = if args.last_stage() == TrialStage::Takeover && servers < TAKEOVER_SERVERS {
        "a takeover needs three servers: give --servers 3, or --until green"
    } else if !site.status_page.enable {
        "the site has no status page to watch: set status_page.enable, or give --until installed"
    } else if servers > capacity {
        &format!(
            "the site's addresses or enrol.mode admit no {servers} servers: give --servers {capacity}"
        )
    } else if servers > 1 && ["window", "approve"].contains(&mode) && !args.keep {
        "with this enrol.mode, you must admit the servers: give --keep and run `cias enrol` over \
         ssh, or give --servers 1"
    } else if site.ceph.enable && servers < ceph::MIN_NODES {
        "Ceph needs three servers: give --servers 3, or --until installed"
    } else if site.ceph.enable
        && !IsoVersions::read(&args.iso, &[])?
            .missing_daemons()
            .is_empty()
    {
        if site.ceph_repository() == "enterprise" {
            "the VMs have no subscription to download Ceph with: add it with `build --packages`, \
             or give --until installed"
        } else if args.allow_repositories {
            return Ok(());
        } else {
            "Ceph is not on the ISO, so the nodes must download it: give --allow-repositories"
        }
    } else {
        return Ok(());
    };
    Err(ErrorClass::Usage.error(conflict))
}

/// Refuses a site whose Master or gateway VM cannot work in these VMs.
pub(super) fn check_needs_of_nodes(args: &TryArgs, site: &Site) -> Result<()> {
    if args.last_stage() == TrialStage::Installed {
        return Ok(());
    }

    let can_nest = has_kvm()
        && ["intel", "amd"].iter().any(|vendor| {
            let setting =
                std::fs::read_to_string(format!("/sys/module/kvm_{vendor}/parameters/nested"));
            setting.is_ok_and(|it| it.starts_with(['Y', '1']))
        });
    // An emulated processor shows AMD-V.
    let is_small = memory_mib(site, args) < MASTER_MEMORY_MIB || (has_kvm() && !can_nest);

    let need = if needs_full_size_master(site) && is_small {
        "without role.allow_small_master, a Master needs --memory 8192 and nested virtualisation"
    } else if site.gateway.is_some() && !can_nest {
        "the VM of gateway.kind needs KVM with nested virtualisation"
    } else if let Some(gateway) = &site.gateway
        && gateway.download.is_some()
    {
        "gateway.url cannot be reached, so the archive must come from `build --gateway` instead"
    } else {
        return Ok(());
    };
    Err(ErrorClass::Usage.error(format!(
        "{need}: give --until installed, or {CHANGE_A_COPY}"
    )))
}

pub(super) fn check_workstation(args: &TryArgs, site: &Site, report: &Path) -> Result<()> {
    host_tools::require(&[QEMU, SETPRIV])?;
    if args.allow_repositories {
        CURL.locate()?;
    }
    check_qemu_version()?;

    workdir::require_parent_directory("--report", report)?;
    if report.symlink_metadata().is_ok() {
        let message = format!(
            "--report: {} exists already: remove it, or name another",
            report.display()
        );
        return Err(ErrorClass::Refused.error(message));
    }
    let parent = report.with_file_name(".");
    rustix::fs::access(&parent, Access::WRITE_OK).map_err(|error| {
        ErrorClass::BadInput.error(format!(
            "--report: {} cannot be made: {error}",
            report.display()
        ))
    })?;

    let disks_mib = check_space(args, site)?;
    let mut needed_mib =
        args.servers as u64 * (u64::from(memory_mib(site, args)) + QEMU_MEMORY_MIB);
    if statfs(&args.disk_dir)?.filesystem_type() == TMPFS_MAGIC {
        needed_mib += disks_mib;
    }
    check_memory(needed_mib)?;

    if !has_kvm() {
        output::note(
            "KVM is missing, or you may not open /dev/kvm, so the servers are emulated. Expect \
             Proxmox's ISO to take an hour or more, with one busy core for each server. On a slow \
             computer the nodes may miss their timeouts, and no guest can start in them.",
        );
    }
    Ok(())
}

fn check_qemu_version() -> Result<()> {
    let banner = runner::uninterruptible()
        .run(&QEMU.command()?.arg("--version"))?
        .stdout;
    let mut words = banner
        .split_whitespace()
        .skip_while(|word| *word != "version");
    let version = words.nth(1).unwrap_or("of an unknown version");
    let numbers = version.split('.').map_while(|it| it.parse::<u32>().ok());
    if numbers.lt(MIN_QEMU_VERSION) {
        return Err(ErrorClass::MissingTool.error(format!(
            "found QEMU {version}, wanted 7.2 or later, as Debian 12 and Ubuntu 24.04 have it"
        )));
    }
    Ok(())
}

fn check_memory(needed_mib: u64) -> Result<()> {
    let table = std::fs::read_to_string("/proc/meminfo").context("reading /proc/meminfo")?;
    let mut words = table
        .split_whitespace()
        .skip_while(|word| *word != "MemAvailable:");
    let kib = words.nth(1).and_then(|number| number.parse::<u64>().ok());
    let mut available_mib = kib.context("/proc/meminfo has no MemAvailable")? >> 10;

    // In a container, that file describes the host.
    if let Ok(limit) = std::fs::read_to_string("/sys/fs/cgroup/memory.max")
        && let Ok(bytes) = limit.trim().parse::<u64>()
    {
        available_mib = available_mib.min(bytes >> 20);
    }
    if available_mib < needed_mib {
        return Err(ErrorClass::Refused.error(format!(
            "the VMs need {needed_mib} MiB of memory, and {available_mib} are available: free some, \
             or lower --memory or --servers"
        )));
    }
    Ok(())
}

/// Returns how many MiB the disks need.
fn check_space(args: &TryArgs, site: &Site) -> Result<u64> {
    let copies = 1 + u64::from(site.install.filesystem.is_mirror());
    let data_mib = if site.ceph.enable {
        CEPH_DATA_MIB
    } else {
        DATA_MIB
    };
    let system_mib = (args.iso.metadata()?.len() >> 20) * UNPACKING_FACTOR;
    let needed_mib = args.servers as u64 * (copies * system_mib + data_mib);

    let directory = args.disk_dir.display();
    let usage = rustix::fs::statvfs(&args.disk_dir)
        .map_err(|error| ErrorClass::BadInput.error(format!("--disk-dir: {directory}: {error}")))?;
    let free_mib = (usage.f_bavail * usage.f_frsize) >> 20;
    if free_mib < needed_mib {
        return Err(ErrorClass::Refused.error(format!(
            "the VMs' disks need {needed_mib} MiB, and the directory {directory} has {free_mib} free: \
             free some space, or name another with --disk-dir"
        )));
    }
    Ok(needed_mib)
}
