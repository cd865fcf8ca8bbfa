//! Fetches the cluster's site file from another node, and fits it to this one.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_machine::facts::ServerFacts;
use cias_site::former_defaults::{self, KEEPING_LINE, is_former_release};
use cias_site::installed::SITE_FILE;
use cias_site::schema::{Effect, SITE_KEYS};
use cias_site::{DisksConfig, LoadedSite, Site};
use cias_state::journal::{self, NodeRole};

use super::merge::with_keys_of;
use super::{NEWCOMER_MARKER, changes, has_missed, is_newcomer, parse};
use crate::enrol::site_copy;
use crate::nodes::{self, NodeRow};
use crate::peers::ClusterPeer;
use crate::remote;

/// How long a busy node may take to answer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(90);

/// How many nodes are asked in one attempt.
const MAX_SOURCES: usize = 3;

/// Ends whatever root's shell prints as a greeting.
const START_LINE: &str = "cias-site-file:";

/// The values of `disks.wipe`, from the most careful on.
const WIPE_POLICIES: [&str; 3] = ["blank", "foreign", "all"];

/// A site file that differs from this node's. It has no `Debug`, because it holds secrets.
pub struct SiteUpdate {
    /// The node that it came from.
    pub source: String,
    pub text: String,
    pub changed_keys: Vec<String>,
}

/// The file that this node, `me`, should have; `None` if its own has the same settings.
pub fn find_update(system: &System, me: &str) -> Result<Option<SiteUpdate>> {
    let root = &system.root;
    let mut others = nodes::read(root)?;
    others.retain(|node| node.name != me && node.is_member());
    if others.is_empty() {
        return Ok(None);
    }

    let (source, text) = ask_any(system, others)?;
    let mut text = site_copy::without_key(&text).unwrap_or(text);
    let mut site = parse(root, &text).with_context(|| {
        format!("this node may need the version of cias-firstboot that {source} has")
    })?;
    let own = cias_site::load_on_node(&root.path(SITE_FILE))?;
    if is_newcomer(root)? {
        require_same_entry(system, &own.site, &site)?;
        text = with_keys_of(&text, &own.text, &kept_keys(&own, &site))?;
        site = parse(root, &text)?;
    }

    let changed_keys = changes::changed_keys(&own.site, &site)?;
    if journal::read(root)?.and_then(|state| state.role) == Some(NodeRole::Founder) {
        changes::require_same_role(system, &own.site, &site)?;
    }
    Ok((!changed_keys.is_empty()).then_some(SiteUpdate {
        source,
        text,
        changed_keys,
    }))
}

/// The name and the file of the first of `nodes` that answers and is not behind itself.
fn ask_any(system: &System, mut nodes: Vec<NodeRow>) -> Result<(String, String)> {
    nodes.sort_by_key(|node| node.role != nodes::role_name(true));
    let mut errors = Vec::new();
    for node in nodes {
        if errors.len() == MAX_SOURCES || !node.online || has_missed(&system.root, &node.name)? {
            continue;
        }
        match ask(system, &node) {
            Ok(text) => return Ok((node.name, text)),
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => errors.push(error.context(format!("asking {}", node.name))),
        }
    }
    let first = errors.into_iter().next();
    Err(first.unwrap_or_else(|| anyhow!("no node that has it is online")))
}

/// The question is a plain shell command, so that a node of any release answers it.
fn ask(system: &System, node: &NodeRow) -> Result<String> {
    // A newcomer has no list of peers yet, so Proxmox VE's host keys are used.
    let peer = ClusterPeer {
        name: node.name.clone(),
        address: node.address,
        keys: None,
        in_maintenance: false,
    };
    let marker = former_defaults::upgrade_marker(Path::new(SITE_FILE));
    let question = format!(
        "test ! -e {NEWCOMER_MARKER} && echo {START_LINE} && cat {SITE_FILE} \
         && if test -e {}; then echo; echo '{KEEPING_LINE}'; fi",
        marker.display()
    );
    let ssh = remote::ssh_command(system, &peer)?.arg(question);

    let output = system.runner.output(&ssh.timeout(FETCH_TIMEOUT))?;
    anyhow::ensure!(output.code == 0, "{}", output.failure());
    let (_, text) = output
        .stdout
        .split_once(&format!("{START_LINE}\n"))
        .context("the answer holds no site file")?;
    if node.version.as_deref().is_some_and(is_former_release) {
        return Ok(former_defaults::keep(text));
    }
    Ok(text.to_owned())
}

/// Fails unless the `cluster`'s file chooses a newcomer's disks and addresses as its `own` does.
/// Either file may be the newer one. An entry overrides the keys that a newcomer keeps to spare its
/// disks, and the join has given corosync the addresses of the own file.
fn require_same_entry(system: &System, own: &Site, cluster: &Site) -> Result<()> {
    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, &own.network.ports);
    let hardware = facts.hardware_id();
    let choices = |site: &Site| {
        let entry = site.matching_entry(&hardware)?.cloned().unwrap_or_default();
        anyhow::Ok((entry.disks, entry.other_addresses))
    };
    anyhow::ensure!(
        choices(own)? == choices(cluster)?
            && own.disks.zfs_match == cluster.disks.zfs_match
            && (cluster.has_entry_with_data_disks() || !own.has_entry_with_data_disks()),
        "the cluster's file gives this server other data disks or addresses than its install media did"
    );
    Ok(())
}

/// The keys in which a newcomer keeps its `own` values: those that no node can change, its choice
/// of NICs, and those that spare disks which the `cluster` would format. Its media may be newer than
/// the cluster's file, and made to protect these very disks.
fn kept_keys(own_file: &LoadedSite, cluster: &Site) -> Vec<&'static str> {
    let own = &own_file.site;
    let fixed = SITE_KEYS.iter().filter(|key| key.effect == Effect::Never);
    let mut keys: Vec<&str> = fixed.map(|key| key.path).collect();
    keys.push("network.ports");

    let boldness = |disks: &DisksConfig| WIPE_POLICIES.iter().position(|name| *name == disks.wipe);
    if !own.disks.enable {
        keys.push("disks.enable");
    }
    if own.disks.first_setup_only && own_file.locations.is_set("disks.first_setup_only") {
        keys.push("disks.first_setup_only");
    }
    if boldness(&own.disks) < boldness(&cluster.disks) {
        keys.push("disks.wipe");
    }
    let is_own_model = |model| own.disks.models.contains(model);
    let cluster_matches_fewer =
        !cluster.disks.models.is_empty() && cluster.disks.models.iter().all(is_own_model);
    if !own.disks.models.is_empty() && !cluster_matches_fewer {
        keys.push("disks.match");
    }
    keys
}
