//! `cias site apply`: gives all nodes a new site file, one by one.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::member::{Manner, Member, Outcome, refused};
use super::order::Order;
use crate::cluster::enrol::site_copy;
use crate::converge::provision;
use crate::facts::Facts;
use crate::host::{files, port};
use crate::services::keepalived;
use crate::site::{self, Site, installed};
use crate::state::journal::{self, Role};
use crate::state::role::Office;

/// Each node's file before the last change.
const BEFORE: &str = "/etc/cias/site.toml.before";

/// The number of VRRP.
const VRID: &str = "network.vrid";

/// Keys that a cluster keeps for its life.
const FIXED: [&str; 5] = [
    "site.cluster_name",
    "site.domain",
    "network.lan",
    "network.vip",
    "network.founder",
];

/// Keys that only the stage *identity* reads.
const IDENTITY: [&str; 5] = [
    "network.gateway",
    "network.dns",
    "network.bond_mode",
    "network.bond_miimon",
    "network.ports",
];

/// Keys that only an installation reads.
const INSTALLATION: [&str; 6] = [
    "install.",
    "site.timezone",
    "site.country",
    "site.keyboard",
    "site.ssh_keys",
    "site.root_password_hash",
];

/// Keys from which a node gets its name and address, once.
const PLACES: [&str; 4] = [
    "site.rack",
    "nodes.rows",
    "nodes.positions",
    "nodes.name_pattern",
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
    let text = site_copy::without_key(&text).unwrap_or(text);
    let _lock = member.lock()?;
    let members = member.members()?;
    let mut plan = Outcome::default();
    let mut changed = Vec::new();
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
        plan.steps.extend(
            todo.iter()
                .map(|sentence| format!("{}: {sentence}", peer.name)),
        );
        changed.extend(keys);
    }
    changed.sort();
    changed.dedup();
    for (keys, when) in [
        (
            &IDENTITY[..],
            "after `cias run --stage identity --again` and a reboot of each node",
        ),
        (&INSTALLATION, "only for servers that are installed with it"),
        (&PLACES, "only for servers that join later"),
    ] {
        let late = changed
            .iter()
            .filter(|key| keys.iter().any(|start| key.starts_with(start)));
        plan.left
            .extend(late.map(|key| format!("{key} counts {when}")));
    }
    if !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }
    // Two numbers of VRRP on the wire would be two nodes with the Master's addresses.
    let is_in_step = changed.iter().any(|key| key == VRID);
    for peer in &members {
        member.say(&format!("{} gets the file", peer.name));
        let then = if is_in_step {
            Order::RestKeepalived
        } else {
            Order::Converge
        };
        let done = member
            .order::<()>(peer, Order::Install(text.clone()))
            .and_then(|()| member.order::<()>(peer, then));
        done.with_context(|| {
            format!(
                "stopped at {}: the same command goes on, and {BEFORE} there is the old file",
                peer.name
            )
        })?;
    }
    members
        .iter()
        .rev()
        .filter(|_| is_in_step)
        .try_for_each(|peer| member.order::<()>(peer, Order::Converge))?;
    Ok(Outcome {
        steps: vec![format!("all {} nodes have the site file", members.len())],
        left: plan.left,
    })
}

/// The value of each key, secret or not.
fn values(site: &Site) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for (section, value) in serde_json::to_value(site)?
        .as_object()
        .context("a site has sections")?
    {
        match value.as_object() {
            Some(table) => {
                all.extend(
                    table
                        .iter()
                        .map(|(key, value)| (format!("{section}.{key}"), value.to_string())),
                );
            }
            None => all.extend([(section.clone(), value.to_string())]),
        }
    }
    let secrets = &site.secrets;
    let hidden = [
        (
            "site.secrets",
            [
                &*secrets.key,
                &secrets.join_key_public,
                &secrets.enrol_host_key_public,
                &secrets.vrrp_password,
            ]
            .concat(),
        ),
        (
            "site.secrets.relay_password",
            secrets.relay_password.clone().unwrap_or_default(),
        ),
        ("site.secrets.disk_key", secrets.key_of_disks().to_owned()),
        (
            "site.secrets.gateway_password_hash",
            secrets.gateway_password_hash.clone().unwrap_or_default(),
        ),
        (
            "site.root_password_hash",
            site.site.root_password_hash.clone(),
        ),
        (
            "notify.webhook",
            site.notify.webhook.clone().unwrap_or_default(),
        ),
        (VRID, keepalived::conf::vrid(site)?.to_string()),
    ];
    all.extend(hidden.map(|(key, value)| (key.to_owned(), value)));
    Ok(all)
}

