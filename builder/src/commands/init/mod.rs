//! `cias-builder init`: a site file with fresh secrets.

use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::{files, text};
use cias_site::{Finding, ProxmoxVersion};
use serde_json::json;

mod admin_networks;
mod answers;
mod args;
mod automatic;
mod dialogue;
mod disk;
mod domain;
mod file;
mod gateway;
mod import;
mod keys;
mod lan;
mod login_keys;
mod names;
mod network;
mod questions;
mod spellings;
mod storage;
mod template;
mod terminal;
mod workstation;

use answers::SiteAnswers;
pub use args::InitArgs;

use super::check::{NO_GATEWAY_PASSWORD, about_ceph};
use crate::formats::iso9660::IsoImage;
use crate::io::{output, quote, workdir};
use crate::source::secrets::findings_error;
use crate::source::site_fit::{SiteTarget, iso_option};

/// Writes the site file and, if requested, the secrets file. A file that cannot be built is kept,
/// so that no answer is lost, but the command fails.
pub fn run(args: &mut InitArgs) -> Result<()> {
    let secrets_path = match &args.secrets {
        Some(name) => {
            let name = questions::parse_option("--secrets", name, |name| {
                cias_site::secrets_file_name(&args.out, name)
            })?;
            Some(args.out.with_file_name(name))
        }
        None => None,
    };
    for file in std::iter::once(&args.out).chain(&secrets_path) {
        refuse_answer_file(file, args.from.as_deref())?;
        require_writable(file, args.force)?;
    }

    let (target, version) = choose_target(args)?;
    let (imported, import_notes) = match args.from.clone() {
        Some(path) => import::import(&path, args, &target)?,
        None => (Vec::new(), Vec::new()),
    };
    for note in &import_notes {
        output::note(&text::line(&format!("{}: {}", note.key, note.reason)));
    }

    // Until the handler is installed, Ctrl-C ends the program at once: reading may wait for a pipe,
    // and nothing was written yet.
    let hashes = answers::password_hashes(args)?;
    // From here on Ctrl-C is only noted, so that it can't end the program between the writing of
    // the two files.
    let interrupt = Interrupt::install()?;
    let given = answers::collect_answers(args, &hashes, imported, &target, version, &interrupt)?;
    interrupt.check()?;

    write_files(args, &given, secrets_path.as_deref())?;

    let findings = check_new_site(&args.out, &target)?;
    if args.json {
        let mut report = json!({
                    "site": args.out.display().to_string(),
                    "secrets": secrets_path.map(|path| path.display().to_string()),
                    "findings": findings,
        });
        if args.from.is_some() {
            report["not_imported"] = json!(import_notes);
        }
        output::print_json(&report)?;
    }
    if !findings.is_empty() {
        return Err(unfinished_site_error(args, &given, &findings));
    }

    if args.domain.is_none() {
        log::info!(
            "the nodes' domain will be {} for good, unless you change site.domain now",
            given.domain
        );
    }
    if let Some(gateway) = &given.gateway
        && gateway.secret_line().is_none()
    {
        log::warn!("without --gateway-vm-password-hash-file, {NO_GATEWAY_PASSWORD}");
    }
    // `check` assumes no release.
    let placeholder = version.is_none().then_some(Path::new("proxmox-ve.iso"));
    log::info!(
        "next: {} check{} {}",
        quote::own_command(),
        iso_option(args.iso.as_deref().or(placeholder)),
        quote::path(&args.out)
    );
    Ok(())
}

