//! Loads `router.toml`, reporting all findings at once.

use std::path::Path;

use anyhow::Result;

use super::schema::Router;
use super::{judge, read};
use cias_host::outcome::Class;
use cias_site::{Finding, document};

pub use super::read::{LAN, MASTER};

/// Enough for all 124,245 guests with a name each.
pub const LIMIT: usize = 8 << 20;

/// `cias gateway check --json` lists all findings; an error stops after this many.
const SHOWN: usize = 100;

/// A file without findings.
#[derive(Debug)]
pub struct Loaded {
    pub router: Router,
    /// Lines about values that are allowed but may not be intended.
    pub warnings: Vec<String>,
}

/// Reads the file at `path`, whichever editor saved it.
pub fn text(path: &Path) -> Result<String> {
    document::text(
        path,
        LIMIT,
        "name a router.toml; a site has one once its gateway is set up",
    )
}

/// Reads `text`, which came from `file`; on failure all findings, in the order of the text.
pub fn examine(file: &str, text: &str) -> Result<Loaded, Vec<Finding>> {
    let (mut router, warnings) = document::examine_text(file, text, |root| {
        let router = read::router(root);
        judge::judge(&router, root.findings());
        router
    })?;

    // From here on nothing depends on the order of the rows.
    router
        .machines
        .sort_by_key(|machine| (machine.kind, machine.address));
    router.redirects.sort_by(|a, b| a.domain.cmp(&b.domain));
    router.dns.records.sort_by(|a, b| a.domain.cmp(&b.domain));
    Ok(Loaded { router, warnings })
}

/// As [`examine`], but findings become an error.
pub fn load(file: &str, text: &str) -> Result<Loaded> {
    examine(file, text).map_err(|findings| refusal(file, &findings))
}

pub fn refusal(file: &str, findings: &[Finding]) -> anyhow::Error {
    let mut lines: Vec<String> = findings
        .iter()
        .take(SHOWN)
        .map(ToString::to_string)
        .collect();
    if findings.len() > SHOWN {
        lines.push(format!("and {} more", findings.len() - SHOWN));
    }

    let count = findings.len();
    Class::BadInput.error(format!(
        "{file}: {count} finding(s), and nothing was changed:\n{}",
        lines.join("\n")
    ))
}
