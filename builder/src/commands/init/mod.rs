//! `cias-builder init`: a commented site file with fresh secrets.

use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

mod answers;
mod args;
mod disk;
mod file;
mod gateway;
mod keys;
mod network;
mod questions;
mod template;
mod terminal;

pub use args::InitArgs;

use crate::io::quote;

/// Writes the site file and, if requested, the secrets file. A value that is neither given nor
/// asked for stays empty.
pub fn run(args: &InitArgs) -> Result<()> {
    let shown = cias_site::escape_invisible(&args.out.display().to_string());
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
        require_writable(file, args.force)?;
    }

    // Until the handler is installed, Ctrl-C ends the program at once: reading may wait for a pipe,
    // and nothing was written yet.
    let hashes = answers::password_hashes(args)?;
    // From here on Ctrl-C is only noted, so that it can't end the program between the writing of
    // the two files.
    let interrupt = Interrupt::install()?;
    let given = answers::collect_answers(args, hashes, &interrupt)?;
    interrupt.check()?;

    let (site_text, secrets_text) = file::render(&given, args.secrets.as_deref())?;
    if let Some((path, text)) = secrets_path.as_ref().zip(secrets_text) {
        files::write(path, text, 0o600)?;
        files::write(&args.out, site_text, 0o644)?;
        let path = cias_site::escape_invisible(&path.display().to_string());
        log::info!(
            "wrote {shown}, and fresh secrets to {path}, mode 0600: keep it like a root password"
        );
    } else {
        files::write(&args.out, site_text, 0o600)?;
        log::info!("wrote {shown} with fresh secrets, mode 0600: keep it like a root password");
    }

    if let Err(findings) = cias_site::validate_site(&args.out)? {
        for finding in findings {
            log::info!("still to do: {finding}");
        }
    }

    log::info!(
        "next: {} check {}",
        quote::own_command(),
        quote::path(&args.out)
    );
    Ok(())
}

/// Refuses a file that must not be replaced, before any question is asked: new secrets would lock
/// out the nodes that have the old ones. A device, a directory or a link is never replaced, not
/// even with --force.
fn require_writable(file: &Path, force: bool) -> Result<()> {
    let shown = cias_site::escape_invisible(&file.display().to_string());
    match file.symlink_metadata() {
        Ok(found) if !found.is_file() => Err(ErrorClass::Refused.error(format!(
            "{shown} is no plain file, and nothing else is ever replaced: name another file"
        ))),
        Ok(_) if !force => Err(ErrorClass::Refused.error(format!(
            "{shown} exists, and new secrets would lock its nodes out: name another file, or \
             give --force"
        ))),
        Ok(_) => Ok(()),
        Err(_) => {
            let Some(directory) = file.parent() else {
                return Ok(());
            };
            if directory.as_os_str().is_empty() || directory.is_dir() {
                return Ok(());
            }
            let shown = cias_site::escape_invisible(&directory.display().to_string());
            let quoted = quote::path(directory);
            Err(ErrorClass::BadInput.error(format!(
                "--out: found no directory {shown}, wanted one that exists: make it with `mkdir \
                 -p {quoted}`, or name another"
            )))
        }
    }
}
