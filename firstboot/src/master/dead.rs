//! `cias dead`: a person says that a node is off, so that its guests start elsewhere.

use std::io::BufRead;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::guard::view::View;
use super::steward::LOG;
use super::steward::channel::Channel;
use super::steward::serve::{Request, ask};
use crate::cluster::conf;
use crate::host::command;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::site::{Site, installed};

/// Tells the Master, once the node's name was read from `answer` again.
pub fn run(root: &Sysroot, node: &str, mut answer: impl BufRead) -> Result<String> {
    command::logged(root, "cias dead", LOG, |_| {
        let site = installed::load(root)?;
        let nodes = conf::nodes(root);
        let is_named = |name: &str, typed: &str| {
            typed
                .trim()
                .split('.')
                .next()
                .is_some_and(|typed| typed.eq_ignore_ascii_case(name))
        };
        let name = nodes
            .iter()
            .find(|name| is_named(name, node))
            .ok_or_else(|| {
                Class::BadInput.error(format!(
                    "found the node {node:?}, wanted one of the cluster: {}",
                    nodes.join(", ")
                ))
            })?;
        let master = View::read(root).and_then(|view| view.leader()?.1.address);
        let master = master.ok_or_else(|| {
            Class::TryLater.error("no elected Master is heard: `cias status` tells why")
        })?;
        eprintln!(
            "The virtual machines that ran on {name}, and all guests that start at its boot, are started on other nodes.\n\
             Those with a disk on {name} are RESTORED from their last backup, without the changes since.\n\
             If it is only cut off, they RUN TWICE AND DESTROY THEIR DISKS. Make sure that it is off.\n\
             Type its name to go on:"
        );
        let mut typed = String::new();
        answer.read_line(&mut typed).context("reading the answer")?;
        let refused = |why: String| Class::Refused.error(format!("no guest is moved: {why}"));
        if !is_named(name, &typed) {
            return Err(refused(format!(
                "found the answer {:?}, wanted {name}",
                typed.trim()
            )));
        }
        declare(&site, master, name)?;
        Ok(format!(
            "the Master takes the guests of {name} within a minute; a mail and its {LOG} tell where they run"
        ))
    })
}

/// Tells the Master at this address that the node `name` is off. It refuses if it knows better.
pub fn declare(site: &Site, master: Ipv4Addr, name: &str) -> Result<()> {
    let mut channel = Channel::connect(master, &site.secrets.key, &|_| true)?;
    channel.say(&Request::Dead(name.to_owned()))?;
    channel
        .hear::<Result<(), String>>()?
        .map_err(|why| Class::Refused.error(format!("no guest is moved: {why}")))
}

/// Has the Master at this address restore the guests with a local disk of the unreachable node `name`. It refuses
/// unless that is due and the node has surely frozen them, and returns once their moves are written.
pub fn request_restore(site: &Site, master: Ipv4Addr, name: &str) -> Result<()> {
    let mut channel = Channel::connect(master, &site.secrets.key, &|_| true)?;
    ask(&mut channel, &Request::Restore(name.to_owned()))
}
