//! Loads a site from text, or from a site file and its optional secrets file.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::quote;
use toml_edit::{DocumentMut, Item, TableLike};

use super::findings::{Finding, Findings, KeyLocations, ValidationReport, Warning};
use super::hooks::embed;
use super::read::{self, SecretsFile};
use super::reader::TableReader;
use super::shown::Disclosure;
use super::source::{self, MAX_SITE_BYTES, TextFile};
use super::validate::LoadPurpose;
use super::{GivenSecrets, Site, document, former_defaults, validate, values};

/// A site with the text that it came from.
#[derive(Clone)]
pub struct LoadedSite {
    pub site: Site,
    /// The whole file, with the secrets file and the hooks' files merged in.
    pub text: String,
    /// The file as it was named.
    pub file: String,
    /// The location of each key in that file.
    pub locations: KeyLocations,
    /// Lines about values that are allowed but may not be intended, to be shown after "warning:".
    pub warnings: Vec<String>,
}

impl fmt::Debug for LoadedSite {
    /// Leaves out the text, which holds the secrets.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { site, file, .. } = self;
        out.debug_struct("LoadedSite")
            .field("file", file)
            .field("site", site)
            .finish_non_exhaustive()
    }
}

/// Reads a site from text; on failure all findings, in the order of the text.
pub fn from_text(text: &str) -> Result<Site, Vec<Finding>> {
    from_text_for(LoadPurpose::Installation, text)
}

fn from_text_for(purpose: LoadPurpose, text: &str) -> Result<Site, Vec<Finding>> {
    let findings = Findings::new("", text);
    let site = findings.parse().map(|document| {
        let mut site = read::site(&TableReader::root(document.as_table(), &findings), None);
        former_defaults::restore(&mut site, text, &findings);
        validate::cross_check(&site, &findings);
        validate::check_for_new_servers(purpose, &site, &findings);
        site
    });

    let list = findings.finish().findings;
    match site {
        Some(site) if list.is_empty() => Ok(site),
        _ => Err(list),
    }
}

/// Reads the site file at `path`; any finding is bad input, and all of them are in the error.
pub fn load(path: &Path) -> Result<LoadedSite> {
    load_with(path, None)
}

/// As [`load()`]. If `secrets` are given, they replace `site.secrets_file`.
pub fn load_with(path: &Path, secrets: Option<&GivenSecrets>) -> Result<LoadedSite> {
    validate_site_with(path, secrets)?.map_err(|findings| check_error(path, &findings))
}

/// As [`load()`], for a node's own copy, which lacks the join key once the node has joined.
pub fn load_on_node(path: &Path) -> Result<LoadedSite> {
    let complete = if former_defaults::upgrade_marker(path).try_exists()? {
        former_defaults::keep
    } else {
        str::to_owned
    };
    // A node has no `cias-builder`, but `cias plan` reads the file in the same way.
    load_and_validate(
        path,
        LoadPurpose::Running,
        SecretsSource::SiteFile,
        complete,
    )?
    .map_err(|findings| document::findings_error(path, "cias plan", &findings))
}

/// As [`load_on_node`], for the file that `cias site apply` is given: its hooks' files are read too.
pub fn load_for_apply(path: &Path) -> Result<LoadedSite> {
    load_and_validate(
        path,
        LoadPurpose::Change,
        SecretsSource::SiteFile,
        str::to_owned,
    )?
    .map_err(|findings| document::findings_error(path, "cias site apply", &findings))
}

/// Turns `findings` into an error that points to `cias-builder check`.
pub fn check_error(path: &Path, findings: &[Finding]) -> anyhow::Error {
    let retry_command = format!("cias-builder check {}", quote::path(path));
    document::findings_error(path, &retry_command, findings)
}

/// Reads the site file at `path` and its secrets file; on failure, returns the findings of both.
pub fn validate_site(path: &Path) -> Result<Result<LoadedSite, Vec<Finding>>> {
    validate_site_with(path, None)
}

/// As [`validate_site`]. If `secrets` are given, they replace `site.secrets_file`.
pub fn validate_site_with(
    path: &Path,
    secrets: Option<&GivenSecrets>,
) -> Result<Result<LoadedSite, Vec<Finding>>> {
    let secrets = secrets.map_or(SecretsSource::SiteFile, SecretsSource::Given);
    load_and_validate(path, LoadPurpose::Installation, secrets, str::to_owned)
}

/// As [`validate_site`], without opening the secrets file. The site's secrets are then empty, and
/// its text lacks them, so no node would accept it.
pub fn validate_public_half(path: &Path) -> Result<Result<LoadedSite, Vec<Finding>>> {
    load_and_validate(
        path,
        LoadPurpose::Installation,
        SecretsSource::Omitted,
        str::to_owned,
    )
}

