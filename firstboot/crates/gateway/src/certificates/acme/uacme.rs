//! Runs uacme, Debian's small ACME client, in a directory that exists only for one attempt.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use cias_host::runner::Command;
use cias_host::system::System;
use cias_host::{clock, files};

use super::hook::ACME_HOOK_NAME;
use crate::certificates::bundle::CertificateBundle;
use crate::certificates::pem_files;
use crate::schema::AcmeSection;

/// The appliance runs Debian 12, so this is not in the table of a node's programs.
const UACME: &str = "uacme";

/// In memory, so that the account's key is in no backup of the VM.
const WORK_DIR: &str = "/run/cias-router/acme";

const ACCOUNT_KEY_FILE: &str = "/run/cias-router/acme/private/key.pem";

/// uacme has no option for a further CA, but its libcurl trusts every file in this directory.
const TRUSTED_CA_FILE: &str = "/etc/ssl/certs/cias-acme-server.pem";

/// uacme itself would poll a pending order for ever.
const UACME_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) struct Uacme<'a> {
    system: &'a System<'a>,
    settings: &'a AcmeSection,
}

impl<'a> Uacme<'a> {
    pub(super) fn prepare(
        system: &'a System<'a>,
        settings: &'a AcmeSection,
        account_key: Option<&str>,
    ) -> Result<Self> {
        let root = &system.root;
        let work_dir = root.path(WORK_DIR);
        files::remove_dir_all(&work_dir)?;
        files::create_dir(&work_dir, 0o700)?;
        files::create_dir(&work_dir.join("private"), 0o700)?;
        let uacme = Self { system, settings };

        if let Some(key) = account_key {
            files::write(&root.path(ACCOUNT_KEY_FILE), key, 0o600)?;
        }
        if let Some(pem) = &settings.ca_certificate {
            files::write(&root.path(TRUSTED_CA_FILE), pem, 0o644)?;
        } else {
            files::remove(&root.path(TRUSTED_CA_FILE))?;
        }

        // The link still leads to this program if an upgrade has replaced its file.
        let program = format!("/proc/{}/exe", std::process::id());
        files::symlink(&work_dir.join(ACME_HOOK_NAME), &program)?;
        Ok(uacme)
    }

    /// Sends the mail address to the account, which is created if the server does not know it.
    /// Returns the account's key.
    pub(super) fn ensure_account(&self) -> Result<String> {
        let email = self.settings.email.as_deref();
        let run = |action| self.run(&self.command().args(["--", action]).args(email));

        if !self.system.root.exists(ACCOUNT_KEY_FILE) {
            run("new")?;
        } else if let Err(update_error) = run("update") {
            // If the account does exist, the first error is the one that tells the cause.
            run("new").map_err(|_| update_error)?;
        }
        self.system.root.read_text(ACCOUNT_KEY_FILE)
    }

    /// Obtains a certificate with a new key.
    pub(super) fn issue(&self, dns_name: &str) -> Result<CertificateBundle> {
        let hook = format!("{WORK_DIR}/{ACME_HOOK_NAME}");
        self.run(&self.command().args(["--hook", &hook, "issue", dns_name]))?;

        let root = &self.system.root;
        let chain = root.read_text(&format!("{WORK_DIR}/{dns_name}/cert.pem"))?;
        let key = root.read_text(&format!("{WORK_DIR}/private/{dns_name}/key.pem"))?;
        pem_files::parse_blocks(format!("{chain}\n{key}").as_bytes())
            .map_err(str::to_owned)
            .and_then(|blocks| CertificateBundle::assemble(&blocks, clock::unix_now()))
            .map_err(|problem| anyhow!(problem))
            .context("checking what the ACME server has issued")
    }

    fn command(&self) -> Command {
        // `--yes` accepts the server's terms, which the user has done in `acme.agree_to_terms`.
        Command::new(UACME)
            .args(["--acme-url", &self.settings.directory])
            .args(["--confdir", WORK_DIR, "--type", "EC", "--yes"])
            .timeout(UACME_TIMEOUT)
    }

    fn run(&self, command: &Command) -> Result<()> {
        let output = self.system.runner.output(command)?;
        if output.code == 0 {
            return Ok(());
        }

        // The server's reason is indented JSON.
        let words: Vec<&str> = output.stderr.split_whitespace().collect();
        if words.is_empty() {
            bail!("{UACME} ended with exit code {}", output.code);
        }
        bail!("{}", words.join(" "))
    }
}

impl Drop for Uacme<'_> {
    fn drop(&mut self) {
        if let Err(error) = files::remove_dir_all(&self.system.root.path(WORK_DIR)) {
            log::warn!("gateway: ACME: {error:#}");
        }
    }
}
