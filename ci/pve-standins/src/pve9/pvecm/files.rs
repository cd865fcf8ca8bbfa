//! The files that the stand-in for `pvecm` keeps: ssh keys, certificates, directories.
//!
//! Transcripts 01 and 02 show which of them exist after which command. What becomes of older files
//! was read in the source.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::db::store;
use crate::etc_pve;
use crate::host::Host;
use crate::pve9::read_text;
use crate::pvecm::{create_certificates, replace_with_symlink};

pub const ROOT_KEY: &str = "/root/.ssh/id_rsa";
const ROOT_PUBLIC_KEY: &str = "/root/.ssh/id_rsa.pub";
const AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys";
/// Where root's own list waits until it is merged into the shared one.
const OLD_AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys.org";
const SHARED_AUTHORIZED_KEYS: &str = "/etc/pve/priv/authorized_keys";
const KNOWN_HOSTS: &str = "/etc/ssh/ssh_known_hosts";
const SHARED_KNOWN_HOSTS: &str = "/etc/pve/priv/known_hosts";
const SSHD_CONFIG: &str = "/etc/ssh/sshd_config";
const SCHEDULE: &str = "/etc/pve/vzdump.cron";
const EMPTY_SCHEDULE: &str = "# cluster wide vzdump cron schedule\n\
    # Automatically generated file - do not edit\n\nPATH=\"/usr/sbin:/usr/bin:/sbin:/bin\"\n\n";

fn write(host: &Host, path: &str, text: &str) -> Result<()> {
    etc_pve::write(&host.path(path), text.as_bytes())
}

fn create_directory(host: &Host, path: &str) -> Result<()> {
    fs::create_dir_all(host.path(path))
        .with_context(|| format!("unable to create directory '{path}'"))
}

/// The first step of `create` and `add`.
pub fn prepare_ssh(host: &Host) -> Result<()> {
    permit_root_login(host)?;
    create_root_key(host)?;
    link_authorized_keys(host)
}

/// Whatever the administrator has chosen, root may log in with a password afterwards.
fn permit_root_login(host: &Host) -> Result<()> {
    const WANTED: &str = "PermitRootLogin yes";
    let text = read_text(host, SSHD_CONFIG);
    let mut lines: Vec<&str> = text.lines().collect();
    if lines.iter().any(|line| line.trim_end() == WANTED) {
        return Ok(());
    }

    let is_setting = |line: &&str| line.trim_start_matches('#').starts_with("PermitRootLogin");
    match lines.iter().position(is_setting) {
        Some(index) => lines[index] = WANTED,
        None => lines.push(WANTED),
    }
    write(host, SSHD_CONFIG, &(lines.join("\n") + "\n"))?;
    host.run("systemctl", &["reload-or-restart", "sshd"])
}

fn create_root_key(host: &Host) -> Result<()> {
    create_directory(host, "/root/.ssh")?;
    if !host.path(ROOT_PUBLIC_KEY).exists() {
        let key = host.path(ROOT_KEY).display().to_string();
        let args = ["-t", "rsa", "-N", "", "-b", "2048", "-f", &key];
        host.run("ssh-keygen", &args)?;
    }

    let config = host.path("/root/.ssh/config");
    if !config.exists() {
        let ciphers = b"Ciphers aes128-ctr,aes192-ctr,aes256-ctr,aes128-gcm@openssh.com,\
            aes256-gcm@openssh.com,chacha20-poly1305@openssh.com\n";
        store::write_atomically(&config, ciphers, 0o640)?;
    }
    Ok(())
}

fn link_authorized_keys(host: &Host) -> Result<()> {
    create_directory(host, "/etc/pve/priv")?;
    let own = host.path(AUTHORIZED_KEYS);
    if !host.path(SHARED_AUTHORIZED_KEYS).exists() {
        let keys = read_text(host, AUTHORIZED_KEYS);
        write(host, SHARED_AUTHORIZED_KEYS, &keys)?;
    } else if own.is_file() && !own.is_symlink() {
        fs::rename(&own, host.path(OLD_AUTHORIZED_KEYS))?;
    }

    if own.is_symlink() {
        return Ok(());
    }
    replace_with_symlink(Path::new(SHARED_AUTHORIZED_KEYS), &own)
}

