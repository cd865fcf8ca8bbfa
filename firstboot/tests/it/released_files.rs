//! Today's code opens each file that a release has stored on a cluster, and loses no value. The
//! fixtures' INDEX says how they were recorded.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::bond::nic_record::NicRecord;
use cias_cluster::peers::{ClusterPeer, NodeSshKeys};
use cias_election::founder::ledger::Ledger;
use cias_host::testing::{JsonFormat, json_format};
use cias_machine::data_disks::FormatRecord;
use cias_platform::backup_jobs::BackupJobs;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_site::Site;
use cias_state::agent::AgentState;
use cias_state::catalog;
use cias_state::jobs::JobFailure;
use cias_state::journal::JournalState;
use cias_status_page::snapshot::Event;
use cias_storage::moosefs::history::HistoryLabel;
use cias_storage::moosefs::scrub_record::ScrubRecord;
use cias_storage::recovery::bundle::Bundle;
use serde::Serialize;
use serde_json::Value;

use crate::support::released;

/// The crates list the files whose types are private.
const JSON_FORMATS: &[&[JsonFormat]] = &[
    cias_cluster::testing::json_formats::JSON_FORMATS,
    cias_guests::testing::json_formats::JSON_FORMATS,
    cias_health::testing::JSON_FORMATS,
    cias_hooks::testing::JSON_FORMATS,
    cias_notify::testing::JSON_FORMATS,
    cias_operations::testing::JSON_FORMATS,
    cias_setup::testing::JSON_FORMATS,
    cias_storage::testing::json_formats::JSON_FORMATS,
    &[
        json_format::<AgentState>("/var/lib/cias/agent.json"),
        json_format::<BTreeSet<String>>("/var/lib/cias/bond-links.json"),
        json_format::<PmxcfsSnapshot>("/var/lib/cias/etc-pve.json"),
        json_format::<Vec<Event>>("/var/lib/cias/events.json"),
        json_format::<JobFailure>("/var/lib/cias/failed-jobs/*"),
        json_format::<Vec<FormatRecord>>("/var/lib/cias/formatting.json"),
        json_format::<JournalState>("/var/lib/cias/journal.json"),
        json_format::<NicRecord>("/var/lib/cias/nics.json"),
        json_format::<Vec<ClusterPeer>>("/var/lib/cias/peers.json"),
        json_format::<Vec<u64>>("/var/lib/cias/probe-inodes.json"),
        json_format::<HistoryLabel>("/var/lib/mfs/history.json"),
        json_format::<BackupJobs>("/priv/cias/backup-jobs.json"),
        json_format::<String>("/priv/cias/enrol/keys/*"),
        json_format::<BTreeSet<u32>>("/priv/cias/health/protected.json"),
        json_format::<ScrubRecord>("/priv/cias/health/scrub.json"),
        json_format::<BTreeSet<String>>("/nodes/*/cias-bridges.json"),
        json_format::<BTreeSet<u32>>("/nodes/*/cias-containers.json"),
        json_format::<NodeSshKeys>("/nodes/*/cias-keys.json"),
        json_format::<BTreeSet<String>>("/nodes/*/cias-snippets.json"),
        json_format::<BTreeSet<u32>>("/nodes/*/cias-vms.json"),
    ],
];

/// Files that have no structure of ours: markers, names or checksums in lines, and texts for other
/// programs. They keep their meaning as long as today's code knows their paths.
const PLAIN_FILES: &[&str] = &[
    "/etc/cias/enrol/*",
    "/etc/cias/keepalived-manual.conf",
    "/etc/cias/prefer-fastest-nic",
    "/var/lib/cias/authorized_keys.before",
    "/var/lib/cias/draining",
    "/var/lib/cias/ha-disarmed",
    "/var/lib/cias/held",
    "/var/lib/cias/hooks/*/hook.sh",
    "/var/lib/cias/join-key",
    "/var/lib/cias/known_hosts",
    "/var/lib/cias/member-of",
    "/var/lib/cias/moosefs-begun",
    "/var/lib/cias/restores/*",
    "/var/lib/cias/site-file-unconfirmed",
    "/var/lib/cias/switched",
    "/var/lib/cias/taken-from/*",
    "/var/lib/cias/written/*",
    "/priv/cias/chunkserver-auth",
    "/priv/cias/firewall-rules",
    "/priv/cias/former-keys",
    "/priv/cias/ha-resources/*",
    "/priv/cias/health/acknowledged",
    "/priv/cias/moosefs-founded",
    "/priv/cias/taken/*",
    "/priv/cias/upgrade",
];

