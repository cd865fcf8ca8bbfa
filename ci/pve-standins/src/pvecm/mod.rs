//! A stand-in for `pvecm` (docs/dev/facts.md 16): the same checks, steps, texts and exit codes.

mod add;
mod certs;
mod create;
mod nodes;
mod options;

use std::path::Path;

use anyhow::{Context, Result, bail};
pub use certs::replace_with_symlink;
use options::{COMMANDS, PvecmArgs};

use crate::args::Args;
use crate::clusterconf::{AUTHKEY_PATH, ClusterConf};
use crate::db::store;
use crate::etc_pve;
use crate::getopt;
use crate::host::Host;

/// cluster.conf in the cluster file system.
pub const CLUSTER_CONF_PATH: &str = "/etc/pve/cluster.conf";

/// One run of pvecm.
pub struct Pvecm {
    host: Host,
    node_name: String,
    args: PvecmArgs,
}

pub fn run(mut args: Args) -> Result<u8> {
    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }

    let command = args.take_first().unwrap_or_default();
    let Some(spec) = getopt::find_command(COMMANDS, &command).filter(|spec| spec.name != "help")
    else {
        let is_help = "help".starts_with(&command) && !command.is_empty();
        let lines: Vec<String> = COMMANDS.iter().map(options::usage).collect();
        let text = format!(
            "USAGE: pvecm <COMMAND> [ARGS] [OPTIONS]\n       {}",
            lines.join("\n       ")
        );
        if is_help {
            println!("{text}");
            return Ok(0);
        }
        bail!("ERROR: unknown command '{command}'\n{text}");
    };

    let arguments = options::parse_args(spec, &args.remaining)?;
    let host = Host::new();
    let pvecm = Pvecm {
        node_name: host.name(),
        host,
        args: arguments,
    };
    if spec.name == "keygen" {
        Pvecm::keygen(Path::new(&pvecm.args.operand))?;
        return Ok(0);
    }

    etc_pve::require_mounted(&pvecm.host)?;
    match spec.name {
        "create" => pvecm.create(),
        "add" => pvecm.add(),
        "addnode" => pvecm.addnode(),
        "delnode" => pvecm.delnode(),
        "expected" => {
            let votes: Option<u32> = pvecm.args.operand.parse().ok().filter(|votes| *votes > 0);
            let votes = votes.with_context(|| {
                format!(
                    "400 Parameter verification failed.\nexpected: type check ('integer') failed - got '{}'",
                    pvecm.args.operand
                )
            })?;
            pvecm.cman_tool(&["expected", "-e", &votes.to_string()])
        }
        "updatecerts" => pvecm.updatecerts(),
        name => pvecm.cman_tool(&[name]),
    }
}

/// Makes the cluster's keys and this node's certificate, where they are missing.
pub fn create_certificates(force: bool) -> Result<()> {
    let host = Host::new();
    let pvecm = Pvecm {
        node_name: host.name(),
        host,
        args: PvecmArgs::default(),
    };
    pvecm.create_certificates(force)
}

impl Pvecm {
    fn cman_tool(&self, args: &[&str]) -> Result<u8> {
        let status = self
            .host
            .command("cman_tool")
            .args(args)
            .status()
            .context("running cman_tool")?;
        Ok(status
            .code()
            .and_then(|code| u8::try_from(code).ok())
            .unwrap_or(255))
    }

    /// Writes a key of 128 random bytes.
    fn keygen(path: &Path) -> Result<()> {
        let mut key = [0; 128];
        getrandom::fill(&mut key)
            .ok()
            .context("no random numbers")?;
        store::write_atomically(path, &key, 0o400)
    }

    fn read_cluster_conf(&self) -> Result<ClusterConf> {
        let path = self.host.path(CLUSTER_CONF_PATH);
        let text = std::fs::read_to_string(&path)
            .with_context(|| format!("reading {CLUSTER_CONF_PATH}"))?;
        ClusterConf::parse(&text)
    }

    /// Replaces a file in /etc/pve.
    fn write(&self, path: &str, bytes: &[u8]) -> Result<()> {
        etc_pve::require_mounted(&self.host)?;
        etc_pve::write(&self.host.path(path), bytes)
    }

    /// Runs a service's init script.
    fn run_init_script(&self, name: &str, action: &str) -> Result<()> {
        self.host.run(&format!("/etc/init.d/{name}"), &[action])
    }

    /// Runs the init script of a service that may be missing. Like the real pvecm, ignores a
    /// failure.
    fn run_init_script_if_present(&self, name: &str, action: &str) {
        if self.host.path(&format!("/etc/init.d/{name}")).exists() {
            let _ = self.run_init_script(name, action);
        }
    }

    fn key_exists(&self) -> bool {
        self.host.path(AUTHKEY_PATH).exists()
    }
}