/// As [`validate_site`], for a server that already runs Proxmox VE. `complete` first adds the
/// missing keys to the file's text.
pub fn validate_for_setup(
    path: &Path,
    complete: impl Fn(&str) -> String,
) -> Result<Result<LoadedSite, Vec<Finding>>> {
    load_and_validate(path, LoadPurpose::Setup, SecretsSource::SiteFile, complete)
}

/// Where the secrets of a site come from.
#[derive(Clone, Copy)]
enum SecretsSource<'s> {
    /// The site file has them, or names their file.
    SiteFile,
    Given(&'s GivenSecrets),
    /// Only those in the site file itself are read.
    Omitted,
}

fn load_and_validate(
    path: &Path,
    purpose: LoadPurpose,
    secrets: SecretsSource,
    complete: impl Fn(&str) -> String,
) -> Result<Result<LoadedSite, Vec<Finding>>> {
    let file = path.display().to_string();
    let wanted = "a site file, or make one with `cias-builder init` on your workstation";
    let mut source = document::read_source(path, MAX_SITE_BYTES, wanted)?;

    source.text = complete(&source.text);
    let findings = Findings::new(&file, &source.text);
    let content = "a site; make one with `cias-builder init` on your workstation";
    let is_text = source.check_is_text(&findings, content);
    let Some(document) = is_text.then(|| findings.parse()).flatten() else {
        check_private_mode(path, purpose, &source, &findings, "it may hold secrets");
        return Ok(Err(findings.finish().findings));
    };

    if document::is_answer_file(document.as_table()) {
        let fix = format!(
            "import it with `cias-builder init --from {}` on your workstation",
            quote::path(path)
        );
        findings.report_file(
            0,
            "this is an answer file of Proxmox's installer, not a site file",
            &fix,
        );
        return Ok(Err(findings.finish().findings));
    }

    let root = TableReader::root(document.as_table(), &findings);
    let general = root.section("site");
    let secrets_file = load_secrets(path, purpose, secrets, &general);

    let notify = document.get("notify").and_then(Item::as_table_like);
    if secrets_file.is_none() || general.has("secrets") || general.has("root_password_hash") {
        check_private_mode(path, purpose, &source, &findings, "it holds secrets");
    } else if notify.is_some_and(|notify| notify.contains_key("webhook")) {
        let reason = "notify.webhook is a secret, which may stand in site.secrets_file too";
        check_private_mode(path, purpose, &source, &findings, reason);
    }

    let mut site = read::site(&root, secrets_file.as_ref().map(|file| &file.values));
    former_defaults::restore(&mut site, &source.text, &findings);
    // A running node depends on no other file, so that a missing script cannot stop its daemons.
    let embeds_hooks = purpose != LoadPurpose::Running;
    if embeds_hooks {
        embed::read_files(path, &mut site.hooks, &findings);
    }
    validate::cross_check(&site, &findings);
    validate::check_for_new_servers(purpose, &site, &findings);

    let ValidationReport {
        findings: mut all_findings,
        warnings,
        locations,
    } = findings.finish();
    let mut warnings: Vec<String> = warnings.iter().map(Warning::to_string).collect();
    all_findings.extend(secrets_file.iter().flat_map(|file| file.findings.clone()));
    if !all_findings.is_empty() {
        return Ok(Err(all_findings));
    }

    if let SecretsSource::Given(given) = secrets {
        warnings.extend(given.warning.clone());
    }
    let mut text = match secrets_file.and_then(|file| file.text) {
        Some(secrets_text) => merge_secrets(purpose, &source.text, &secrets_text)?,
        None => source.text,
    };
    if embeds_hooks {
        text = embed::into_text(text, &site.hooks)?;
    }
    Ok(Ok(LoadedSite {
        site,
        text,
        file,
        locations,
        warnings,
    }))
}

/// Validates the name of the secrets file. That file must be next to the site file at `path`, so
/// that a site file cannot make its reader open something elsewhere, and both move together.
pub fn secrets_file_name(path: &Path, name: &str) -> Result<String, String> {
    let is_valid = values::file_name(name).is_ok() && path.file_name() != Some(name.as_ref());
    values::accept_if(
        is_valid,
        name,
        "the name of another file in this directory, without a directory before it (a link of that name may lead elsewhere)",
    )
}

struct LoadedSecrets {
    values: SecretsFile,
    /// `None` if the file was not read.
    text: Option<String>,
    findings: Vec<Finding>,
}

impl LoadedSecrets {
    /// Stands in for a file that is left out, or whose absence the site file's findings report.
    fn unreadable() -> Self {
        Self {
            values: SecretsFile::unreadable(),
            text: None,
            findings: Vec::new(),
        }
    }
}