fn matches(path: &str, pattern: &str) -> bool {
    let mut names = path.rsplit('/');
    let mut wanted = pattern.rsplit('/').filter(|wanted| !wanted.is_empty());
    wanted.all(|wanted| match (names.next(), wanted.split_once('*')) {
        (Some(name), Some((start, end))) => name.starts_with(start) && name.ends_with(end),
        (name, _) => name == Some(wanted),
    })
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| files_below(&entry.unwrap().path()))
        .collect()
}

fn require_all_values(stored: &Value, today: impl Serialize) -> Result<()> {
    let changed = released::changed(stored, &serde_json::to_value(today)?, "");
    ensure!(changed.is_empty(), "{}", changed.join("; "));
    Ok(())
}

/// The loader refuses a key that it does not know. What the keys mean is the builder's test.
fn load_site(text: &str) -> Result<Site> {
    // Git does not store the mode 0600, which a temporary file has.
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, text)?;
    let site = cias_site::load_on_node(file.path())?.site;
    let stored: toml_edit::DocumentMut = text.parse()?;

    let secrets = &site.secrets;
    for (key, today) in [
        ("key", &secrets.key),
        ("join_key_public", &secrets.join_key_public),
        ("enrol_host_key", &secrets.enrol_host_key),
        ("vrrp_password", &secrets.vrrp_password),
    ] {
        let stored = stored["site"]["secrets"][key].as_str();
        ensure!(stored.map(str::trim) == Some(today.trim()), "{key} differs");
    }
    for (table, today) in [
        ("api_user", site.api_user.len()),
        ("hook", site.hooks.len()),
        ("storage", site.storage.len()),
    ] {
        let stored = text.lines().filter(|line| *line == format!("[[{table}]]"));
        ensure!(stored.count() == today, "an entry of {table} is lost");
    }
    Ok(site)
}

fn check_ledger(text: &str) -> Result<()> {
    let mut ledger = Ledger::default();
    ledger.load_file("the ledger", text)?;
    let stored: Result<Value, _> = text.lines().map(serde_json::from_str::<Value>).collect();
    require_all_values(&stored?, ledger.entries().collect::<Vec<_>>())
}

/// Each line is a checksum and `[COUNT, STATE]`. The higher count is the newer state.
fn check_votes(file: &Path, text: &str) -> Result<()> {
    let records = text.lines().filter_map(|line| line.split_once(' '));
    let records: Result<Vec<(u64, Value)>, _> = records
        .map(|(_, record)| serde_json::from_str(record))
        .collect();
    let newest = records?.into_iter().max_by_key(|(count, _)| *count);
    let (_, stored) = newest.context("it has no record")?;
    require_all_values(&stored, cias_election::testing::read_votes(file)?)
}

fn check_bundle(bytes: &[u8], site_keys: &[String]) -> Result<()> {
    let bundle = Bundle::parse(bytes)?;
    let text = String::from_utf8_lossy(bytes);
    let header = &text[text.find('{').unwrap()..text.find('\n').unwrap()];
    require_all_values(&serde_json::from_str(header)?, &bundle.header)?;

    // Only zeros follow the log.
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    ensure!(bytes[..=written].ends_with(bundle.log), "changes are lost");
    let last_line = String::from_utf8_lossy(
        bytes[..written]
            .rsplit(|byte| *byte == b'\n')
            .next()
            .unwrap(),
    );
    ensure!(
        !bundle.log.is_empty() || !last_line.contains('|'),
        "the log is lost"
    );

    let settings = bundle.settings.open(site_keys)?;
    let settings = settings.context("no key of the site opens it")?;
    ensure!(
        settings.etc_pve.0.contains_key("storage.cfg") && !settings.node_files.is_empty(),
        "its settings are incomplete"
    );
    Ok(())
}

