//! Finding out what is wrong: [`doctor`], and `cias support`, which writes a bundle of logs and
//! facts without any secret.

mod bundle;
pub mod doctor;
mod filter;
mod marks;
mod part;
mod secrets;
pub(crate) mod sources;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use cias_platform::pmxcfs::{MEMBERS_FILE, MOUNT_POINT};
use cias_platform::programs::quiet_runner;
use serde::Serialize;

use crate::converge::plan;
use crate::facts::disks::Source;
use crate::facts::packages;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::{Sysroot, System};
use crate::host::{files, modes};
use crate::install::survey::Survey;
use crate::status::Status;

use bundle::Bundle;
pub use bundle::Item;
use filter::Filter;

/// How long `/etc/pve` may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// Where the bundle is written; by default below `/root`.
    pub out: Option<PathBuf>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Written {
    /// The version of this JSON format.
    pub schema: u32,
    pub path: PathBuf,
    /// In bytes.
    pub size: u64,
    /// What is in the bundle, and what is not and why.
    pub manifest: Vec<Item>,
}

/// Writes the bundle. Whatever is missing is listed in it and is no error.
pub fn support(request: &Request) -> Result<Written> {
    request.root.needs_root("cias support")?;
    let (root, pmxcfs_error) = answering(&request.root);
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

    let scratch_directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };

    // The site's secrets are left out when it is serialised.
    let site = crate::site::installed::load(&root);
    let filter = secrets::filter(&root, site.as_ref().ok())?;
    let mut manifest = Vec::new();
    // The bundle has no secret, so a USB drive without file modes will do. The mode is set before
    // the first write.
    files::write_by(&path, 0o644, |out| {
        match modes::set(out, 0o600) {
            Err(error) if Class::of(&error) == Class::Refused => log::warn!(
                "{}: others can read it there, since that file system keeps no modes: no secret is in it, but names and addresses are",
                path.display()
            ),
            set => set?,
        }
        let mut bundle = Bundle::new(out, scratch_directory, &name, &filter)?;
        if let Some(pmxcfs_error) = pmxcfs_error {
            bundle.text(MOUNT_POINT, Err(pmxcfs_error))?;
        }
        manifest = gather(&root, site, &filter, bundle)?;
        Ok(())
    })?;

    let bytes = path
        .metadata()
        .with_context(|| format!("reading {}", path.display()))?
        .len();
    log::info!(
        "{bytes} bytes; look into it before you send it: names, addresses and public keys are in it"
    );
    Ok(Written {
        schema: 1,
        path,
        size: bytes,
        manifest,
    })
}

/// Leaves `/etc/pve` out if it does not answer: a bundle is most needed on a node that hangs.
fn answering(root: &Sysroot) -> (Sysroot, Option<anyhow::Error>) {
    let call = Command::new("/bin/cat")
        .arg(root.path(MEMBERS_FILE).display().to_string())
        .limit(ANSWER);
    match quiet_runner().output(&call) {
        Ok(_) => (root.clone(), None),
        Err(error) => (
            root.without(MOUNT_POINT),
            Some(error.context(format!("{MOUNT_POINT} does not answer and is left out"))),
        ),
    }
}

fn gather(
    root: &Sysroot,
    site: Result<crate::site::Site>,
    filter: &Filter,
    mut bundle: Bundle,
) -> Result<Vec<Item>> {
    let log_progress = |item: &str| log::info!("support: {}", filter.text(item));
    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    let source = Source::machine(&runner).below(root);

    log_progress("status, facts, plan and site");
    bundle.text("site.json", site.and_then(|site| json(&site)))?;
    bundle.text(
        "status.json",
        Status::read(root).and_then(|status| json(&status)),
    )?;
    let survey = {
        let _muted = cias_host::logging::mute();
        Survey::gather(&system, &source)
    };
    bundle.text("facts.json", survey.and_then(|survey| json(&survey)))?;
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
        log_progress(&source.path);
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

/// The command prints only the path, so that a script can use it.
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