/// The keys that differ; refused if one of them cannot be changed.
fn changes(old: &Site, new: &Site) -> Result<Vec<String>> {
    let old = values(old)?;
    let new = values(new)?;
    let both = old
        .keys()
        .chain(new.keys().filter(|key| !old.contains_key(*key)));
    let keys: Vec<String> = both
        .filter(|key| old.get(*key) != new.get(*key))
        .cloned()
        .collect();
    if let Some(key) = keys.iter().find(|key| FIXED.contains(&key.as_str())) {
        return Err(refused(format!(
            "{key}: found {}, wanted {}, which the cluster has for good",
            new[key], old[key]
        )));
    }
    if let Some(key) = keys
        .iter()
        .find(|key| ["site.secrets", "site.secrets.disk_key"].contains(&key.as_str()))
    {
        return Err(refused(format!(
            "{key}: found other keys than the cluster's: take those of {}; only `cias rotate` changes them",
            installed::FILE
        )));
    }
    Ok(keys)
}

/// Reads a text as this node would read its file.
fn parse(member: &Member, text: &str) -> Result<Site> {
    let path = member
        .root
        .path(&format!("/run/cias/site-{}.toml", std::process::id()));
    files::write(&path, text, 0o600)?;
    let loaded = site::load_of_node(&path);
    files::remove(&path).and(loaded).map(|loaded| loaded.site)
}

/// What this text would change here; refused if it changes what cannot be changed.
pub(super) fn compare(member: &Member, text: &str) -> Result<Difference> {
    let site = parse(member, text)?;
    let root = member.root;
    let before = site::load_of_node(&member.root.path(installed::FILE))?.site;
    let mut keys = changes(&before, &site)?;
    let state = journal::read(root)?.unwrap_or_default();
    let who = Facts::gather(root, member.system.runner).who();
    let place = |site: &Site| Ok::<_, anyhow::Error>(site.founder_place(site.machine(&who)?));
    if before.is_founder(&who) != site.is_founder(&who) {
        return Err(refused(
            "role.founder: it would take the pin from this node, or give it to it: a node keeps its role",
        ));
    }
    if state.role == Some(Role::Founder) && place(&before)? != place(&site)? {
        return Err(refused(format!(
            "it would make this founder {}: a node keeps its name and address, so give it an entry of nodes.machine with its rack",
            place(&site)?.fqdn
        )));
    }
    // An earlier try may have been cut short between the new file and the new number.
    let number = format!("virtual_router_id {}", keepalived::conf::vrid(&site)?);
    let is_behind = |conf: String| conf.lines().all(|line| line.trim() != number);
    if root
        .attribute(keepalived::conf::FILE)
        .is_some_and(is_behind)
        && !keys.iter().any(|key| key == VRID)
    {
        keys.push(VRID.to_owned());
    }
    let steps = provision::steps(&site, &state, Office::of(member.root, state.role));
    let todo = steps
        .iter()
        .map(|step| Ok(step.check(member.system)?.todo))
        .collect::<Result<Vec<_>>>()?;
    Ok(Difference {
        keys,
        todo: todo.concat(),
    })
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
    if port::has(member.site.network.vip)? {
        Ok(())
    } else {
        keepalived::service::end(member.system)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How the site is edited, and the keys that change or the beginning of the refusal.
    type Case = (fn(&mut Site), &'static str);

    #[test]
    fn each_changed_key_is_named_and_some_cannot_change() {
        let cases: [Case; 8] = [
            (|_| (), ""),
            (|site| site.role.priority = Some(7), "role.priority."),
            (
                |site| site.site.root_password_hash.push('x'),
                "site.root_password_hash.",
            ),
            (
                |site| site.notify.webhook = Some("https://example.com/secret".to_owned()),
                "notify.webhook.",
            ),
            (|site| site.secrets.join_key.clear(), ""),
            (
                |site| site.network.vip = [10, 254, 0, 9].into(),
                "refused: network.vip: found \"10.254.0.9\"",
            ),
            (
                |site| site.secrets.vrrp_password.clear(),
                "refused: site.secrets: found other keys",
            ),
            (
                |site| site.secrets.disk_key = Some("5a".repeat(31)),
                "refused: site.secrets.disk_key: found other",
            ),
        ];
        let old = crate::cluster::testing::master().1;
        for (edit, wanted) in cases {
            let mut new = old.clone();
            edit(&mut new);
            match changes(&old, &new) {
                Ok(keys) => assert_eq!(
                    keys.into_iter().map(|key| key + ".").collect::<String>(),
                    wanted
                ),
                Err(error) => assert!(
                    !wanted.is_empty() && error.to_string().starts_with(wanted),
                    "{error}"
                ),
            }
        }
    }
}