/// Reads the secrets that are not in the site file, whose `[site]` is `general`. `None` if the site
/// file must hold them all.
fn load_secrets(
    site_path: &Path,
    purpose: LoadPurpose,
    secrets: SecretsSource,
    general: &TableReader,
) -> Option<LoadedSecrets> {
    let has_secrets_file = general.has("secrets_file");
    let name = read::declare_secrets_file(general).text(|name| secrets_file_name(site_path, name));

    match (secrets, name) {
        (SecretsSource::SiteFile, Some(name)) => {
            Some(load_secrets_file(site_path, purpose, &name, general))
        }
        (SecretsSource::SiteFile, None) => has_secrets_file.then(LoadedSecrets::unreadable),
        (SecretsSource::Given(given), _) => {
            let findings = Findings::new(&given.name, &given.content.text);
            let mut loaded = parse_secrets(&given.content, findings);
            loaded.values.given_as = Some(given.name.clone());
            Some(loaded)
        }
        (SecretsSource::Omitted, _) if !has_secrets_file && general.has("secrets") => None,
        (SecretsSource::Omitted, _) => {
            let mut placeholder = LoadedSecrets::unreadable();
            if general.has("root_password_hash") {
                placeholder.values.root_password_hash = None;
            }
            Some(placeholder)
        }
    }
}

/// Reads the secrets file `name`. If it cannot be read, that is reported in `general`, the site
/// file's `[site]`.
fn load_secrets_file(
    site_path: &Path,
    purpose: LoadPurpose,
    name: &str,
    general: &TableReader,
) -> LoadedSecrets {
    let path = site_path.with_file_name(name);
    let source = match source::read(&path) {
        Ok(source) => source,
        Err(problem) => {
            general.report_problem(
                "secrets_file",
                format!("{} {problem}", Disclosure::Value.describe_text(name)),
                "name the file with the secrets, which must be beside this one",
            );
            return LoadedSecrets::unreadable();
        }
    };

    let findings = Findings::new(&path.display().to_string(), &source.text);
    check_private_mode(&path, purpose, &source, &findings, "it holds secrets");
    parse_secrets(&source, findings)
}

fn parse_secrets(source: &TextFile, findings: Findings) -> LoadedSecrets {
    let is_text = source.check_is_text(&findings, "site.root_password_hash and [site.secrets]");
    let values = if is_text && let Some(document) = findings.parse() {
        read::secrets_file(&TableReader::root(document.as_table(), &findings))
    } else {
        SecretsFile::unreadable()
    };
    LoadedSecrets {
        values,
        text: Some(source.text.clone()),
        findings: findings.finish().findings,
    }
}

/// Reports a file that others than its owner can access. For building an ISO, any mode will do on a
/// read-only mount: that is how a CI service hands over a secret, and `chmod` fails there.
fn check_private_mode(
    path: &Path,
    purpose: LoadPurpose,
    source: &TextFile,
    findings: &Findings,
    reason: &str,
) {
    let mode = source.mode;
    let is_mounted_secret = purpose == LoadPurpose::Installation && source.is_read_only;
    if source.is_shared() && !is_mounted_secret {
        let advice = cias_host::modes::privacy_advice(path);
        let wanted = format!("0600, as {reason}: {advice}");
        findings.report_at(0, "(file)", format!("mode {mode:04o}"), wanted);
    }
}

/// Merges the secrets file into the site file, giving the single file that a node gets.
fn merge_secrets(purpose: LoadPurpose, text: &str, secrets: &str) -> Result<String> {
    let mut merged = document::parse_for_editing(text).context("merging the secrets")?;
    let mut secrets = document::parse_for_editing(secrets).context("merging the secrets")?;

    let site = table_mut(&mut merged, "site")?;
    let secret_items = table_mut(&mut secrets, "site")?;
    site.remove("secrets_file");
    for key in ["root_password_hash", "secrets"] {
        if let Some(item) = secret_items.remove(key) {
            site.insert(key, item);
        }
    }

    if let Some(webhook) = table_mut(&mut secrets, "notify")?.remove("webhook") {
        table_mut(&mut merged, "notify")?.insert("webhook", webhook);
    }

    let merged = merged.to_string();
    if let Err(findings) = from_text_for(purpose, &merged) {
        let first = findings.first().map_or_default(ToString::to_string);
        anyhow::bail!("merging the secrets: {first}");
    }
    Ok(merged)
}

/// The table `name`, which is added if it is missing.
fn table_mut<'d>(document: &'d mut DocumentMut, name: &str) -> Result<&'d mut dyn TableLike> {
    let item = document.entry(name).or_insert_with(toml_edit::table);
    item.as_table_like_mut().context("merging the secrets")
}
