//! A stand-in for `pvesh`, with a few paths of the API and only JSON as its output.
//!
//! From transcript 03: /cluster/backup and /cluster/status. Read in the source: the other paths.

mod backup;
mod cluster;
mod download;
mod firewall;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::guests::{self, boot};
use super::options::Options;
use super::{ha, zfs};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::failure::die;
use crate::host::Host;

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    args.take_flag("--nooutput");
    let format = args
        .take_value("--output-format")
        .or_else(|| args.take_value("-output-format"))
        .or_else(|| {
            args.take_flag("--output-format=json")
                .then(|| "json".into())
        });
    let (method, path) = args
        .take_first()
        .zip(args.take_first())
        .context("400 not enough arguments")?;

    if let Some(mut answer) = call(host, &method, &path, &args.remaining)? {
        ensure!(
            format.as_deref() == Some("json"),
            "the stand-in of pvesh needs --output-format json"
        );
        answer.sort_all_objects();
        println!("{answer}");
    }
    Ok(0)
}

/// Returns the answer, if the call has one.
fn call(host: &Host, method: &str, path: &str, args: &[String]) -> Result<Option<Value>> {
    let parse = |known: &str| Options::parse("pvesh [OPTIONS]", known, args);
    let is_local = |node: &str| node == "localhost" || node == host.name();
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();

    if method == "get" {
        let options = parse(if path.ends_with("resources") {
            "type"
        } else {
            ""
        })?;
        return Ok(Some(match parts[..] {
            ["cluster", "backup"] => backup::list(host).into(),
            ["cluster", "backup", id] => backup::find(host, id)?,
            ["cluster", "status"] => cluster::status(host).into(),
            ["cluster", "ha", "status", "current"] => ha::tool::current_status(host).into(),
            ["cluster", "resources"] => cluster::resources(host, &options)?.into(),
            ["nodes", node, "qemu"] if is_local(node) => guests::list(host, GuestKind::Qemu).into(),
            ["nodes", node, "lxc"] if is_local(node) => guests::list(host, GuestKind::Lxc).into(),
            _ => return Err(no_handler(method, path)),
        }));
    }

    match (method, &parts[..]) {
        ("create", ["cluster", "backup"]) => backup::create(host, parse(&backup::options("id"))?)?,
        ("set", ["cluster", "backup", id]) => {
            backup::update(host, id, parse(&backup::options("delete"))?)?;
        }
        ("delete", ["cluster", "backup", id]) => backup::delete(host, id)?,
        ("create", ["cluster", "firewall", "rules"]) => {
            firewall::create_rule(host, &parse(firewall::RULE_OPTIONS)?)?;
        }
        ("create", ["nodes", node, "disks", "zfs"]) if is_local(node) => {
            zfs::create_pool(host, &parse("devices name raidlevel")?)?;
        }
        ("create", ["nodes", node, "storage", id, "download-url"]) if is_local(node) => {
            download::download_url(host, id, &parse(download::OPTIONS)?)?;
        }
        ("create", ["nodes", node, "startall"]) if is_local(node) => {
            parse("")?;
            boot::start_all(host)?;
        }
        ("create", ["nodes", node, "stopall"]) if is_local(node) => {
            parse("")?;
            boot::stop_all(host);
        }
        _ => return Err(no_handler(method, path)),
    }
    Ok(None)
}

fn no_handler(method: &str, path: &str) -> anyhow::Error {
    die(1, format!("No '{method}' handler defined for '{path}'"))
}
