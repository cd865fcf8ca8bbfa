//! The ssh keys of a join: the Master accepts the key of this node's root, and root then knows the
//! Master's host keys. Nothing from the network is accepted unchecked.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::enrol::protocol::Welcome;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::ssh_keys::Key;
use crate::host::system::System;
use crate::site::values;

const FOLDER: &str = "/root/.ssh";
pub(super) const KEY: &str = "/root/.ssh/id_rsa";
const PUBLIC: &str = "/root/.ssh/id_rsa.pub";
const KNOWN: &str = "/root/.ssh/known_hosts";

/// Where a new key is generated, so that a power cut leaves no partial key under the final name.
const HALF: &str = "/root/.ssh/.id_rsa.cias-new";

/// The public key of this node's root, generated if there is none. `pvecm` expects it under this
/// name.
pub fn own_key(system: &System) -> Result<String> {
    let root = &system.root;
    let shown = |path: &str| root.path(path).display().to_string();
    if !root.has(KEY) {
        files::make_folder(&root.path(FOLDER), 0o700)?;
        let partial_public = format!("{HALF}.pub");
        files::remove(&root.path(HALF))?;
        files::remove(&root.path(&partial_public))?;
        let generate =
            Command::new("ssh-keygen").args(["-q", "-t", "rsa", "-b", "2048", "-N", "", "-f"]);
        system.runner.run(&generate.arg(shown(HALF)))?;
        // The private key last: once it is there, the pair counts as complete.
        files::rename(&root.path(&partial_public), &root.path(PUBLIC))?;
        files::rename(&root.path(HALF), &root.path(KEY))?;
    }

    let stored = root
        .attribute(PUBLIC)
        .filter(|key| Key::read(key).is_some() && !key.contains('\n'));
    if let Some(key) = stored {
        return Ok(key);
    }

    let output = system.runner.run(
        &Command::new("ssh-keygen")
            .args(["-y", "-f"])
            .arg(shown(KEY)),
    )?;
    let key = output.stdout.trim().to_owned();
    files::write(&root.path(PUBLIC), format!("{key}\n"), 0o644)?;
    Ok(key)
}

/// Pins the Master's host keys from its welcome, and verifies that the Master lets root log in.
pub fn know(system: &System, welcome: &Welcome) -> Result<()> {
    write_host_keys(system, welcome)?;
    try_ssh(system, welcome.address)
}

/// Replaces the Master's lines in root's `known_hosts` by the keys of its welcome.
pub(super) fn write_host_keys(system: &System, welcome: &Welcome) -> Result<()> {
    let lines = lines(welcome)?;
    let known_hosts = system.root.path(KNOWN);
    if known_hosts.exists() {
        for name in [welcome.address.to_string(), welcome.master.clone()] {
            // The command fails if the file does not have this host, which is no error.
            let remove_host = Command::new("ssh-keygen")
                .args(["-R", &name, "-f"])
                .arg(known_hosts.display().to_string());
            system.runner.output(&remove_host)?;
        }
    }

    files::make_folder(&system.root.path(FOLDER), 0o700)?;
    let mut text = files::edited(&known_hosts)?.unwrap_or_default();
    files::end_line(&mut text);
    files::write(&known_hosts, files::encoded(&(text + &lines)), 0o600)
}

fn try_ssh(system: &System, address: Ipv4Addr) -> Result<()> {
    let login = Command::new("ssh")
        .args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=30"])
        .arg(format!("root@{address}"))
        .arg("true")
        .env("HOME", "/root")
        .limit(Duration::from_mins(2));
    system.runner.run(&login).with_context(|| {
        format!(
            "the Master at {address} does not let root of this node in, although it took its key"
        )
    })?;
    Ok(())
}

/// The `known_hosts` lines for the Master. Text from the network must not smuggle in another line.
fn lines(welcome: &Welcome) -> Result<String> {
    let bad = |what: String| Class::BadInput.error(format!("the Master's welcome: {what}"));
    values::label(&welcome.master)
        .map_err(|wanted| bad(format!("found the name {:?}, {wanted}", welcome.master)))?;

    let mut text = String::new();
    for key in &welcome.host_keys {
        if key.chars().any(char::is_control)
            || Key::read(key).is_none_or(|key| !key.before.is_empty())
        {
            return Err(bad(
                "found a host key that is none, wanted `TYPE BASE64`".to_owned()
            ));
        }
        text.extend([
            &welcome.address.to_string(),
            ",",
            &welcome.master,
            " ",
            key,
            "\n",
        ]);
    }
    if text.is_empty() {
        return Err(bad("found no host key, wanted at least one".to_owned()));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_welcome_makes_lines_for_this_master_only() {
        let welcome = |master: &str, keys: &[&str]| Welcome {
            master: master.into(),
            address: [10, 254, 0, 1].into(),
            host_keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            cluster: "A".into(),
            warning: None,
        };
        let text = lines(&welcome("m", &["ssh-rsa AAAA", "ssh-dss BBBB c"])).unwrap();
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
                Class::of(&lines(&welcome(master, keys)).unwrap_err()),
                Class::BadInput,
                "{keys:?}"
            );
        }
    }
}