/// Adds root's key and its old list to the shared list. Only RSA keys with a comment of one word
/// are kept from being there twice.
pub fn merge_authorized_keys(host: &Host) -> Result<()> {
    let texts = [SHARED_AUTHORIZED_KEYS, OLD_AUTHORIZED_KEYS, ROOT_PUBLIC_KEY]
        .map(|path| read_text(host, path));
    let mut seen = BTreeSet::new();
    let mut merged = String::new();
    for line in texts.iter().flat_map(|text| text.lines()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [.., "ssh-rsa", key, _] = words[..]
            && !line.starts_with('#')
            && !seen.insert(key)
        {
            continue;
        }
        merged.extend([line, "\n"]);
    }

    write(host, SHARED_AUTHORIZED_KEYS, &merged)?;
    // Usually there is none.
    let _ = fs::remove_file(host.path(OLD_AUTHORIZED_KEYS));
    Ok(())
}

/// `ssh-rsa KEY`. Host keys of other kinds are never published.
fn host_key(host: &Host) -> Result<String> {
    let path = "/etc/ssh/ssh_host_rsa_key.pub";
    let text = read_text(host, path);
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        ["ssh-rsa", key, ..] => Ok(format!("ssh-rsa {key}")),
        _ => anyhow::bail!("can't parse {path}"),
    }
}

/// Only the founder puts its host key into the shared list, and links to that list.
pub fn link_known_hosts(host: &Host, address: &str) -> Result<()> {
    let key = host_key(host)?;
    let mut text = read_text(host, SHARED_KNOWN_HOSTS);
    for name in [host.name().to_lowercase().as_str(), address] {
        let line = format!("{name} {key}\n");
        if !text.contains(&line) {
            text += &line;
        }
    }
    write(host, SHARED_KNOWN_HOSTS, &text)?;
    replace_with_symlink(Path::new(SHARED_KNOWN_HOSTS), &host.path(KNOWN_HOSTS))
}

/// Replaces that link, if this node has it, with a copy.
pub fn unlink_known_hosts(host: &Host) -> Result<()> {
    if !host.path(KNOWN_HOSTS).is_symlink() {
        return Ok(());
    }
    write(host, KNOWN_HOSTS, &read_text(host, SHARED_KNOWN_HOSTS))
}

pub fn create_node_directories(host: &Host, node: &str) -> Result<()> {
    for name in ["lxc", "qemu-server", "openvz", "priv"] {
        create_directory(host, &format!("/etc/pve/nodes/{node}/{name}"))?;
    }
    Ok(())
}

pub fn create_node_files(host: &Host, renew_certificate: bool) -> Result<()> {
    create_directory(host, "/etc/pve/priv/lock")?;
    create_node_directories(host, &host.name())?;
    create_certificates(renew_certificate)
}

/// The directories of the files that pmxcfs watches.
pub fn create_shared_directories(host: &Host) -> Result<()> {
    for name in [
        "firewall",
        "ha",
        "mapping",
        "priv/acme",
        "sdn",
        "virtual-guest",
    ] {
        create_directory(host, &format!("/etc/pve/{name}"))?;
    }
    Ok(())
}

/// The part of `updatecerts` that needs no quorum.
pub fn create_local_files(host: &Host) -> Result<()> {
    create_root_key(host)?;
    link_schedule(host)
}

fn link_schedule(host: &Host) -> Result<()> {
    if !host.path(SCHEDULE).exists() {
        return Ok(());
    }
    replace_with_symlink(Path::new(SCHEDULE), &host.path("/etc/cron.d/vzdump"))
}

/// The part of `updatecerts` that needs quorum.
pub fn update_shared_files(host: &Host, renew_certificate: bool, is_silent: bool) -> Result<()> {
    let say = |text: &str| {
        if !is_silent {
            println!("{text}");
        }
    };
    link_authorized_keys(host)?;
    say("(re)generate node files");
    if renew_certificate {
        say("generate new node certificate");
    }
    create_node_files(host, renew_certificate)?;
    say("merge authorized SSH keys");
    merge_authorized_keys(host)?;

    // The real file has no line feed at its end either.
    let name = host.name();
    let path = format!("/etc/pve/nodes/{name}/ssh_known_hosts");
    write(host, &path, &format!("{name} {}", host_key(host)?))?;

    if !host.path(SCHEDULE).exists() {
        write(host, SCHEDULE, EMPTY_SCHEDULE)?;
    }
    link_schedule(host)
}
