//! The ssh keys of a join: the Master accepts the key of this node's root, and root then knows the
//! Master's host keys. Nothing from the network is accepted unchecked.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::ssh_keys::PublicKeyLine;
use cias_host::system::System;
use cias_site::values;

use crate::enrol::protocol::JoinWelcome;
use crate::remote;

const ROOT_SSH_DIR: &str = "/root/.ssh";
pub(super) const ROOT_PRIVATE_KEY: &str = "/root/.ssh/id_rsa";
const ROOT_PUBLIC_KEY: &str = "/root/.ssh/id_rsa.pub";
const ROOT_KNOWN_HOSTS: &str = "/root/.ssh/known_hosts";

/// Where a new key is generated, so that a power cut leaves no partial key under the final name.
const PARTIAL_KEY: &str = "/root/.ssh/.id_rsa.cias-new";

/// Makes root's key pair durable, if there is one. Proxmox VE generates it at its first start and
/// does not sync it. A power cut then leaves empty files, which it never replaces.
pub(crate) fn keep_root_key(system: &System) -> Result<()> {
    if system.root.exists(ROOT_PRIVATE_KEY) {
        ensure_root_key(system)?;
    }
    Ok(())
}

/// The public key of this node's root, generated if there is none. `pvecm` expects it under this
/// name. The pair is on disk when this returns.
pub(crate) fn ensure_root_key(system: &System) -> Result<String> {
    let root = &system.root;
    let shown = |path: &str| root.path(path).display().to_string();
    let is_empty = std::fs::metadata(root.path(ROOT_PRIVATE_KEY)).is_ok_and(|key| key.len() == 0);
    if is_empty || !root.exists(ROOT_PRIVATE_KEY) {
        files::create_dir(&root.path(ROOT_SSH_DIR), 0o700)?;
        let partial_public = format!("{PARTIAL_KEY}.pub");
        files::remove(&root.path(PARTIAL_KEY))?;
        files::remove(&root.path(&partial_public))?;
        let generate =
            Command::new("ssh-keygen").args(["-q", "-t", "rsa", "-b", "2048", "-N", "", "-f"]);
        system.runner.run(&generate.arg(shown(PARTIAL_KEY)))?;
        files::sync(&root.path(PARTIAL_KEY))?;
        // The private key last: once it is there, the pair counts as complete.
        files::rename(&root.path(&partial_public), &root.path(ROOT_PUBLIC_KEY))?;
        files::rename(&root.path(PARTIAL_KEY), &root.path(ROOT_PRIVATE_KEY))?;
    }

    files::sync(&root.path(ROOT_PRIVATE_KEY))?;

    let stored = root
        .read_trimmed(ROOT_PUBLIC_KEY)
        .filter(|key| PublicKeyLine::parse(key).is_some() && !key.contains('\n'));
    if let Some(key) = stored {
        files::sync(&root.path(ROOT_PUBLIC_KEY))?;
        return Ok(key);
    }

    let print_public = Command::new("ssh-keygen").args(["-y", "-f", &shown(ROOT_PRIVATE_KEY)]);
    let output = system.runner.run(&print_public)?;
    let key = output.stdout.trim().to_owned();
    files::write(&root.path(ROOT_PUBLIC_KEY), format!("{key}\n"), 0o644)?;
    Ok(key)
}

/// Pins the Master's host keys from its welcome, and verifies that the Master lets root log in.
pub fn trust_master(system: &System, welcome: &JoinWelcome) -> Result<()> {
    write_host_keys(system, welcome)?;

    let address = welcome.address;
    let login = remote::ssh_to_master(address, "true");
    system.runner.run(&login).with_context(|| {
        format!(
            "the Master at {address} does not let root of this node in, although it took its key"
        )
    })?;
    Ok(())
}

/// Replaces the Master's lines in root's `known_hosts` by the keys of its welcome.
pub(super) fn write_host_keys(system: &System, welcome: &JoinWelcome) -> Result<()> {
    let lines = known_hosts_lines(welcome)?;
    let known_hosts = system.root.path(ROOT_KNOWN_HOSTS);
    if known_hosts.exists() {
        for name in [welcome.address.to_string(), welcome.master.clone()] {
            // The command fails if the file does not have this host, which is no error.
            let remove_host = Command::new("ssh-keygen")
                .args(["-R", &name, "-f"])
                .arg(known_hosts.display().to_string());
            system.runner.output(&remove_host)?;
        }
    }

    files::create_dir(&system.root.path(ROOT_SSH_DIR), 0o700)?;
    let mut text = files::read_editable(&known_hosts)?.unwrap_or_default();
    files::ensure_final_newline(&mut text);
    text.push_str(&lines);
    files::write(&known_hosts, files::encode_lossless(&text), 0o600)
}

/// The `known_hosts` lines for the Master. Text from the network must not smuggle in another line.
fn known_hosts_lines(welcome: &JoinWelcome) -> Result<String> {
    let bad = |what: String| ErrorClass::BadInput.error(format!("the Master's welcome: {what}"));
    values::dns_label(&welcome.master).map_err(|wanted| {
        bad(format!(
            "the name {:?} is invalid: it must be {wanted}",
            welcome.master
        ))
    })?;

    let mut lines = Vec::new();
    for key in &welcome.host_keys {
        if key.chars().any(char::is_control)
            || PublicKeyLine::parse(key).is_none_or(|key| !key.prefix.is_empty())
        {
            return Err(bad("a host key is not in the form `TYPE BASE64`".to_owned()));
        }
        lines.push(format!("{},{} {key}\n", welcome.address, welcome.master));
    }
    if lines.is_empty() {
        return Err(bad("it has no host key".to_owned()));
    }
    Ok(lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_welcome_makes_lines_for_this_master_only() {
        let welcome = |master: &str, keys: &[&str]| JoinWelcome {
            master: master.into(),
            address: [10, 254, 0, 1].into(),
            host_keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            cluster: "A".into(),
            warning: None,
            links: [].into(),
        };
        let text = known_hosts_lines(&welcome("m", &["ssh-rsa AAAA", "ssh-dss BBBB c"])).unwrap();
        assert_eq!(
            text,
            "10.254.0.1,m ssh-rsa AAAA\n10.254.0.1,m ssh-dss BBBB c\n"
        );
        for (master, keys) in [
            ("m", &[][..]),
            ("m", &["ssh-rsa AAAA\nevil ssh-rsa BBBB"]),
            ("m", &["@cert-authority x"]),
            ("m", &["ssh-rsa"]),
            ("m", &["other-host ssh-rsa AAAA"]),
            ("m,evil", &["ssh-rsa AAAA"]),
        ] {
            assert_eq!(
                ErrorClass::of(&known_hosts_lines(&welcome(master, keys)).unwrap_err()),
                ErrorClass::BadInput,
                "{keys:?}"
            );
        }
    }
}
