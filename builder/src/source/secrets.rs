//! Where a command gets the secrets of a site: from `--secrets`, from the environment, or as the
//! site file says.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::runner::SECRETS_VARIABLE;
use cias_site::{Finding, GivenSecrets, LoadedSite, document};
use clap::Args;

use crate::io::{output, quote};

/// The option `--secrets` of every command that reads a site.
#[derive(Debug, Default, Args)]
pub struct SecretsArgs {
    /// Read the site's secrets from this file or pipe; `-` is standard input
    ///
    /// FILE is what `init --secrets` wrote, and replaces site.secrets_file. Without this option, the
    /// environment variable CIAS_SECRETS may hold the text of that file.
    #[arg(id = "secrets", long = "secrets", value_name = "FILE")]
    #[expect(clippy::doc_markdown, reason = "this comment is the option's help")]
    pub file: Option<PathBuf>,
}

impl SecretsArgs {
    /// Reads the site with its secrets. Any finding is an error.
    pub(crate) fn load_site(&self, site: &Path) -> Result<LoadedSite> {
        self.validate_site(site)?
            .map_err(|findings| findings_error(site, &self.as_option(), &findings))
    }

    /// Reads the site with its secrets, or returns all findings.
    pub(crate) fn validate_site(&self, site: &Path) -> Result<Result<LoadedSite, Vec<Finding>>> {
        let validated = cias_site::validate_site_with(site, self.read()?.as_ref())?;

        if let Err(findings) = &validated
            && findings
                .iter()
                .any(|found| found.key == "site.secrets_file")
        {
            output::note(&format!(
                "the secrets can also come from --secrets FILE or the variable \
                 {SECRETS_VARIABLE}, and `check --no-secrets` needs none"
            ));
        }
        Ok(validated)
    }

    /// This option with a space before it, for a suggested command. Empty if it was not given.
    pub(crate) fn as_option(&self) -> String {
        match &self.file {
            Some(file) if file == Path::new("-") => " --secrets -".to_owned(),
            Some(file) => format!(" --secrets {}", quote::path(file)),
            None => String::new(),
        }
    }

    fn read(&self) -> Result<Option<GivenSecrets>> {
        if let Some(file) = &self.file {
            return GivenSecrets::from_path(file).map(Some);
        }
        if std::env::var_os(SECRETS_VARIABLE).is_none() {
            return Ok(None);
        }

        // A forgotten variable would otherwise make media for another cluster unnoticed.
        log::info!("using the secrets in the variable {SECRETS_VARIABLE}");
        GivenSecrets::from_environment(SECRETS_VARIABLE).map(Some)
    }
}

/// The error that lists `findings`, with the call of `check` that shows them again. Each of the
/// `options` has a space before it.
pub(crate) fn findings_error(site: &Path, options: &str, findings: &[Finding]) -> anyhow::Error {
    let command = format!(
        "{} check{options} {}",
        quote::own_command(),
        quote::path(site)
    );
    document::findings_error(site, &command, findings)
}
