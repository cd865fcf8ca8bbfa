//! Stand-ins for programs of Proxmox VE 3.2 that have no Debian package: pmxcfs, pvecm and cman,
//! which form a cluster; pvesm and vma; and qm, qmrestore, kvm, pvectl, vzdump, vzrestore and
//! startall for guests. All are one program, selected by the name it is called by, or by the first
//! argument in `pve-standins NAME ...`. On a node of Proxmox VE 9, those of [`pve9`] take their
//! place.
//!
//! Written from docs/dev/facts.md, not from Proxmox's code. The deliberate differences:
//! - config.db and its journal have a format of their own; the backup of `pvecm add` is a copy of
//!   config.db.
//! - Members talk over TCP (ports 5407, 5408) with an HMAC keyed by corosync.authkey; the lowest
//!   node id leads.
//! - Real corosync (knet) only finds the members. Quorum is computed by cman's rules in `cmand`,
//!   which cman's init script starts; that of votequorum is ignored. A node is a member once its
//!   `cmand` has answered.
//! - knet needs addresses, multicast did not: cluster.conf has them as `standin_address`, which
//!   `addnode` takes from the ssh connection. So a cut of UDP 5405 stands for a cut of multicast.
//! - knet forgets a deleted node: if that boots again, it only has a vote with the tests' fake
//!   corosync.
//! - cman also looks for a new /etc/cluster/cluster.conf by itself, not only on `cman_tool version
//!   -r`.
//! - The list of ciphers is today's, times are UTC, host keys other than RSA are shared if there is
//!   no RSA one, and more than 10000 files or 30 MiB is ENOSPC (not in the facts).
//! - pvesm knows the types dir and nfs, and no volumes; `vma create` makes archives without disks.
//! - fenced, `dlm_controld`, clvm, certificates' serial numbers, the cluster log and .rrd are empty
//!   or missing.
//!
//! tests/standins/contract replays recordings of the real programs against the stand-ins, and lists
//! those that the stand-ins cannot repeat.

mod args;
mod b64;
mod clock;
mod clusterconf;
mod cman;
mod createdb;
mod daemon;
mod db;
mod etc_pve;
mod failure;
mod fs;
mod getopt;
mod group;
mod guests;
mod host;
mod installer;
mod platform;
mod pmxcfs;
mod pve9;
mod pvecm;
mod pvesm;
mod quorum;
mod vma;
mod wire;

use std::io::Write;
use std::process::ExitCode;

use args::Args;
use platform::Platform;

const PROGRAM_NAMES: &str = "pmxcfs, create_pmxcfs_db, pvecm, pvesm, vma, qm, qmrestore, kvm, pvectl, vzdump, vzrestore, startall, cman_tool, cmand, cman-init";

fn main() -> ExitCode {
    let mut command_line = std::env::args();
    let called_as = command_line.next().unwrap_or_default();
    let mut program = called_as.rsplit('/').next().unwrap_or_default().to_owned();
    if program == "pve-standins" {
        program = command_line.next().unwrap_or_default();
    }
    let args = Args {
        program,
        remaining: command_line.collect(),
    };

    let result = match Platform::current() {
        Platform::Pve3 => run_pve3(args),
        Platform::Pve9 => pve9::run(args),
    };

    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(failure::exit_code(&error))
        }
    }
}

fn run_pve3(args: Args) -> anyhow::Result<u8> {
    let program = args.program.clone();
    match program.as_str() {
        "pmxcfs" => pmxcfs::run(args),
        "pvecm" => pvecm::run(args),
        "pvesm" => pvesm::run(args),
        "vma" => vma::run(args),
        "qm" => guests::tool::run(args, db::vm::GuestKind::Qemu),
        "pvectl" => guests::tool::run(args, db::vm::GuestKind::OpenVz),
        "qmrestore" => guests::restore::run(args),
        "kvm" => guests::kvm::run(args),
        "vzdump" => guests::vzdump::run(&args),
        "vzrestore" => guests::vzrestore::run(args),
        "startall" => guests::startall::run(&args),
        "cman_tool" => cman::tool::run(args),
        "cmand" => cman::daemon::run(args),
        "cman-init" => Ok(cman::init(args)),
        name if name.starts_with("proxmox-") => Ok(installer::run(args)),
        "create_pmxcfs_db" => createdb::run(&args),
        _ => Err(anyhow::anyhow!(
            "found {program:?}, wanted one of {PROGRAM_NAMES}"
        )),
    }
}

/// Writes a line to the daemon's log.
pub fn log(text: &str) {
    // `eprintln!` would panic if the log is on a full disk, where syslog only loses the line.
    let _ = writeln!(std::io::stderr(), "{}: {text}", std::process::id());
}

/// `uname -n` up to the first dot.
pub fn node_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}
