//! Stand-ins for the programs of Proxmox VE 9, on a node with systemd and the real corosync 3.
//!
//! Each file says which behaviour is from a transcript in tests/transcripts/pve-9, and which was
//! only read in Proxmox's sources. The deliberate differences:
//! - pmxcfs is that of 3.2's stand-ins, with its format of config.db and its TCP port 5407. It asks
//!   corosync's tools for the members and the quorum.
//! - All RSA keys have 2048 bits, and times are UTC.
//! - There is no API daemon, so `pvecm add` joins only by ssh, and no scheduler runs backup jobs.
//! - A guest is a process that runs no system. Volumes exist only in directories and on Ceph.
//! - Options that the stand-ins lack are refused like unknown ones, and none can be abbreviated.

mod cephfs;
pub mod corosync_conf;
pub mod guests;
pub mod ha;
mod lock;
pub mod membership;
mod nodes;
mod options;
mod pvecm;
mod pvesh;
mod pvesm;
pub mod pvestatd;
mod pveum;
pub mod rbd;
mod sections;
pub mod storage;
mod zfs;

use anyhow::{Context, Result, bail};

use crate::args::Args;
use crate::etc_pve;
use crate::failure::die;
use crate::host::Host;

/// A stand-in for one of Proxmox's Perl programs, which all need pmxcfs.
type PerlProgram = fn(&Host, Args) -> Result<u8>;

pub fn run(args: Args) -> Result<u8> {
    let host = Host::new();
    let program: PerlProgram = match args.program.as_str() {
        "pmxcfs" => return crate::pmxcfs::run(args),
        "create_pmxcfs_db" => return crate::createdb::run(&args),
        "vma" => return crate::vma::run(args),
        "kvm" => return crate::guests::kvm::run(args),
        "pvebanner" => return write_banner(&host),
        "pvestatd" => return pvestatd::run(&host),
        "pve-ha-crm" => return ha::crm::run(&host),
        "pve-ha-lrm" => return ha::lrm::run(&host),
        "watchdog-mux" => return ha::watchdog::run_multiplexer(&host),
        "ha-manager" => ha::tool::run,
        "lxc-stop" => guests::pct::lxc_stop,
        "pvecm" => pvecm::run,
        "pvesm" => pvesm::run,
        "pveum" => pveum::run,
        "pvesh" => pvesh::run,
        "qm" => guests::qm::run,
        "qmrestore" => guests::restore::qmrestore,
        "pct" => guests::pct::run,
        "vzdump" => guests::vzdump::run,
        other => bail!("found {other:?}, which is no stand-in for Proxmox VE 9"),
    };

    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }
    // Read in the source. The exit code is ECONNREFUSED.
    if !etc_pve::is_mounted(&host) {
        for attempt in 1..=3 {
            eprintln!("ipcc_send_rec[{attempt}] failed: Connection refused");
        }
        return Err(die(
            111,
            "Unable to load access control list: Connection refused",
        ));
    }
    program(&host, args)
}

/// Replaces /etc/issue, with nothing if the node's name has no address (read in the source).
fn write_banner(host: &Host) -> Result<u8> {
    let banner = host.resolve(&host.name()).map(|address| {
        format!("\nA stand-in for the Proxmox Virtual Environment: https://{address}:8006/\n\n")
    });
    std::fs::write(host.path("/etc/issue"), banner.unwrap_or_default())
        .context("writing /etc/issue")?;
    Ok(0)
}

/// A file's text; a missing file counts as empty.
fn read_text(host: &Host, path: &str) -> String {
    std::fs::read_to_string(host.path(path)).unwrap_or_default()
}

/// A file of JSON; `null` if it is missing or invalid.
fn read_json(host: &Host, path: &str) -> serde_json::Value {
    serde_json::from_str(&read_text(host, path)).unwrap_or_default()
}

/// The exit code of a program that a stand-in runs in its own place.
fn run_instead(host: &Host, program: &str, args: &[&str]) -> Result<u8> {
    let status = host.command(program).args(args).status();
    let code = status.with_context(|| format!("running {program}"))?.code();
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(255))
}
