//! `cias support`: writes a bundle of logs and facts for somebody who is asked for help, without any secret.

mod bundle;
pub mod doctor;
mod filter;
mod marks;
mod part;
mod secrets;
mod shown_site;
pub(crate) mod sources;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use serde::Serialize;

use crate::converge::plan;
use crate::facts::disks::Source;
use crate::facts::packages;
use crate::host::log::Log;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Host, Runner};
use crate::host::system::{Sysroot, System};
use crate::host::text::line;
use crate::host::{files, modes};
use crate::install::survey::Survey;
use crate::status::Status;

use bundle::Bundle;
pub use bundle::Item;
use filter::Filter;
pub use secrets::is_secret;
pub use shown_site::without_secrets;

/// The cluster's file system, and a file that it always has.
const PVE: &str = "/etc/pve";
const MEMBERS: &str = "/etc/pve/.members";

/// How long the cluster's file system may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

/// What `cias support` was asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// Where the bundle is written; by default below `/root`.
    pub out: Option<PathBuf>,
}

/// A bundle that was written.
#[derive(Clone, Debug, Serialize)]
pub struct Written {
    /// Version of this layout.
    pub schema: u32,
    /// Where it is.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size: u64,
    /// What is in it, and what is not and why.
    pub manifest: Vec<Item>,
}

/// Writes the bundle. Whatever is missing is listed in it and is no error.
pub fn support(request: &Request) -> Result<Written> {
    request.root.needs_root("cias support")?;
    let (root, silent) = answering(&request.root);
    let name = name(
        root.attribute("/proc/sys/kernel/hostname").as_deref(),
        SystemTime::now(),
    );
    let path = request
        .out
        .clone()
        .unwrap_or_else(|| root.path("/root").join(format!("{name}.tar.gz")));
    if path.symlink_metadata().is_ok() {
        return Err(Class::Refused.error(format!(
            "{}: found a file of that name, wanted none: name another one with --out, or remove it",
            path.display()
        )));
    }
    let beside = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let site = secrets::load(&root);
    let filter = secrets::filter(&root, site.as_ref().ok())?;
    let mut manifest = Vec::new();
    // It has no secret, so a USB stick without file modes will do. The mode is set before the first write.
    files::write_by(&path, 0o644, |out| {
        match modes::set(out, 0o600) {
            Err(error) if Class::of(&error) == Class::Refused => {
                eprintln!("{}", open_to_all(&path))
            }
            set => set?,
        }
        let mut bundle = Bundle::new(out, beside, &name, &filter)?;
        if let Some(silent) = silent {
            bundle.text(PVE, Err(silent))?;
        }
        manifest = gather(&root, site, &filter, bundle)?;
        Ok(())
    })?;
    let bytes = path
        .metadata()
        .with_context(|| format!("reading {}", path.display()))?
        .len();
    eprintln!(
        "cias: {bytes} bytes; look into it before you send it: names, addresses and public keys are in it"
    );
    Ok(Written {
        schema: 1,
        path,
        size: bytes,
        manifest,
    })
}

fn open_to_all(path: &Path) -> String {
    line(&format!(
        "cias: warning: {}: others can read it there, since that file system keeps no modes: no secret is in it, but names and addresses are",
        path.display()
    ))
}

/// Leaves the cluster's file system out if it does not answer: a bundle is most needed on a node that hangs.
fn answering(root: &Sysroot) -> (Sysroot, Option<anyhow::Error>) {
    let call = Command::new("/bin/cat")
        .arg(root.path(MEMBERS).display().to_string())
        .limit(ANSWER);
    match Host::new(|_| ()).output(&call) {
        Ok(_) => (root.clone(), None),
        Err(error) => (
            root.without(PVE),
            Some(error.context(format!("{PVE} does not answer and is left out"))),
        ),
    }
}

fn gather(
    root: &Sysroot,
    site: Result<crate::site::Site>,
    filter: &Filter,
    mut bundle: Bundle,
) -> Result<Vec<Item>> {
    let tell = |what: &str| eprintln!("cias: support: {}", line(&filter.text(what)));
    let log = Log::silent();
    let runner = Host::new(|line| log.note(line));
    let system = System {
        root: root.clone(),
        runner: &runner,
        log: &log,
    };
    let source = Source::machine(&runner).below(root);
    tell("status, facts, plan and site");
    bundle.text("site.json", site.and_then(|site| json(&site)))?;
    bundle.text(
        "status.json",
        Status::read(root).and_then(|status| json(&status)),
    )?;
    bundle.text(
        "facts.json",
        Survey::gather(&system, &source).and_then(|survey| json(&survey)),
    )?;
    bundle.text(
        "plan.txt",
        plan::plan(root).map(|planned| plan::show(&planned)),
    )?;
    bundle.text(
        "versions.txt",
        root.text(packages::FILE)
            .map(|status| sources::versions(&status)),
    )?;
    for source in sources::sources(root) {
        tell(&source.path);
        bundle.file(root, &source)?;
    }
    bundle.finish()
}

fn json(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string_pretty(value).context("writing JSON")? + "\n")
}

/// `cias-support-HOST-TIME`.
fn name(host: Option<&str>, now: SystemTime) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
    let host: String = host.unwrap_or("unknown").chars().filter(is_plain).collect();
    let time = humantime::format_rfc3339_seconds(now)
        .to_string()
        .replace(['-', ':'], "");
    format!("cias-support-{host}-{time}")
}

/// The output for people: only the path, so that a script can use it.
pub fn show(written: &Written) -> String {
    format!("{}\n", written.path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_named_after_host_and_time() {
        let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_hours(24);
        assert_eq!(
            name(Some("pve-a/0"), time),
            "cias-support-pve-a0-19700102T000000Z"
        );
    }
}
