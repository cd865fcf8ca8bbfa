//! A stand-in for `vzdump`: it archives disks only of guests that are really run, and never deletes an archive. It
//! reports jobs by mail only, and only to a given address; then it reports each one, good or bad.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};

use super::{all, disks, find};
use crate::args::Args;
use crate::db::vm::Kind;
use crate::host::Host;
use crate::{pvesm, vma};

/// One vzdump at a time on a node.
const LOCK: &str = "/var/run/vzdump.lock";

/// All options of 3.2; `mailnotification` came later.
const OPTIONS: [&str; 19] = [
    "all",
    "bwlimit",
    "compress",
    "dumpdir",
    "exclude",
    "exclude-path",
    "ionice",
    "lockwait",
    "mailto",
    "maxfiles",
    "mode",
    "node",
    "quiet",
    "remove",
    "script",
    "stdexcludes",
    "stopwait",
    "storage",
    "tmpdir",
];

/// Runs one job.
pub fn run(args: &Args) -> Result<u8> {
    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }
    let host = Host::new();
    let (mut ids, options) = words(&args.words)?;
    let is_on = |name: &str| options.get(name).is_some_and(|value| value == "1");
    if is_on("all") {
        let excluded: Vec<&str> = options.get("exclude").map_or("", String::as_str).split(',').collect();
        ids = all(&host, Kind::Qemu).iter().map(|guest| guest.id.to_string()).collect();
        ids.retain(|id| !excluded.contains(&id.as_str()));
    } else {
        ids.retain(|id| !is_elsewhere(&host, id));
        // Another node backs them up.
        if ids.is_empty() {
            return Ok(0);
        }
    }
    let file = File::create(host.path(LOCK)).with_context(|| format!("can't open lock on file '{LOCK}'"))?;
    let _turn = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
    let storage = options.get("storage").map_or("local", String::as_str);
    let mut report = String::new();
    let mut errors = 0;
    for id in ids {
        let said = match backup(&host, &id, storage) {
            Ok(()) => format!("INFO: Finished Backup of VM {id}\n"),
            Err(error) => {
                errors += 1;
                format!("ERROR: Backup of VM {id} failed - {error:#}\n")
            }
        };
        if !is_on("quiet") {
            eprint!("{said}");
        }
        report += &said;
    }
    if let Some(address) = options.get("mailto") {
        mail(&host, address, errors == 0, &report)?;
    }
    if errors > 0 && !is_on("quiet") {
        eprintln!("job errors");
    }
    Ok(if errors > 0 { 255 } else { 0 })
}

/// The guests, and the options with their values.
fn words(words: &[String]) -> Result<(Vec<String>, BTreeMap<String, String>)> {
    let (mut ids, mut options) = (Vec::new(), BTreeMap::new());
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let Some(name) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            ids.extend(word.split(',').map(str::to_owned));
            continue;
        };
        if !OPTIONS.contains(&name) {
            bail!("Unknown option: {name}\n400 unable to parse option");
        }
        let value = words.next_if(|next| !next.starts_with('-')).map_or("1", String::as_str);
        options.insert(name.to_owned(), value.to_owned());
    }
    Ok((ids, options))
}

/// Does the guest belong to another node? A guest that no node has is looked for here.
fn is_elsewhere(host: &Host, id: &str) -> bool {
    let text = std::fs::read_to_string(host.path("/etc/pve/.vmlist")).unwrap_or_default();
    let list: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    list["ids"][id]["node"].as_str().is_some_and(|node| node != host.name())
}

fn backup(host: &Host, id: &str, storage: &str) -> Result<()> {
    let guest = find(host, Kind::Qemu, id).map_err(|_| anyhow::anyhow!("unable to find VM '{id}'"))?;
    let folder = pvesm::path_of(host, storage)?.join("dump");
    guest.lock(true)?;
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let time = now.trim_end_matches('Z').replace(['-', ':'], "_").replace('T', "-");
    let [part, file] = ["dat", "vma"].map(|ending| folder.join(format!("vzdump-qemu-{id}-{time}.{ending}")));
    let done = match guest.real_disk(host) {
        Some(disk) => guest.paused(host, || disks::pack(&guest.text, &disk, &part)),
        None => vma::archive(&[("qemu-server.conf", guest.text.as_bytes())], *b"lab archive only")
            .and_then(|bytes| Ok(std::fs::write(&part, bytes)?)),
    };
    let done = done
        .and_then(|()| Ok(std::fs::rename(&part, &file)?))
        .with_context(|| format!("writing {}", file.display()));
    find(host, Kind::Qemu, id)?.lock(false)?;
    done
}

fn mail(host: &Host, address: &str, is_good: bool, report: &str) -> Result<()> {
    let mut command = host.command("sendmail");
    let mut child = command.args(["-B", "8BITMIME", address]).stdin(Stdio::piped()).spawn();
    let child = child.as_mut().map_err(|error| anyhow::anyhow!("unable to open 'sendmail' - {error}"))?;
    let state = if is_good { "backup successful" } else { "backup failed" };
    let text =
        format!("TO: {address}\nSUBJECT: vzdump backup status ({}) : {state}\n\n{report}", host.name());
    if let Some(mut input) = child.stdin.take() {
        input.write_all(text.as_bytes()).context("writing a mail")?;
    }
    child.wait().context("waiting for sendmail").map(drop)
}