/// Opens the recorded `file`, which had this `path` on its node.
fn open(file: &Path, path: &str, site_keys: &[String]) -> Result<()> {
    let bytes = fs::read(file)?;
    if matches(path, "/cias-recovery/*/bundle") {
        return check_bundle(&bytes, site_keys);
    }
    // The catalog's own test fails for a row whose path is no longer in the code.
    ensure!(
        path.starts_with("/var/lib/mfs/") || catalog::find(path).is_some(),
        "today's code does not know this path"
    );

    let text = std::str::from_utf8(&bytes)?;
    let mut json_formats = JSON_FORMATS.iter().copied().flatten();
    if let Some(format) = json_formats.find(|format| matches(path, format.pattern)) {
        require_all_values(&serde_json::from_str(text)?, (format.reread)(&bytes)?)
    } else if matches(path, "/etc/cias/site.toml*") {
        load_site(text).map(drop)
    } else if matches(path, "/priv/cias/ledger/*") {
        check_ledger(text)
    } else if matches(path, "/var/lib/cias/votes") {
        check_votes(file, text)
    } else if PLAIN_FILES.iter().any(|pattern| matches(path, pattern)) {
        ensure!(!text.starts_with(['{', '[']), "JSON needs a type");
        Ok(())
    } else {
        bail!("this test has no reader for it")
    }
}

/// The nodes of the first release also have the files of Debian and Proxmox, and those in `/run`.
fn is_stored_by_cias(path: &str) -> bool {
    let directories = ["/etc/cias/", "/var/lib/", "/data/disk"];
    directories.iter().any(|it| path.starts_with(it))
        || (path.starts_with("/etc/pve/") && path.contains("/cias"))
}

/// What is wrong with the files that `lab --record` has written to `recording`.
fn problems_of(recording: &Path) -> Vec<String> {
    let files = files_below(recording);
    let site_files = files
        .iter()
        .filter(|file| matches(file.to_str().unwrap(), "site.toml*"));
    let site_keys: Vec<String> = site_files
        .filter_map(|file| load_site(&fs::read_to_string(file).unwrap()).ok())
        .map(|site| site.secrets.key)
        .collect();

    let mut problems = Vec::new();
    for file in &files {
        let below_host: PathBuf = file
            .strip_prefix(recording)
            .unwrap()
            .iter()
            .skip(1)
            .collect();
        let path = format!("/{}", below_host.display());
        if is_stored_by_cias(&path)
            && let Err(error) = open(file, &path, &site_keys)
        {
            problems.push(format!("{}: {error:#}", file.display()));
        }
    }
    problems
}

#[test]
fn each_file_that_a_release_has_stored_opens_whole() {
    let mut problems = Vec::new();
    for release in released::directories() {
        let clusters = release.join("clusters");
        let recordings = fs::read_dir(&clusters)
            .unwrap_or_else(|error| panic!("{}: {error}: record the release", clusters.display()));
        for recording in recordings {
            problems.extend(problems_of(&recording.unwrap().path()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn a_lost_value_and_a_file_without_a_reader_are_noticed() {
    for (path, content, wanted) in [
        ("nics.json", r#"{"nics": [], "speed": 1}"#, "/speed was 1"),
        ("nics.json", r#"{"nics": 1}"#, "invalid type"),
        ("held", "{}", "JSON needs a type"),
        ("rebuild.json", "{}", "no reader"),
        ("unheard-of", "", "does not know this path"),
    ] {
        let recording = cias_host::testing::Tree::from_text(&format!(
            "/host/var/lib/cias/{path} = {content}\n"
        ));
        let problems = problems_of(recording.path());
        assert!(problems.concat().contains(wanted), "{path}: {problems:?}");
    }
}
