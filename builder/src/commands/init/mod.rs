//! `cias-builder init`: a commented site file with fresh secrets.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use clap::Args;

mod answers;
mod disk;
mod file;
mod gateway;
mod keys;
mod network;
mod questions;
mod terminal;

use gateway::GatewayVmArgs;

use crate::io::quote;

/// Arguments of `init`.
#[derive(Args)]
pub struct InitArgs {
    /// Where the site file goes
    #[arg(long, value_name = "FILE", default_value = "site.toml")]
    pub out: PathBuf,
    /// Put all secrets into a second file of this name, in the directory of the site file
    #[arg(long, value_name = "NAME")]
    pub secrets: Option<String>,
    /// Root's password as a $6$ or $5$ hash; `openssl passwd -6` makes one
    #[arg(long, value_name = "HASH")]
    pub(crate) password_hash: Option<String>,
    /// Read that hash from a file, or from standard input with `-`
    ///
    /// This keeps it out of the shell's history and the process list.
    #[arg(long, value_name = "FILE", conflicts_with = "password_hash")]
    pub(crate) password_hash_file: Option<PathBuf>,
    /// The administrator's mail address
    #[arg(long, value_name = "ADDRESS")]
    pub mail: Option<String>,
    /// The DNS domain of the nodes [default: example.com]
    #[arg(long, value_name = "DOMAIN")]
    pub domain: Option<String>,
    /// The servers' default gateway, with the prefix length of their network
    /// [default: 10.0.0.254/8]
    ///
    /// The other addresses follow from it: the default ones in 10.254.0.0/16 if the network
    /// includes them, or else the highest addresses of the gateway's /24.
    #[arg(long, value_name = "ADDRESS/PREFIX")]
    pub gateway: Option<String>,
    /// The disk that each server erases for its system [default: smallest]
    ///
    /// One of smallest, largest, first, only (stop if several would do), a path such as /dev/sda,
    /// model=PATTERN, serial=NUMBER or wwn=NAME. An operating system on that disk is lost. A disk
    /// that has data and no operating system is only taken if serial or wwn names it.
    #[arg(long, value_name = "RULE")]
    pub system_disk: Option<String>,
    /// The time zone of the nodes, such as Asia/Tokyo or UTC [default: Europe/Berlin]
    #[arg(long, value_name = "ZONE")]
    pub timezone: Option<String>,
    /// The keyboard layout at the servers, such as de, fr or en-gb [default: en-us]
    #[arg(long, value_name = "LAYOUT")]
    pub keyboard: Option<String>,
    /// The gateway VM.
    #[command(flatten)]
    pub(crate) gateway_vm: GatewayVmArgs,
    /// Accept the licence of Proxmox VE, which the installer would ask for
    #[arg(long)]
    pub(crate) accept_eula: bool,
    /// Replace files that exist; nodes of the old secrets are locked out
    #[arg(long)]
    pub force: bool,
}

impl fmt::Debug for InitArgs {
    /// Leaves out the password hash.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            out: file, secrets, ..
        } = self;
        out.debug_struct("InitArgs")
            .field("out", file)
            .field("secrets", secrets)
            .finish_non_exhaustive()
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_show_no_hash() {
        let hash = Some("$6$hunter2".to_owned());
        let args = InitArgs {
            out: "site.toml".into(),
            secrets: None,
            password_hash: hash,
            password_hash_file: None,
            mail: None,
            domain: None,
            gateway: None,
            system_disk: None,
            timezone: None,
            keyboard: None,
            gateway_vm: GatewayVmArgs::default(),
            accept_eula: false,
            force: false,
        };
        let shown = format!("{args:?} {args:#?}");
        assert!(
            shown.contains("site.toml") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
