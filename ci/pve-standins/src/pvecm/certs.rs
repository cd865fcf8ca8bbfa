//! The stand-in's `pvecm updatecerts`: directories, ssh keys, certificates, the schedule (docs/facts.md 11 and 16).

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::Run;
use crate::db::store;
use crate::etc_pve;
use crate::failure::die;

const KEYS: &str = "/etc/pve/priv/authorized_keys";
const HOSTS: &str = "/etc/pve/priv/known_hosts";
const CRON: &str = "/etc/pve/vzdump.cron";
const SCHEDULE: &str = "# cluster wide vzdump cron schedule\n# Atomatically generated file - do not edit\n\n\
                        PATH=\"/usr/sbin:/usr/bin:/sbin:/bin\"\n\n";

/// The real program takes seconds to generate a new database's keys, while /etc/pve is already mounted.
const KEY_MAKING: Duration = Duration::from_secs(1);

impl Run {
    pub(super) fn updatecerts(&self) -> Result<u8> {
        self.prepare_client()?;
        self.link_schedule()?;
        if !etc_pve::is_quorate(&self.host) {
            if self.given.silent {
                return Ok(0);
            }
            return Err(die(2, "no quorum - unable to update files"));
        }

        self.link_keys()?;
        self.folders(&self.me)?;
        self.merge_keys()?;
        self.certificates(self.given.force)?;
        self.known_hosts()?;
        if !self.host.path(CRON).exists() {
            self.write(CRON, SCHEDULE.as_bytes())?;
        }
        self.link_schedule()?;
        Ok(0)
    }

    /// cron gets its link only once the schedule exists, so a first start that is cut short leaves none.
    fn link_schedule(&self) -> Result<()> {
        let link = self.host.path("/etc/cron.d/vzdump");
        if self.host.path(CRON).exists()
            && !link.is_symlink()
            && link.parent().is_some_and(Path::exists)
        {
            relink(Path::new(CRON), &link)?;
        }
        Ok(())
    }

    /// Step 1 of create and add.
    pub(super) fn prepare_ssh(&self) -> Result<()> {
        self.prepare_client()?;
        self.link_keys()
    }

    fn prepare_client(&self) -> Result<()> {
        let directory = self.host.path("/root/.ssh");
        let key = self.host.path("/root/.ssh/id_rsa");
        std::fs::create_dir_all(&directory).context("making /root/.ssh")?;
        if !key.exists() {
            let args = [
                "-q",
                "-t",
                "rsa",
                "-b",
                "2048",
                "-N",
                "",
                "-f",
                &key.to_string_lossy(),
            ];
            self.host.run("ssh-keygen", &args)?;
        }

        let config = directory.join("config");
        if !config.exists() {
            // Today's ssh no longer supports the cipher list of 2014.
            store::replace(
                &config,
                b"Ciphers aes128-ctr,aes192-ctr,aes256-ctr\n",
                0o600,
            )?;
        }
        Ok(())
    }

    /// Turns `authorized_keys` into a link to the shared file, which receives its old content.
    fn link_keys(&self) -> Result<()> {
        let link = self.host.path("/root/.ssh/authorized_keys");
        if link.is_symlink() {
            return Ok(());
        }
        self.make_folder("priv")?;
        let old = std::fs::read_to_string(&link).unwrap_or_default();
        self.add_lines(KEYS, &old)?;
        relink(Path::new(KEYS), &link)
    }

