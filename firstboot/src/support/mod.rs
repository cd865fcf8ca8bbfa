//! `cias support`: writes a bundle of logs and facts without any secret.

mod bundle;
mod excerpt;
mod secrets;
pub(crate) mod sources;
mod system_log;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use cias_health::status::NodeStatus;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::{files, modes};
use cias_machine::facts::disks::DiskSource;
use cias_machine::install::survey::Survey;
use cias_platform::cluster::members::Members;
use cias_platform::pmxcfs::{MOUNT_POINT, TICKET_PUBLIC_KEY};
use cias_platform::programs::quiet_runner;
use cias_platform::{init, packages};
use cias_setup::plan;
use cias_site::redact::SecretFilter;
use serde::Serialize;

use self::bundle::BundleWriter;
use self::system_log::SystemLogFilter;

pub(crate) use bundle::ManifestEntry;

/// How long `/etc/pve` may take to answer.
const PMXCFS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize)]
pub struct WrittenBundle {
    /// The version of this JSON format.
    pub(crate) schema: u32,
    pub path: PathBuf,
    /// In bytes.
    pub(crate) size: u64,
    /// What is in the bundle, and what is not and why.
    pub(crate) manifest: Vec<ManifestEntry>,
}

/// Writes the bundle to `out`, by default below `/root`. Whatever is missing is listed in it and is
/// no error.
pub fn write_support_bundle(root: &Sysroot, out: Option<PathBuf>) -> Result<WrittenBundle> {
    root.require_root("cias support")?;
    let (root, pmxcfs_error) = root_without_hanging_pmxcfs(root);
    let name = bundle_name(
        root.read_trimmed("/proc/sys/kernel/hostname").as_deref(),
        SystemTime::now(),
    );
    let path = out.unwrap_or_else(|| root.path("/root").join(format!("{name}.tar.gz")));
    if path.symlink_metadata().is_ok() {
        return Err(ErrorClass::Refused.error(format!(
            "{} already exists: name another file with --out, or remove it",
            path.display()
        )));
    }

    // The site's secrets are left out when it is serialised.
    let site = cias_site::installed::load(&root);
    let filter = secrets::build_filter(&root, site.as_ref().ok())?;
    let mut manifest = Vec::new();
    // The bundle has no secret, so a USB drive without file modes will do. The mode is set before
    // the first write.
    files::write_with(&path, 0o644, |out| {
        match modes::set_mode(out, 0o600) {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Refused => log::warn!(
                "{}: others can read it there, since that file system keeps no modes: no secret is in it, but names and addresses are",
                path.display()
            ),
            set => set?,
        }
        let mut bundle = BundleWriter::new(out, files::parent_dir(&path), &name, &filter)?;
        if let Some(pmxcfs_error) = pmxcfs_error {
            bundle.add_text(MOUNT_POINT, Err(pmxcfs_error))?;
        }
        manifest = fill_bundle(&root, site, &filter, bundle)?;
        Ok(())
    })?;

    let bytes = path
        .metadata()
        .with_context(|| format!("reading {}", path.display()))?
        .len();
    log::info!(
        "{bytes} bytes; look into it before you send it: names, addresses and public keys are in it"
    );
    Ok(WrittenBundle {
        schema: 1,
        path,
        size: bytes,
        manifest,
    })
}

/// Leaves `/etc/pve` out if it does not answer: a bundle is most needed on a node that hangs.
fn root_without_hanging_pmxcfs(root: &Sysroot) -> (Sysroot, Option<anyhow::Error>) {
    // Any file will do that always exists and is not synthetic.
    let call = Command::new("/bin/cat")
        .arg(root.path(TICKET_PUBLIC_KEY).display().to_string())
        .timeout(PMXCFS_TIMEOUT);
    let answer = quiet_runner().output(&call);
    match answer.and_then(|_| Members::read_unless_down(root, PMXCFS_TIMEOUT)) {
        Ok(_) => (root.clone(), None),
        Err(error) => (
            root.hiding(MOUNT_POINT),
            Some(error.context(format!("{MOUNT_POINT} does not answer and is left out"))),
        ),
    }
}

fn fill_bundle(
    root: &Sysroot,
    site: Result<cias_site::Site>,
    filter: &SecretFilter,
    mut bundle: BundleWriter,
) -> Result<Vec<ManifestEntry>> {
    let log_progress = |item: &str| {
        log::info!(
            "support: {}",
            cias_host::text::line(&filter.redact_text(item))
        );
    };
    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    let source = DiskSource::of_this_server(&runner).with_root(root);

    log_progress("status, facts, plan and site");
    bundle.add_text("site.json", site.and_then(|site| to_json(&site)))?;
    // These three load the site file themselves, so that each has what its command would print.
    bundle.add_text(
        "status.json",
        NodeStatus::read(root).and_then(|status| to_json(&status)),
    )?;
    let survey = {
        let _muted = cias_host::logging::mute();
        Survey::gather(&system, &source)
    };
    bundle.add_text("facts.json", survey.and_then(|survey| to_json(&survey)))?;
    bundle.add_text(
        "plan.txt",
        plan::plan(root).map(|planned| plan::format_plan(&planned)),
    )?;
    bundle.add_text(
        "versions.txt",
        root.read_text(packages::DPKG_STATUS_FILE)
            .map(|status| sources::package_versions(&status)),
    )?;

    if let Some(print_log) = init::of(root).print_log() {
        log_progress("the system's log");
        let log = runner.run(&print_log).map(|output| {
            let mut filter = SystemLogFilter::default();
            let lines = output.stdout.split_inclusive('\n');
            lines.filter(|line| filter.keeps(line.as_bytes())).collect()
        });
        bundle.add_text("system.log", log)?;
    }

    for source in sources::files_to_bundle(root) {
        log_progress(&source.path);
        bundle.add_file(root, &source)?;
    }
    bundle.finish()
}

fn to_json(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string_pretty(value).context("writing JSON")? + "\n")
}

/// `cias-support-HOST-TIME`.
fn bundle_name(host: Option<&str>, now: SystemTime) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
    let host: String = host.unwrap_or("unknown").chars().filter(is_plain).collect();
    let time = humantime::format_rfc3339_seconds(now)
        .to_string()
        .replace(['-', ':'], "");
    format!("cias-support-{host}-{time}")
}

/// The command prints only the path, so that a script can use it.
pub fn bundle_path_line(written: &WrittenBundle) -> String {
    format!("{}\n", written.path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_named_after_host_and_time() {
        let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_hours(24);
        assert_eq!(
            bundle_name(Some("pve-a/0"), time),
            "cias-support-pve-a0-19700102T000000Z"
        );
    }
}
