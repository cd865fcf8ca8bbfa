//! `cias site apply`: gives all nodes a new site file, one by one.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::{files, interfaces};
use cias_machine::facts::ServerFacts;
use cias_site::changes::{self, KeyChange, VRID_KEY};
use cias_site::schema::{Effect, SiteKey};
use cias_site::vrid::virtual_router_id;
use cias_site::{Site, installed};

use super::local_node::{Confirmation, LocalNode, confirm, refused};
use super::report::OperationReport;
use super::request::{self, SiteDifference};
use crate::cluster::enrol::site_copy;
use crate::converge::provision;
use crate::services::keepalived;
use crate::state::journal::{self, NodeRole};
use crate::state::role::MasterRole;

/// Each node's file before the last change.
const PREVIOUS_SITE_FILE: &str = "/etc/cias/site.toml.before";

/// Applies the site file at `path`.
pub fn run(
    local_node: &LocalNode,
    path: &Path,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let text = cias_site::load_on_node(path)?.text;
    let text = site_copy::without_key(&text).unwrap_or(text);
    let _lock = local_node.lock_operations()?;
    let members = local_node.refresh_peers()?;

    let mut plan = OperationReport::default();
    let mut changed_keys = BTreeSet::new();
    for peer in &members {
        let name = &peer.name;
        let difference = local_node.request(peer, request::CompareSiteFile(text.clone()))?;
        let keys = difference.changed_keys;
        if keys.is_empty() {
            plan.steps.push(format!("{name}: no key changes"));
        } else {
            plan.steps
                .push(format!("{name}: changes {}", keys.join(", ")));
        }
        for step in difference.todo {
            plan.steps.push(format!("{name}: {step}"));
        }
        changed_keys.extend(keys);
    }
    plan.follow_ups = delayed_effects(&changed_keys);
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    // With two virtual router IDs on the wire, two nodes would hold the VIP. So a new ID takes
    // effect only after keepalived has stopped on all nodes but the Master.
    let changes_vrid = changed_keys.contains(VRID_KEY);
    for peer in &members {
        log::info!("{} gets the file", peer.name);
        let update_node = || {
            local_node.request(peer, request::InstallSiteFile(text.clone()))?;
            if changes_vrid {
                local_node.request(peer, request::StopKeepalived)
            } else {
                local_node.request(peer, request::Converge)
            }
        };
        update_node().with_context(|| {
            format!(
                "stopped at {}: the same command goes on, and {PREVIOUS_SITE_FILE} there is the old file",
                peer.name
            )
        })?;
    }
    if changes_vrid {
        for peer in members.iter().rev() {
            local_node.request(peer, request::Converge)?;
        }
    }

    Ok(OperationReport {
        steps: vec![format!("all {} nodes have the site file", members.len())],
        follow_ups: plan.follow_ups,
    })
}

/// A line for each changed key that takes effect only later, and for each caveat.
fn delayed_effects(changed_keys: &BTreeSet<String>) -> Vec<String> {
    let mut lines = Vec::new();
    for name in changed_keys {
        // A node with a newer release may name a key that this one does not know.
        let Some(key) = SiteKey::find_by_change_name(name) else {
            continue;
        };
        let delay = match key.effect {
            Effect::AfterReboot
            | Effect::AtInstallation
            | Effect::AtJoin
            | Effect::Elsewhere(_) => Some(key.effect.describe()),
            Effect::AtOnce | Effect::AtNextUse | Effect::ByRotation | Effect::Never => None,
        };
        for when in delay.into_iter().chain(key.caveat) {
            lines.push(format!("{name} takes effect {when}"));
        }
    }
    lines
}

/// The keys that differ. Refuses if one of them cannot be changed.
fn changed_keys(old: &Site, new: &Site) -> Result<Vec<String>> {
    let changes = changes::between(old, new)?;
    let first_with = |effect| changes.iter().find(|change| change.effect == effect);

    if let Some(KeyChange { name, old, new, .. }) = first_with(Effect::Never) {
        let found = new.as_deref().unwrap_or("nothing");
        let wanted = old.as_deref().unwrap_or("nothing");
        return Err(refused(format!(
            "{name}: found {found}, wanted {wanted}, which the cluster has for good"
        )));
    }

    if let Some(KeyChange { name, .. }) = first_with(Effect::ByRotation) {
        return Err(refused(format!(
            "{name}: found other keys than the cluster's: take those of {}; only `cias rotate` changes them",
            installed::SITE_FILE
        )));
    }
    Ok(changes.into_iter().map(|change| change.name).collect())
}

/// Parses `text` exactly as this node would load its site file.
fn parse_site_file(local_node: &LocalNode, text: &str) -> Result<Site> {
    let path = local_node
        .root
        .path(&format!("/run/cias/site-{}.toml", std::process::id()));

    files::write(&path, text, 0o600)?;
    let loaded = cias_site::load_on_node(&path);
    files::remove(&path)?;
    Ok(loaded?.site)
}

