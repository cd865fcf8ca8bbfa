//! `cias gateway cert`: the certificates for HTTPS.

use std::path::PathBuf;

use anyhow::Result;
use cias_gateway::certificates::{self, CertificateList};
use cias_host::system::System;
use clap::Subcommand;
use serde_json::json;

use super::list::MAX_COLUMN_CHARS;
use crate::cli::OutputArgs;
use crate::cli::print::print;

/// The end of the help of these commands.
pub(super) fn help(examples: &[&str]) -> String {
    format!(
        "Exit codes: 0 done; 1 it failed in the gateway; 3 a file or a name is wrong; 5\n\
         the Master's version is too old; 6 the Master, the quorum or the gateway is\n\
         missing.\n\nExamples:\n  {}",
        examples.join("\n  ")
    )
}

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Add a certificate, or replace the one of the same name
    ///
    /// Takes the certificate, its chain and its RSA or ECDSA key as PEM, in one file or in several,
    /// or a directory of certbot. Checks them, and returns once the proxy has them. The proxy uses
    /// them if router.toml has proxy.tls = "dir" or "acme".
    #[command(after_long_help = help(&[
        "cias gateway cert add /etc/letsencrypt/live/www.example.com",
        "cias gateway cert add fullchain.pem privkey.pem",
    ]))]
    Add {
        /// PEM files, or a directory with fullchain.pem and privkey.pem
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
        /// The name to store it under; by default its first DNS name
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the certificates, and what ACME has failed to do
    #[command(after_long_help = help(&["cias gateway cert list"]))]
    List(OutputArgs),
    /// Remove a certificate and its key
    ///
    /// The certificate is not revoked. With proxy.tls = "acme", names that are left without a
    /// certificate get a new one.
    #[command(after_long_help = help(&["cias gateway cert remove www.example.com"]))]
    Remove {
        /// The name that `list` shows
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Have ACME try again now, or renew a certificate early
    ///
    /// Ends the pauses that follow failures. Returns at once; `list` shows the result.
    #[command(after_long_help = help(&["cias gateway cert renew", "cias gateway cert renew www.example.com"]))]
    Renew {
        /// Also renew the certificate of this DNS name, even if it is not due
        domain: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
}

pub(super) fn dispatch(system: &System, command: CertificateCommand) -> Result<()> {
    match command {
        CertificateCommand::Add {
            paths,
            name,
            output,
        } => {
            let outcome = certificates::add(system, &paths, name.as_deref())?;
            for warning in &outcome.warnings {
                log::warn!("{warning}");
            }
            super::print_display(output.json, &outcome)
        }
        CertificateCommand::List(output) => {
            let list = certificates::list(&system.root)?;
            print(output.json, &list, || render(&list))
        }
        CertificateCommand::Remove { name, output } => {
            certificates::remove(system, &name)?;
            print(output.json, &json!({"removed": name}), || {
                format!("certificate {name} is removed\n")
            })
        }
        CertificateCommand::Renew { domain, output } => {
            certificates::renew(&system.root, domain.as_deref())?;
            print(output.json, &json!({"requested": true}), || {
                "the gateway asks the ACME server now: `cias gateway cert list` shows the result\n"
                    .into()
            })
        }
    }
}

fn render(list: &CertificateList) -> String {
    let mut rows = vec![["NAME", "SOURCE", "EXPIRES", "DNS NAMES"].map(String::from)];
    for certificate in &list.certificates {
        let remark = if certificate.expired {
            " (expired)"
        } else {
            ""
        };
        rows.push([
            certificate.name.clone(),
            certificate.source.to_owned(),
            format!("{}{remark}", certificate.expires),
            certificate.dns_names.join(" "),
        ]);
    }

    let mut lines = if list.certificates.is_empty() {
        vec!["the site has no certificates".to_owned()]
    } else {
        cias_host::text::aligned_lines(&rows, MAX_COLUMN_CHARS)
    };
    for failure in &list.acme_failures {
        lines.push(format!(
            "\nACME has failed {} time(s) for {}, and tries again at {}:\n  {}",
            failure.attempts,
            failure.dns_name.as_deref().unwrap_or("the account"),
            failure.next_attempt,
            failure.reason
        ));
    }
    lines.join("\n") + "\n"
}
