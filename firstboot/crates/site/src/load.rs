//! Loads a site from text, or from a site file and its optional secrets file.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result};
use toml_edit::{DocumentMut, Item};

use super::findings::{Finding, Findings, Judged, Places};
use super::judge::{self, Purpose};
use super::read::{self, Second};
use super::reader::Section;
use super::shown::{Show, visible};
use super::source::{self, LIMIT, Source};
use super::{Site, decode, document, values};
use cias_host::outcome::Class;
use cias_host::quote;

/// A site with the text that it came from.
#[derive(Clone)]
pub struct Loaded {
    pub site: Site,
    /// The whole file, with the secrets file merged in.
    pub text: String,
    /// The file as it was named.
    pub file: String,
    /// The location of each key in that file.
    pub places: Places,
    /// Lines about values that are allowed but may not be intended, to be shown after "warning:".
    pub warnings: Vec<String>,
}

impl fmt::Debug for Loaded {
    /// Leaves out the text, which holds the secrets.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { site, file, .. } = self;
        out.debug_struct("Loaded")
            .field("file", file)
            .field("site", site)
            .finish_non_exhaustive()
    }
}

/// Reads a site from text; on failure all findings, in the order of the text.
pub fn from_text(text: &str) -> Result<Site, Vec<Finding>> {
    from_text_for(Purpose::Installation, text)
}

fn from_text_for(purpose: Purpose, text: &str) -> Result<Site, Vec<Finding>> {
    let findings = Findings::new("", text);
    let site = findings.parse().map(|document| {
        let site = read::site(&Section::root(document.as_table(), &findings), None);
        judge::judge(&site, &findings);
        judge::judge_for(purpose, &site, &findings);
        site
    });

    let list = findings.finish().findings;
    match site {
        Some(site) if list.is_empty() => Ok(site),
        _ => Err(list),
    }
}

/// Reads the site file at `path`; any finding is bad input, and all of them are in the error.
pub fn load(path: &Path) -> Result<Loaded> {
    examine(path)?.map_err(|findings| refusal(path, &findings))
}

/// As [`load()`], for a node's own copy, which lacks the join key once the node has joined.
pub fn load_of_node(path: &Path) -> Result<Loaded> {
    // A node has no `cias-builder`, but `cias plan` reads the file in the same way.
    examine_file(path, Purpose::Running, str::to_owned)?
        .map_err(|findings| document::refusal(path, "cias plan", &findings))
}

/// Turns `findings` into an error that points to `cias-builder check`.
pub fn refusal(path: &Path, findings: &[Finding]) -> anyhow::Error {
    let retry_command = format!("cias-builder check {}", quote::path(path));
    document::refusal(path, &retry_command, findings)
}

/// Reads the site file at `path` and its secrets file; on failure, returns the findings of both.
pub fn examine(path: &Path) -> Result<Result<Loaded, Vec<Finding>>> {
    examine_file(path, Purpose::Installation, str::to_owned)
}

/// As [`examine`], for a server that already runs Proxmox VE. `complete` first adds the missing keys
/// to the file's text.
pub fn examine_for_setup(
    path: &Path,
    complete: impl Fn(&str) -> String,
) -> Result<Result<Loaded, Vec<Finding>>> {
    examine_file(path, Purpose::Setup, complete)
}

fn examine_file(
    path: &Path,
    purpose: Purpose,
    complete: impl Fn(&str) -> String,
) -> Result<Result<Loaded, Vec<Finding>>> {
    let file = path.display().to_string();
    let mut source = source::read(path).map_err(|found| {
        let remedy = "name a site file, or make one with `cias-builder init` on your workstation";
        let shown = visible(&file);
        Class::BadInput.error(format!(
            "{shown}: found {found}, wanted {}: {remedy}",
            plain_file()
        ))
    })?;

    source.text = complete(&source.text);
    let findings = Findings::new(&file, &source.text);
    let document = if is_text(
        &source,
        &findings,
        "a site: make one with `cias-builder init` on your workstation",
    ) {
        findings.parse()
    } else {
        None
    };
    let Some(document) = document else {
        judge_mode(path, &source, &findings, "it may hold secrets");
        return Ok(Err(findings.finish().findings));
    };

    let root = Section::root(document.as_table(), &findings);
    let general = root.section("site");
    let has_secrets_file = general.has("secrets_file");
    let secrets_name = general.text("secrets_file", |name| beside(path, name));

    let notify = document.get("notify").and_then(Item::as_table_like);
    if !has_secrets_file || general.has("secrets") || general.has("root_password_hash") {
        judge_mode(path, &source, &findings, "it holds secrets");
    } else if notify.is_some_and(|notify| notify.contains_key("webhook")) {
        let reason = "notify.webhook is a secret, which may stand in site.secrets_file too";
        judge_mode(path, &source, &findings, reason);
    }

    let secrets_file = match secrets_name {
        Some(name) => Some(second(path, &name, &findings)),
        None if has_secrets_file => Some(LoadedSecrets::unreadable()),
        None => None,
    };
    let site = read::site(&root, secrets_file.as_ref().map(|file| &file.values));
    judge::judge(&site, &findings);
    judge::judge_for(purpose, &site, &findings);

    let Judged {
        findings: mut all_findings,
        warnings,
        places,
    } = findings.finish();
    all_findings.extend(secrets_file.iter().flat_map(|file| file.findings.clone()));
    if !all_findings.is_empty() {
        return Ok(Err(all_findings));
    }

    let text = match secrets_file {
        Some(file) => merge(purpose, &source.text, &file.text)?,
        None => source.text,
    };
    Ok(Ok(Loaded {
        site,
        text,
        file,
        places,
        warnings,
    }))
}

