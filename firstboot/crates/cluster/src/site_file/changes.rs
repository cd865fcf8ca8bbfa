//! Which changes of its site file a running node accepts, and when they take effect.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::outcome::refused;
use cias_host::system::System;
use cias_machine::facts::ServerFacts;
use cias_site::changes::{self, KeyChange};
use cias_site::schema::{Effect, SiteKey};
use cias_site::{HardwareId, MachineEntry, Site, installed};
use cias_state::journal::{self, NodeRole};

/// A line for each changed key that takes effect only later, and for each caveat. Whether a node
/// must reboot depends on its interfaces, and not on the key alone.
pub fn delayed_effects(changed_keys: &BTreeSet<String>) -> Vec<String> {
    let mut lines = Vec::new();
    for name in changed_keys {
        // A node with a newer release may name a key that this one does not know.
        let Some(key) = SiteKey::find_by_change_name(name) else {
            continue;
        };
        let delay = match key.effect {
            Effect::AtInstallation | Effect::AtJoin | Effect::Elsewhere(_) => {
                Some(key.effect.describe())
            }
            Effect::AtOnce
            | Effect::AfterReboot
            | Effect::AtNextUse
            | Effect::ByRotation
            | Effect::Never => None,
        };
        for when in delay.into_iter().chain(key.caveat) {
            lines.push(format!("{name} takes effect {when}"));
        }
    }
    lines
}

/// The keys that differ. Refuses if one of them cannot be changed.
pub fn changed_keys(old: &Site, new: &Site) -> Result<Vec<String>> {
    let range_start = |site: &Site| site.nodes.addresses.map(|range| range.first);
    if range_start(old) != range_start(new) {
        return Err(refused(
            "nodes.addresses: the nodes' names are counted from the start of the range, so a running cluster can only move its end, and can neither gain nor lose this key",
        ));
    }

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
            "{name}: the keys differ from the cluster's: take those of {}; only `cias rotate` \
             changes them",
            installed::SITE_FILE
        )));
    }
    Ok(changes.into_iter().map(|change| change.name).collect())
}

/// Refuses a change of this node's role or name, and the loss of its last NIC.
pub fn require_same_role(system: &System, current: &Site, new: &Site) -> Result<()> {
    let root = &system.root;
    let state = journal::read(root)?.unwrap_or_default();
    let facts = ServerFacts::gather_with_rules(root, system.runner, &current.network.ports);
    let hardware_id = facts.hardware_id();
    let founder_identity =
        |site: &Site| anyhow::Ok(site.founder_identity(site.matching_entry(&hardware_id)?));

    let has_nic = |site: &Site| {
        facts
            .clone()
            .with_nic_rules(&site.network.ports)
            .require_nic()
    };
    if let (Ok(()), Err(error)) = (has_nic(current), has_nic(new)) {
        return Err(refused(format!(
            "it would leave this node without a NIC for the LAN: {error:#}"
        )));
    }
    if current.is_founder(&hardware_id) != new.is_founder(&hardware_id) {
        return Err(refused(
            "role.founder: it would take the pin from this node, or give it to it: a node keeps its role",
        ));
    }
    if let Some(identity) = &state.identity {
        require_same_name(&identity.name, &hardware_id, current, new)?;
    }
    if state.role == Some(NodeRole::Founder) && founder_identity(current)? != founder_identity(new)?
    {
        return Err(refused(format!(
            "it would make this founder {}: a node keeps its name and address, so give it an entry of nodes.machine with that name and address",
            founder_identity(new)?.fqdn
        )));
    }
    Ok(())
}

/// Refuses an entry that would rename this node, or give its `name` to another server.
fn require_same_name(name: &str, hardware: &HardwareId, current: &Site, new: &Site) -> Result<()> {
    // A file that a node has accepted once must not block later changes.
    let is_new = |entry: &&MachineEntry| {
        let mut known = current.nodes.machine.iter();
        !known.any(|old| old.name == entry.name && hardware.matches(old) == hardware.matches(entry))
    };

    for entry in new.nodes.machine.iter().filter(is_new) {
        let Some(given) = &entry.name else { continue };
        if hardware.matches(entry) && given != name {
            return Err(refused(format!(
                "nodes.machine.name: it would rename {name} to {given}, and Proxmox VE cannot rename a node: take it out with `cias leave` first"
            )));
        }
        if !hardware.matches(entry) && given == name {
            return Err(refused(format!(
                "nodes.machine.name: it gives {name} to another server than the node of that name: choose another name"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_of_nics_that_matches_none_is_refused() {
        let tree = cias_host::testing::Tree::from_fixture("node-bonded-virtio");
        let fake = cias_platform::programs::Fake::default();
        let site =
            |nic| cias_site::testing::example_with(&format!("[network]\nports.only = ['{nic}']"));
        let change_to = |nic| require_same_role(&fake.on(tree.root()), &site("eth0"), &site(nic));

        change_to("eth1").unwrap();
        assert!(
            change_to("eno1")
                .unwrap_err()
                .to_string()
                .contains("without a NIC")
        );
    }

    #[test]
    fn only_the_end_of_a_range_can_move() {
        let site = |range: &str| {
            cias_site::testing::example_with(&format!("[nodes]\naddresses = '{range}'"))
        };
        let old = site("10.254.0.1..10.254.0.3");
        let keys = changed_keys(&old, &site("10.254.0.1..10.254.0.9")).unwrap();
        assert!(keys.contains(&"nodes.addresses".to_owned()), "{keys:?}");

        for new in [
            site("10.254.0.2..10.254.0.3"),
            cias_site::testing::example_site(),
        ] {
            let error = changed_keys(&old, &new).unwrap_err().to_string();
            assert!(error.starts_with("refused: nodes.addresses"), "{error}");
        }
    }

    #[test]
    fn an_entry_can_neither_rename_a_node_nor_give_its_name_away() {
        let hardware = HardwareId {
            macs: Vec::new(),
            serial: Some("A".into()),
        };
        let current = cias_site::testing::example_site();
        for (serial, name, is_accepted) in [
            ("A", "oak", true),
            ("B", "ash", true),
            ("A", "ash", false),
            ("B", "oak", false),
        ] {
            let entry = format!("[[nodes.machine]]\nserial = '{serial}'\nname = '{name}'");
            let new = cias_site::testing::example_with(&entry);
            let result = require_same_name("oak", &hardware, &current, &new);
            assert_eq!(result.is_ok(), is_accepted, "{entry}");
            require_same_name("oak", &hardware, &new, &new).unwrap();
        }
    }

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
                "network.mtu takes effect safely only if every switch passes such frames, and in a running guest only when it restarts",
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
                "refused: site.secrets: the keys differ",
            ),
            (
                |site| site.secrets.disk_key = Some("5a".repeat(31)),
                "refused: site.secrets.disk_key: the keys differ",
            ),
        ];
        let old = crate::testing::founding_master().1;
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