/// What the site is made for, and its `proxmox.version`. An assumed version is not recorded.
fn choose_target(args: &InitArgs) -> Result<(SiteTarget, Option<ProxmoxVersion>)> {
    let filesystem = args.filesystem.as_deref().unwrap_or_default();
    let shared_storage = args.shared_storage.as_deref().unwrap_or_default();
    let needs_pve9 = filesystem.starts_with("zfs") || storage::NEED_PVE9.contains(&shared_storage);
    let target = if let Some(iso) = &args.iso {
        SiteTarget::of(&IsoImage::open(iso)?, iso)?
    } else if let Some(text) = &args.proxmox_version {
        let version = questions::parse_option("--proxmox-version", text, ProxmoxVersion::parse)?;
        SiteTarget::of_version(version)
    } else if args.from.is_some() || needs_pve9 {
        SiteTarget::of_version(ProxmoxVersion::Pve9)
    } else {
        output::note(
            "assuming Proxmox VE 3.2; for Proxmox VE 9, give --iso or --proxmox-version 9",
        );
        return Ok((SiteTarget::of_version(ProxmoxVersion::Pve3), None));
    };
    let version = target.family.platform().site_version();
    Ok((target, Some(version)))
}

fn write_files(args: &InitArgs, given: &SiteAnswers, secrets_path: Option<&Path>) -> Result<()> {
    let shown = quote::shown(&args.out);
    let (site_text, secrets_text) = file::render(given, args.secrets.as_deref())?;

    if let Some((path, text)) = secrets_path.zip(secrets_text) {
        files::write(path, text, 0o600)?;
        files::write(&args.out, site_text, 0o644)?;
        let path = quote::shown(path);
        log::info!(
            "wrote {shown}, and fresh secrets to {path}, mode 0600: keep it like a root password"
        );
    } else {
        files::write(&args.out, site_text, 0o600)?;
        log::info!("wrote {shown} with fresh secrets, mode 0600: keep it like a root password");
    }
    Ok(())
}

/// Prints the notes on the site file at `path`, and returns what `check` would find in it.
fn check_new_site(path: &Path, target: &SiteTarget) -> Result<Vec<Finding>> {
    let loaded = match cias_site::validate_site(path)? {
        Ok(loaded) => loaded,
        Err(findings) => return Ok(findings),
    };
    for warning in about_ceph(&loaded) {
        log::warn!("{warning}");
    }
    if !loaded.locations.is_set("site.cluster_name") {
        log::info!(
            "the cluster will be called {} for good, unless you set site.cluster_name now",
            loaded.site.site.cluster_name
        );
    }
    Ok(target.find_misfits(&loaded))
}

/// The error for a new site file with `findings`. It names the options that a script left out.
fn unfinished_site_error(
    args: &InitArgs,
    given: &SiteAnswers,
    findings: &[Finding],
) -> anyhow::Error {
    let mut missing = Vec::new();
    if given.root_hash.is_empty() {
        missing.push("--password-hash-file");
    }
    if given.mail.is_empty() {
        missing.push("--mail");
    }
    if !given.accepts_eula {
        missing.push("--accept-eula");
    }

    let without = if missing.is_empty() {
        "yet".to_owned()
    } else {
        format!("without the values of {}", missing.join(", "))
    };
    let options = iso_option(args.iso.as_deref());
    findings_error(&args.out, &options, findings).context(format!(
        "the site was written, but cannot be built {without}"
    ))
}

/// Not even --force replaces the file that is imported.
fn refuse_answer_file(file: &Path, from: Option<&Path>) -> Result<()> {
    let from = from.and_then(|from| from.canonicalize().ok());
    if from.is_some() && file.canonicalize().ok() == from {
        return Err(ErrorClass::Refused.error(format!(
            "{} is the answer file: write the site to another file",
            quote::path(file)
        )));
    }
    Ok(())
}

/// Refuses a file that must not be replaced, before any question is asked: new secrets would lock
/// out the nodes that have the old ones. A device, a directory or a link is never replaced, not
/// even with --force.
fn require_writable(file: &Path, force: bool) -> Result<()> {
    let shown = quote::shown(file);
    workdir::refuse_special_file(file)?;
    match file.symlink_metadata() {
        Ok(found) if found.is_dir() => Err(ErrorClass::Refused.error(format!(
            "{shown} is no plain file but a directory; name a file in it"
        ))),
        Ok(_) if !force => Err(ErrorClass::Refused.error(format!(
            "{shown} exists, and new secrets would lock its nodes out: name another file, or \
             give --force"
        ))),
        Ok(_) => Ok(()),
        Err(_) => workdir::require_parent_directory("--out", file),
    }
}