/// Validates the name of the secrets file. That file must be next to the site file at `path`, so that
/// a site file cannot make its reader open something elsewhere, and both move together.
pub fn beside(path: &Path, name: &str) -> Result<String, String> {
    let is_valid = values::file_name(name).is_ok() && path.file_name() != Some(name.as_ref());
    values::accept_if(
        is_valid,
        name,
        "the name of another file in this directory, without a directory before it (a link of that name may lead elsewhere)",
    )
}

struct LoadedSecrets {
    values: Second,
    text: String,
    findings: Vec<Finding>,
}

impl LoadedSecrets {
    /// Stands in for a file whose absence the site file's findings already report.
    fn unreadable() -> Self {
        Self {
            values: Second::unread(),
            text: String::new(),
            findings: Vec::new(),
        }
    }
}

/// Reads the secrets file `name`. If it cannot be read, that is reported in `site_findings`.
fn second(site_path: &Path, name: &str, site_findings: &Findings) -> LoadedSecrets {
    let path = site_path.with_file_name(name);
    let source = match source::read(&path) {
        Ok(source) => source,
        Err(found) => {
            let found = format!("{}, which is {found}", Show::Value.text(name));
            let wanted = format!(
                "the file with the secrets, beside this one: {}",
                plain_file()
            );
            site_findings.note("site.secrets_file", found, wanted);
            return LoadedSecrets::unreadable();
        }
    };

    let findings = Findings::new(&path.display().to_string(), &source.text);
    judge_mode(&path, &source, &findings, "it holds secrets");
    let document = if is_text(
        &source,
        &findings,
        "site.root_password_hash and [site.secrets]",
    ) {
        findings.parse()
    } else {
        None
    };

    let values = match document {
        Some(document) => read::second(&Section::root(document.as_table(), &findings)),
        None => Second::unread(),
    };
    LoadedSecrets {
        values,
        text: source.text,
        findings: findings.finish().findings,
    }
}

pub(super) fn plain_file() -> String {
    format!("a plain file of at most {LIMIT} bytes")
}

/// Reports a file that is empty or not text, and returns whether there is something to parse.
pub(super) fn is_text(source: &Source, findings: &Findings, content: &str) -> bool {
    if let Some(broken) = &source.broken {
        findings.note_at(
            source.text.len(),
            "(file)",
            broken,
            decode::WANTED.to_owned(),
        );
    } else if source.is_empty() {
        findings.note_at(0, "(file)", "an empty file", content.to_owned());
    } else {
        return true;
    }
    false
}

/// Reports a file that others than its owner can access.
fn judge_mode(path: &Path, source: &Source, findings: &Findings, reason: &str) {
    let mode = source.mode;
    if mode & 0o077 != 0 {
        let wanted = format!("0600, as {reason}: {}", cias_host::modes::way_out(path));
        findings.note_at(0, "(file)", &format!("mode {mode:04o}"), wanted);
    }
}

/// Merges the secrets file into the site file, giving the single file that a node gets.
fn merge(purpose: Purpose, text: &str, secrets: &str) -> Result<String> {
    // The whole error would show the broken line, and so a secret.
    let parse = |text: &str| {
        text.parse::<DocumentMut>()
            .map_err(|error| anyhow::anyhow!("{}", error.message()))
    };

    let mut merged = parse(text).context("merging the secrets")?;
    let mut secrets_document = parse(secrets).context("merging the secrets")?;
    let site = merged
        .get_mut("site")
        .and_then(Item::as_table_like_mut)
        .context("merging the secrets")?;
    let secret_items = secrets_document
        .get_mut("site")
        .and_then(Item::as_table_like_mut)
        .context("merging the secrets")?;

    site.remove("secrets_file");
    for key in ["root_password_hash", "secrets"] {
        if let Some(item) = secret_items.remove(key) {
            site.insert(key, item);
        }
    }

    let notify = secrets_document
        .get_mut("notify")
        .and_then(Item::as_table_like_mut);
    if let Some(webhook) = notify.and_then(|notify| notify.remove("webhook")) {
        let notify = merged.entry("notify").or_insert_with(toml_edit::table);
        notify
            .as_table_like_mut()
            .context("merging the secrets")?
            .insert("webhook", webhook);
    }

    let merged = merged.to_string();
    if let Err(findings) = from_text_for(purpose, &merged) {
        let first = findings
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        anyhow::bail!("merging the secrets: {first}");
    }
    Ok(merged)
}
