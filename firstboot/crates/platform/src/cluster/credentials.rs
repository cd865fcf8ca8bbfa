//! What `pvecm` creates for a node once its cluster has quorum: the certificate of its web
//! interface, its host key where the other nodes look for it, and on Proxmox VE 3.2 the link
//! through which ssh reads those keys.
//!
//! A `pvecm add` that was interrupted before this leaves a member whose web interface does not work
//! and that no other node can reach by ssh. Proxmox's own scripts do not repair all of that
//! (docs/dev/facts.md 16). On Proxmox VE 9, even `pvecm create` leaves the host key out
//! (docs/dev/facts-pve-9.md 6.2). No exit code shows it, so the files are checked.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::ssh_keys::{PublicKeyLine, host_key_lines};
use cias_host::system::{Sysroot, System};

use super::members::Members;
use super::{pvecm, stack};
use crate::pmxcfs::{self, BACKUP_SCHEDULE, BACKUP_SCHEDULE_LINK, KNOWN_HOSTS};

/// How long `pvecm updatecerts` may take.
const UPDATECERTS_TIMEOUT: Duration = Duration::from_mins(3);

/// Services that read the certificate when they start.
pub(super) const CERTIFICATE_READERS: [&str; 2] = ["pvedaemon", "pveproxy"];

/// The files of this node that are missing or incomplete: `pvecm` writes them in place, so a power
/// cut can leave a part.
pub fn find_missing(root: &Sysroot) -> Result<Vec<String>> {
    let name = Members::read(root)?.unwrap_or_default().own_name;
    let mut missing = Vec::new();
    for path in tls_files(&name) {
        // A complete file has this line, whatever else an administrator added.
        if !read_or_empty(root, &path)?
            .lines()
            .any(|line| line.starts_with("-----END "))
        {
            missing.push(path);
        }
    }

    let known_hosts = super::of(root).driver.known_hosts_file(&name);
    let known = read_or_empty(root, &known_hosts)?;
    let known_keys: Vec<_> = known.lines().filter_map(PublicKeyLine::parse).collect();
    let is_known = |own: PublicKeyLine| known_keys.iter().any(|key| key.material == own.material);
    let own_lines = host_key_lines(root);
    let mut own_keys = own_lines
        .iter()
        .filter_map(|line| PublicKeyLine::parse(line));
    if !own_keys.any(is_known) {
        missing.push(known_hosts);
    }

    if let Some(link) = super::of(root).known_hosts_link
        && !std::fs::read_link(root.path(link))
            .is_ok_and(|target| target.ends_with("priv/known_hosts"))
    {
        missing.push(link.to_owned());
    }
    Ok(missing)
}

/// Is nothing left for [`create_missing`] to do? What cannot be read counts as missing.
pub fn are_complete(root: &Sysroot) -> bool {
    root.exists(BACKUP_SCHEDULE_LINK) && find_missing(root).is_ok_and(|missing| missing.is_empty())
}

/// Creates what is missing, including the link without which this node would make no backups.
pub fn create_missing(system: &System) -> Result<()> {
    let root = &system.root;
    // Proxmox VE creates this link at the very end of the start of pve-cluster.
    if !root.exists(BACKUP_SCHEDULE_LINK) {
        files::create_dir(&root.path("/etc/cron.d"), 0o755)?;
        files::symlink(&root.path(BACKUP_SCHEDULE_LINK), BACKUP_SCHEDULE)?;
    }

    let missing_files = find_missing(root)?;
    if missing_files.is_empty() {
        return Ok(());
    }
    log::info!(
        "this node lacks what `pvecm` makes last, and gets it now: {}",
        missing_files.join(", ")
    );

    // `pvecm` leaves existing files alone, even empty ones. If the key is broken, its certificate
    // is useless, too.
    let key_and_certificate = tls_files(&Members::read(root)?.unwrap_or_default().own_name);
    let broken: Vec<&String> = key_and_certificate
        .iter()
        .skip_while(|path| !missing_files.contains(path))
        .collect();
    for path in &broken {
        files::remove(&root.path(path))?;
    }

    // `pvecm updatecerts` also imports the host keys from a plain file that stands in the link's
    // place.
    let failure = pvecm::attempt(
        system.runner,
        &pvecm::update_certificates().timeout(UPDATECERTS_TIMEOUT),
    )?;

    let link = super::of(root).known_hosts_link;
    let still_missing: Vec<String> = find_missing(root)?
        .into_iter()
        .filter(|path| Some(path.as_str()) != link)
        .collect();
    if !still_missing.is_empty() {
        let output = if failure.is_empty() {
            "no error"
        } else {
            &failure
        };
        return Err(ErrorClass::TryLater.error(format!(
            "`pvecm updatecerts` did not make {}, without which this node's page and ssh between the nodes do not work (it said: {output}): \
             run it by hand to see more",
            still_missing.join(", ")
        )));
    }

    if !broken.is_empty() {
        stack::restart_services(system, &CERTIFICATE_READERS)?;
    }
    if let Some(link) = link
        && missing_files.iter().any(|path| path == link)
    {
        link_known_hosts(root, link)?;
    }
    Ok(())
}

/// Points ssh at the host keys that all nodes share. A file in the link's place is kept as
/// `.before`.
fn link_known_hosts(root: &Sysroot, link: &str) -> Result<()> {
    let path = root.path(link);
    if root.exists(link) {
        files::rename(&path, &root.path(&format!("{link}.before")))?;
    }
    files::symlink(&path, KNOWN_HOSTS)
}

/// The paths of the node's TLS key and certificate.
fn tls_files(name: &str) -> [String; 2] {
    [
        pmxcfs::node_tls_key(name),
        pmxcfs::node_tls_certificate(name),
    ]
}

/// The text of a file; empty if it does not exist. An unreadable file is an error, since it may be
/// intact.
fn read_or_empty(root: &Sysroot, path: &str) -> Result<String> {
    match std::fs::read_to_string(root.path(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.with_context(|| format!("reading {path}")),
    }
}
