//! `cias dead`: the administrator declares that a node is off, so that its guests start elsewhere.

use std::io::BufRead;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::conf;
use cias_platform::{command, pmxcfs};
use cias_site::{Site, installed};

use super::elector::view::ElectorView;
use super::{MASTER_LOG, rpc};

/// Declares `node` dead to the Master. The administrator confirms by typing its name again.
pub fn run(root: &Sysroot, node: &str, mut input: impl BufRead) -> Result<String> {
    command::logged(root, "cias dead", MASTER_LOG, |_| {
        let site = installed::load(root)?;
        pmxcfs::require_mounted(root)?;
        let nodes = conf::configured_nodes(root);
        let name = nodes
            .iter()
            .find(|name| is_named(name, node))
            .ok_or_else(|| {
                ErrorClass::BadInput.error(format!(
                    "found the node {node:?}, wanted one of the cluster: {}",
                    nodes.join(", ")
                ))
            })?;
        let master = ElectorView::read_fresh(root).and_then(|view| view.leader()?.1.address);
        let master = master.ok_or_else(|| {
            ErrorClass::TryLater.error("no elected Master is heard: `cias status` shows why")
        })?;

        eprintln!(
            "The virtual machines that ran on {name}, and all guests that start at its boot, are started on other nodes.\n\
             Those with a disk on {name} are RESTORED from their last backup, without the changes since.\n\
             If it is only cut off, they RUN TWICE AND DESTROY THEIR DISKS. Make sure that it is off.\n\
             Type its name to go on:"
        );
        let mut typed = String::new();
        input.read_line(&mut typed).context("reading the answer")?;
        if !is_named(name, &typed) {
            return Err(refused(&format!(
                "found the answer {:?}, wanted {name}",
                typed.trim()
            )));
        }

        declare_dead(&site, master, name)?;
        Ok(format!(
            "the Master takes the guests of {name} within a minute; a mail and its {MASTER_LOG} show where they run"
        ))
    })
}

/// Is `typed` this node's name, with or without a domain?
fn is_named(name: &str, typed: &str) -> bool {
    let host_name = typed.trim().split('.').next();
    host_name.is_some_and(|host_name| host_name.eq_ignore_ascii_case(name))
}

fn refused(why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!("no guest is moved: {why}"))
}

/// Declares to the Master that the node `name` is off. The Master refuses if it has signs of life.
pub(crate) fn declare_dead(site: &Site, master: Ipv4Addr, name: &str) -> Result<()> {
    let client = rpc::Client::connect(master, &site.secrets.key, &|_| true)?;
    client.declare_dead(name)?.map_err(|why| refused(&why))
}

/// Asks the Master to restore the guests that have a local disk on the unreachable node `name`, and
/// returns once their moves are recorded. The Master refuses unless the restore is due and that
/// node has certainly frozen them.
pub(crate) fn request_restore(site: &Site, master: Ipv4Addr, name: &str) -> Result<()> {
    rpc::Client::connect(master, &site.secrets.key, &|_| true)?.restore_local_guests(name)
}