/// What `text` would change on this node. Refuses a change that cannot be made.
pub(super) fn compare_site_file(local_node: &LocalNode, text: &str) -> Result<SiteDifference> {
    let new = parse_site_file(local_node, text)?;
    let root = local_node.root;
    // `local_node.site` may have another `role.founder` than the file: see `installed::load`.
    let current = cias_site::load_on_node(&root.path(installed::SITE_FILE))?.site;
    let mut keys = changed_keys(&current, &new)?;

    let state = journal::read(root)?.unwrap_or_default();
    let facts =
        ServerFacts::gather_with_rules(root, local_node.system.runner, &current.network.ports);
    let hardware_id = facts.hardware_id();
    let founder_identity =
        |site: &Site| anyhow::Ok(site.founder_identity(site.matching_entry(&hardware_id)?));

    if current.is_founder(&hardware_id) != new.is_founder(&hardware_id) {
        return Err(refused(
            "role.founder: it would take the pin from this node, or give it to it: a node keeps its role",
        ));
    }
    if state.role == Some(NodeRole::Founder)
        && founder_identity(&current)? != founder_identity(&new)?
    {
        return Err(refused(format!(
            "it would make this founder {}: a node keeps its name and address, so give it an entry of nodes.machine with its rack",
            founder_identity(&new)?.fqdn
        )));
    }

    // An earlier run may have been interrupted after it installed the file, but before keepalived
    // got the new virtual router ID.
    let vrid_line = format!("virtual_router_id {}", virtual_router_id(&new)?);
    let has_stale_vrid = root
        .read_trimmed(keepalived::conf::KEEPALIVED_CONF)
        .is_some_and(|conf| conf.lines().all(|line| line.trim() != vrid_line));
    if has_stale_vrid && !keys.iter().any(|key| key == VRID_KEY) {
        keys.push(VRID_KEY.to_owned());
    }

    let steps = provision::steps(&new, &state, MasterRole::of(local_node.root, state.role));
    let todo = steps
        .iter()
        .map(|step| Ok(step.check(local_node.system)?.todo))
        .collect::<Result<Vec<_>>>()?;
    Ok(SiteDifference {
        changed_keys: keys,
        todo: todo.concat(),
    })
}

/// Makes `text` this node's site file, and keeps the old one.
pub(super) fn install_site_file(local_node: &LocalNode, text: &str) -> Result<()> {
    let path = local_node.root.path(installed::SITE_FILE);
    if files::has_content(&path, text, 0o600) {
        return Ok(());
    }

    parse_site_file(local_node, text)?;
    files::copy(&path, &local_node.root.path(PREVIOUS_SITE_FILE))?;
    local_node.restart_daemons_after(|| files::write_if_changed(&path, text, 0o600))
}

/// Stops keepalived until the next `cias run`, unless this node holds the VIP.
pub(super) fn stop_keepalived_unless_master(local_node: &LocalNode) -> Result<()> {
    if interfaces::has_address(local_node.site.network.vip)? {
        Ok(())
    } else {
        keepalived::service::stop_keepalived(local_node.system)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lans_vlan_can_be_neither_set_nor_changed_nor_removed() {
        let site = |keys: &str| cias_site::testing::example_with(&format!("[network]\n{keys}"));
        for (old, new, wanted) in [
            ("", "vlan = 20", "found 20, wanted nothing"),
            ("vlan = 20", "vlan = 21", "found 21, wanted 20"),
            ("vlan = 20", "", "found nothing, wanted 20"),
        ] {
            let error = changed_keys(&site(old), &site(new)).unwrap_err();
            let refusal = format!("refused: network.vlan: {wanted}");
            assert!(error.to_string().starts_with(&refusal), "{error}");
        }

        let new = site("vlan = 20\nmtu = 9000\nguest_vlans = [30]\nntp = ['192.0.2.1']");
        let keys = changed_keys(&site("vlan = 20"), &new).unwrap();
        assert_eq!(keys, ["network.guest_vlans", "network.mtu", "network.ntp"]);
        let effects = delayed_effects(&keys.into_iter().collect());
        let reboots = effects.iter().filter(|line| line.contains("reboot"));
        assert_eq!(reboots.count(), 2, "{effects:?}");
    }

    #[test]
    fn the_plan_says_when_a_key_takes_effect_unless_it_does_at_once() {
        let names = [
            "disks.inode_ratio",
            "gateway.forwarders",
            "install.sizes",
            "network.mtu",
            "of.a_newer_release",
            "site.rack",
            "watch.minutes",
        ];
        assert_eq!(
            delayed_effects(&names.map(str::to_owned).into()),
            [
                "gateway.forwarders takes effect only in the first router.toml: change wan.forwarders there",
                "install.sizes takes effect only for servers that are installed with it",
                "network.mtu takes effect after `cias run --stage identity --again` and a reboot of each node",
                "network.mtu takes effect safely only if every switch passes such frames: otherwise MooseFS hangs",
                "site.rack takes effect only for servers that join later",
            ]
        );
    }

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
        let old = crate::cluster::testing::founding_master().1;
        for (edit, wanted) in cases {
            let mut new = old.clone();
            edit(&mut new);
            match changed_keys(&old, &new) {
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
