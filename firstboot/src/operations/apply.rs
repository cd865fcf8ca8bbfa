//! `cias site apply`: gives all nodes a new site file, one by one.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::member::{Manner, Member, Outcome, refused};
use super::order::Order;
use crate::cluster::enrol::site_copy;
use crate::converge::provision;
use crate::host::{files, port};
use crate::services::keepalived;
use crate::site::{self, Site, installed};
use crate::state::journal;
use crate::state::role::Office;

/// Each node's file before the last change.
const BEFORE: &str = "/etc/cias/site.toml.before";

/// Keys that a cluster keeps for its life.
const FIXED: [&str; 5] =
    ["site.cluster_name", "site.domain", "network.lan", "network.vip", "network.founder"];

/// Keys that only the stage *identity* reads.
const IDENTITY: [&str; 5] =
    ["network.gateway", "network.dns", "network.bond_mode", "network.bond_miimon", "network.ports"];

/// Keys that only an installation reads.
const INSTALLATION: [&str; 6] = [
    "install.",
    "site.timezone",
    "site.country",
    "site.keyboard",
    "site.ssh_keys",
    "site.root_password_hash",
];

/// What a new file means for one node.
#[derive(Serialize, Deserialize)]
pub(super) struct Difference {
    /// The keys that change.
    keys: Vec<String>,
    /// What `cias run` then does.
    todo: Vec<String>,
}

/// Applies the site file at `path`.
pub fn run(member: &Member, path: &Path, manner: Manner) -> Result<Outcome> {
    let text = site::load_of_node(path)?.text;
    let (text, _lock) = (site_copy::without_key(&text).unwrap_or(text), member.lock()?);
    let (members, mut plan, mut changed) = (member.members()?, Outcome::default(), Vec::new());
    for peer in &members {
        let Difference { keys, todo } = member.order(peer, Order::Compare(text.clone()))?;
        plan.steps.push(format!(
            "{}: {}",
            peer.name,
            if keys.is_empty() {
                "no key changes".to_owned()
            } else {
                format!("changes {}", keys.join(", "))
            }
        ));
        plan.steps.extend(todo.iter().map(|sentence| format!("{}: {sentence}", peer.name)));
        changed.extend(keys);
    }
    changed.sort();
    changed.dedup();
    for (keys, when) in [
        (&IDENTITY[..], "after `cias run --stage identity --again` and a reboot of each node"),
        (&INSTALLATION, "only for servers that are installed with it"),
    ] {
        let late = changed.iter().filter(|key| keys.iter().any(|start| key.starts_with(start)));
        plan.left.extend(late.map(|key| format!("{key} counts {when}")));
    }
    if !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }
    // Two numbers of VRRP on the wire would be two nodes with the Master's addresses.
    let is_in_step = changed.iter().any(|key| key == "network.vrid");
    for peer in &members {
        member.say(&format!("{} gets the file", peer.name));
        let then = if is_in_step { Order::RestKeepalived } else { Order::Converge };
        let done = member
            .order::<()>(peer, Order::Install(text.clone()))
            .and_then(|()| member.order::<()>(peer, then));
        done.with_context(|| format!("stopped at {}, where {BEFORE} is the old file", peer.name))?;
    }
    members
        .iter()
        .rev()
        .filter(|_| is_in_step)
        .try_for_each(|peer| member.order::<()>(peer, Order::Converge))?;
    Ok(Outcome { steps: vec![format!("all {} nodes have the site file", members.len())], left: plan.left })
}

/// The value of each key, secret or not.
fn values(site: &Site) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for (section, value) in serde_json::to_value(site)?.as_object().context("a site has sections")? {
        match value.as_object() {
            Some(table) => {
                all.extend(table.iter().map(|(key, value)| (format!("{section}.{key}"), value.to_string())))
            }
            None => all.extend([(section.clone(), value.to_string())]),
        }
    }
    let secrets = &site.secrets;
    let hidden = [
        (
            "site.secrets",
            [&*secrets.key, &secrets.join_key_public, &secrets.enrol_host_key_public, &secrets.vrrp_password]
                .concat(),
        ),
        ("site.secrets.relay_password", secrets.relay_password.clone().unwrap_or_default()),
        ("site.root_password_hash", site.site.root_password_hash.clone()),
        ("notify.webhook", site.notify.webhook.clone().unwrap_or_default()),
        ("network.vrid", keepalived::conf::vrid(site)?.to_string()),
    ];
    all.extend(hidden.map(|(key, value)| (key.to_owned(), value)));
    Ok(all)
}

/// Reads a text as this node would read its file.
fn parse(member: &Member, text: &str) -> Result<Site> {
    let path = member.root.path(&format!("/run/cias/site-{}.toml", std::process::id()));
    files::write(&path, text, 0o600)?;
    let loaded = site::load_of_node(&path);
    files::remove(&path).and(loaded).map(|loaded| loaded.site)
}

/// What this text would change here; refused if it changes what cannot be changed.
pub(super) fn compare(member: &Member, text: &str) -> Result<Difference> {
    let site = parse(member, text)?;
    let (old, new) = (values(&site::load_of_node(&member.root.path(installed::FILE))?.site)?, values(&site)?);
    let both = old.keys().chain(new.keys().filter(|key| !old.contains_key(*key)));
    let keys: Vec<String> = both.filter(|key| old.get(*key) != new.get(*key)).cloned().collect();
    if let Some(key) = keys.iter().find(|key| FIXED.contains(&key.as_str())) {
        return Err(refused(format!(
            "{key}: found {}, wanted {}, which the cluster has for good",
            new[key], old[key]
        )));
    }
    if keys.iter().any(|key| key == "site.secrets") {
        return Err(refused(
            "site.secrets: found other keys than the cluster's: take those of /etc/cias/site.toml; only `cias rotate` changes them",
        ));
    }
    let state = journal::read(member.root)?.unwrap_or_default();
    let steps = provision::steps(&site, &state, Office::of(member.root, state.role));
    let todo = steps.iter().map(|step| Ok(step.check(member.system)?.todo)).collect::<Result<Vec<_>>>()?;
    Ok(Difference { keys, todo: todo.concat() })
}

/// Makes this text the site file.
pub(super) fn install(member: &Member, text: &str) -> Result<()> {
    let path = member.root.path(installed::FILE);
    if files::is(&path, text, 0o600) {
        return Ok(());
    }
    parse(member, text)?;
    files::copy(&path, &member.root.path(BEFORE))?;
    member.restarting(|| files::write_if_changed(&path, text, 0o600))
}

/// Ends keepalived until the next `cias run`, unless this node has the Master's addresses.
pub(super) fn rest_keepalived(member: &Member) -> Result<()> {
    if port::has(member.site.network.vip)? { Ok(()) } else { keepalived::service::end(member.system) }
}