    fn make_folder(&self, path: &str) -> Result<()> {
        etc_pve::require_mounted(&self.host)?;
        let directory = self.host.path(&format!("/etc/pve/{path}"));
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))
    }

    pub(super) fn folders(&self, node: &str) -> Result<()> {
        self.make_folder("priv/lock")?;
        for name in ["qemu-server", "openvz", "priv"] {
            self.make_folder(&format!("nodes/{node}/{name}"))?;
        }
        Ok(())
    }

    /// Adds lines that are not there yet, and removes duplicates.
    fn add_lines(&self, path: &str, additions: &str) -> Result<()> {
        let old = std::fs::read_to_string(self.host.path(path)).unwrap_or_default();
        let mut lines: Vec<&str> = Vec::new();
        for line in old
            .lines()
            .chain(additions.lines())
            .filter(|line| !line.trim().is_empty())
        {
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        let new = lines
            .iter()
            .fold(String::new(), |text, line| text + line + "\n");
        self.write(path, new.as_bytes())
    }

    /// Adds this node's key to the shared list.
    pub(super) fn merge_keys(&self) -> Result<()> {
        self.make_folder("priv")?;
        let own =
            std::fs::read_to_string(self.host.path("/root/.ssh/id_rsa.pub")).unwrap_or_default();
        self.add_lines(KEYS, &own)
    }

    /// Puts this node's host key into the shared list, hashed, under its name and its address. ssh only reads
    /// that list through the link that create and add make.
    pub(super) fn known_hosts(&self) -> Result<()> {
        let key = ["rsa", "ecdsa", "ed25519"].iter().find_map(|kind| {
            std::fs::read_to_string(self.host.path(&format!("/etc/ssh/ssh_host_{kind}_key.pub")))
                .ok()
        });
        let key = key.context("found no host key in /etc/ssh")?;
        let key_fields: Vec<&str> = key.split_whitespace().take(2).collect();
        let address = self.host.address(&self.me)?;

        let temporary = self
            .host
            .path(&format!("/tmp/known_hosts.{}", std::process::id()));
        let file = temporary.to_string_lossy().into_owned();
        let hashed = || -> Result<Vec<u8>> {
            let old = std::fs::read(self.host.path(HOSTS)).unwrap_or_default();
            store::replace(&temporary, &old, 0o600)?;
            // Stale entries of this node go first: a hashed one can only be found by ssh-keygen.
            for name in [&self.me, &address] {
                self.host
                    .quietly("ssh-keygen", &["-f", &file, "-R", name])?;
            }
            let mut lines =
                std::fs::read_to_string(&temporary).context("reading the kept host keys")?;
            for name in [&address, &self.me] {
                let _ = writeln!(lines, "{name} {}", key_fields.join(" "));
            }
            store::replace(&temporary, lines.as_bytes(), 0o600)?;
            self.host.quietly("ssh-keygen", &["-H", "-f", &file])?;
            std::fs::read(&temporary).context("reading hashed host keys")
        };

        let hashed = hashed();
        for leftover in [temporary.clone(), PathBuf::from(format!("{file}.old"))] {
            // After an early error the file may not exist.
            let _ = std::fs::remove_file(leftover);
        }
        self.write(HOSTS, &hashed?)
    }

    /// The last step of create, and the last of add before it restarts services.
    pub(super) fn link_known_hosts(&self) -> Result<()> {
        relink(
            Path::new(HOSTS),
            &self.host.path("/etc/ssh/ssh_known_hosts"),
        )
    }

    /// Makes the cluster's certificate authority and this node's certificate, where they are missing.
    pub(super) fn certificates(&self, force: bool) -> Result<()> {
        let at = |path: &str| self.host.path(&format!("/etc/pve/{path}"));
        self.make_folder("priv")?;
        let own = |name: &str| format!("nodes/{}/{name}", self.me);
        let has_new_ticket_key = !at("priv/authkey.key").exists();
        for (path, name) in [
            ("priv/authkey.key".to_owned(), "tickets"),
            ("pve-www.key".to_owned(), "pve-www.key"),
            ("priv/pve-root-ca.key".to_owned(), "authority"),
            (own("pve-ssl.key"), "node"),
        ] {
            if !at(&path).exists() {
                let key = self
                    .openssl(&["genrsa", "2048"])
                    .with_context(|| format!("making the key of {name}"))?;
                self.write(&format!("/etc/pve/{path}"), &key)?;
            }
        }

        if has_new_ticket_key || !at("authkey.pub").exists() {
            let public = self.openssl(&[
                "rsa",
                "-pubout",
                "-in",
                &at("priv/authkey.key").to_string_lossy(),
            ])?;
            self.write("/etc/pve/authkey.pub", &public)?;
        }

        let ca_key = at("priv/pve-root-ca.key");
        let ca = at("pve-root-ca.pem");
        let ca_key = ca_key.to_string_lossy();
        let ca_certificate = ca.to_string_lossy();
        if !ca.exists() {
            std::thread::sleep(KEY_MAKING);
            let subject = "/CN=Proxmox Virtual Environment/O=PVE Cluster Manager CA (stand-in)";
            let certificate = self.openssl(&[
                "req", "-batch", "-new", "-x509", "-days", "3650", "-key", &ca_key, "-subj",
                subject,
            ])?;
            self.write("/etc/pve/pve-root-ca.pem", &certificate)?;
            self.write("/etc/pve/priv/pve-root-ca.srl", b"01\n")?;
        }

        let pem = own("pve-ssl.pem");
        if force || !at(&pem).exists() {
            let address = self.host.address(&self.me)?;
            let names = format!(
                "subjectAltName=IP:127.0.0.1,DNS:localhost,IP:{address},DNS:{}",
                self.me
            );
            let key = at(&own("pve-ssl.key"));
            let subject = format!("/O=PVE Cluster Node/CN={}", self.me);
            let certificate = self.openssl(&[
                "req",
                "-batch",
                "-new",
                "-x509",
                "-days",
                "3650",
                "-key",
                &key.to_string_lossy(),
                "-CA",
                &ca_certificate,
                "-CAkey",
                &ca_key,
                "-subj",
                &subject,
                "-addext",
                &names,
            ])?;
            self.write(&format!("/etc/pve/{pem}"), &certificate)?;
        }
        Ok(())
    }

    fn openssl(&self, args: &[&str]) -> Result<Vec<u8>> {
        let output = self
            .host
            .command("openssl")
            .args(args)
            .output()
            .context("running openssl")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(
            output.status.success(),
            "openssl {}: {}",
            args[0],
            stderr.trim()
        );
        Ok(output.stdout)
    }
}

/// Replaces whatever is at `link` with a symbolic link to `target`.
fn relink(target: &Path, link: &Path) -> Result<()> {
    if std::fs::read_link(link).is_ok_and(|found| found == target) {
        return Ok(());
    }
    // Usually nothing is there. If something stays, `symlink` fails and reports it.
    let _ = std::fs::remove_file(link);
    symlink(target, link).with_context(|| format!("linking {}", link.display()))
}
