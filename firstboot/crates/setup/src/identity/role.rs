//! Decides a server's role and identity from the site file, the facts and the agent's decision. No
//! I/O.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_machine::eligibility::eligibility;
use cias_machine::facts::ServerFacts;
use cias_site::{NodeIdentity, Site, values};
use cias_state::agent::BootstrapDecision;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettledRole {
    /// The server creates the cluster, with this identity.
    Founder(NodeIdentity),
    /// The server has this identity, and joins the cluster of the Master at that address.
    Node(NodeIdentity, Ipv4Addr),
    /// The server has no identity yet, for this reason.
    Waiting(String),
}

/// What a server has found out and done so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BootstrapState<'a> {
    pub(crate) decision: Option<&'a BootstrapDecision>,
    /// The identity that the server has already taken as the founder.
    pub(crate) founder_identity: Option<&'a NodeIdentity>,
    /// Even a pinned founder waits for the agent's decision, because it may have been reinstalled
    /// beside its cluster.
    pub(crate) listens_first: bool,
    /// The priority that `cias setup` gave the server.
    pub(crate) own_priority: Option<u8>,
}

/// Decides the role of the server with these `facts`, by the agent's decision and the pin in
/// `role.founder`. Without either the server waits, because two servers that both believed to be
/// the first would create two clusters.
///
/// `shortfalls` lists what the hardware lacks to be a Master, and is only called if nothing else
/// decides.
pub(crate) fn decide_role(
    site: &Site,
    facts: &ServerFacts,
    bootstrap: BootstrapState,
    shortfalls: impl FnOnce() -> Vec<String>,
) -> Result<SettledRole> {
    facts.require_nic()?;
    let hardware = facts.hardware_id();
    let entry = site.matching_entry(&hardware)?;
    let is_pinned = site.is_founder(&hardware);

    // An elected founder keeps the identity that it has recorded.
    let pinned_identity = site.pinned_founder_identity(entry);
    let founder = if bootstrap.founder_identity == Some(&pinned_identity) {
        SettledRole::Founder(pinned_identity)
    } else {
        SettledRole::Founder(site.founder_identity(entry))
    };
    if is_pinned && bootstrap.founder_identity.is_some() {
        return Ok(founder);
    }

    match (bootstrap.decision, pinned_founder(site)) {
        (Some(BootstrapDecision::Offered { address, name, master }), _) => {
            Ok(SettledRole::Node(validate_offer(site, *address, name)?, *master))
        }
        (None, _) if is_pinned && bootstrap.listens_first => Ok(SettledRole::Waiting(
            "role.founder pins this server, and `cias agent` first listens for a cluster of this site, for which it needs a link: \
             it joins one that exists, and otherwise creates it".to_owned(),
        )),
        _ if is_pinned => Ok(founder),
        (Some(BootstrapDecision::Elected), None) => Ok(founder),
        // Loading the site pins this impossible founder on a server that was removed from its
        // cluster.
        (_, Some(pinned)) if pinned == cias_site::installed::NEVER_FOUNDER_MARKER => Ok(SettledRole::Waiting(
            "this server was removed from its cluster, and waits for an address from its Master".to_owned(),
        )),
        // The pin was written after the election, and an administrator's decision counts.
        (_, Some(pinned)) => Ok(SettledRole::Waiting(format!(
            "/etc/cias/site.toml pins the founder by {pinned}, and this server has {}: this server waits for a Master, and `cias agent` goes on \
             looking for one; to make it the founder, set role.founder to one of its own and run `cias run`",
            hardware.macs.iter().chain(&hardware.serial).map(String::as_str).collect::<Vec<_>>().join(", ")
        ))),
        (None, None) => {
            let obstacles = eligibility(site, &hardware, bootstrap.own_priority, &shortfalls())?.obstacles.join("; ");
            let may_not =
                if obstacles.is_empty() { "" } else { "; this server may not create a cluster by election: " };
            Ok(SettledRole::Waiting(format!(
                "/etc/cias/site.toml pins no founder (role.founder): this server waits for a Master or an election, and `cias agent` goes on \
                 looking for them; to make it the founder, set role.founder to one of its own and run `cias run`{may_not}{obstacles}"
            )))
        }
    }
}

/// The values that `role.founder` pins, if any.
fn pinned_founder(site: &Site) -> Option<String> {
    let values: Vec<&str> = [&site.role.founder_mac, &site.role.founder_serial]
        .into_iter()
        .flatten()
        .map(String::as_str)
        .collect();
    if values.is_empty() {
        None
    } else {
        Some(values.join(" or "))
    }
}

/// Validates the identity that a Master offered against this site.
fn validate_offer(site: &Site, address: Ipv4Addr, name: &str) -> Result<NodeIdentity> {
    let net = &site.network;
    let refuse = |found: String, wanted: String| {
        ErrorClass::Refused.error(format!(
            "a Master offered this server {found}, wanted {wanted}: compare /etc/cias/site.toml here and on the Master; after removing \
             /var/lib/cias/agent.json and a reboot this server asks again"
        ))
    };
    if !net.lan.has_host_address(address) || [net.vip, net.gateway].contains(&address) {
        return Err(refuse(
            format!("the address {address}"),
            "one in network.lan that is neither the gateway's nor network.vip".to_owned(),
        ));
    }
    values::dns_label(name).map_err(|wanted| refuse(format!("the name {name:?}"), wanted))?;
    Ok(NodeIdentity {
        address,
        fqdn: format!("{name}.{}", site.site.domain),
        name: name.to_owned(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use cias_machine::facts::{Hardware, Nic};
    use cias_site::testing::{example_site, example_with};

    use super::*;

    pub(crate) fn facts(macs: &[&str], serial: Option<&str>) -> ServerFacts {
        let nic = |(index, mac): (usize, &&str)| Nic {
            name: format!("eth{index}"),
            mac: (*mac).to_owned(),
            driver: Some("virtio_net".into()),
            ..Nic::default()
        };
        ServerFacts {
            hardware: Hardware {
                serial: serial.map(Into::into),
                ..Hardware::default()
            },
            nics: macs.iter().enumerate().map(nic).collect(),
        }
    }

    pub(crate) fn with_decision(decision: Option<&BootstrapDecision>) -> BootstrapState<'_> {
        BootstrapState {
            decision,
            ..BootstrapState::default()
        }
    }

    #[test]
    fn an_elected_founder_gets_the_name_of_its_entry_and_an_installed_one_keeps_its_own() {
        let site = example_with("[[nodes.machine]]\nserial = 'ME'\naddress = '10.254.1.11'\n");
        let identity = |name: &str| NodeIdentity {
            address: [10, 254, 1, 11].into(),
            name: name.to_owned(),
            fqdn: format!("{name}.example.com"),
        };
        let old = identity("pve-rack-a-0-1");
        let new = identity("pve-rack-a-1-11");
        for (founder_identity, wanted) in [(None, &new), (Some(&new), &new), (Some(&old), &old)] {
            let bootstrap = BootstrapState {
                founder_identity,
                ..with_decision(Some(&BootstrapDecision::Elected))
            };
            let facts = facts(&["52:54:00:00:00:01"], Some("ME"));
            let role = decide_role(&site, &facts, bootstrap, Vec::new).unwrap();
            assert_eq!(role, SettledRole::Founder(wanted.clone()));
        }
    }

    #[test]
    fn only_the_pinned_server_is_the_founder() {
        let mac = "52:54:00:00:00:01";
        let pinned = |pin: &str| example_with(&format!("[role]\nfounder = {pin}\n"));
        let by_mac = pinned("{ mac = \"52:54:00:00:00:01\" }");
        let by_serial = pinned("{ serial = \"LAB-1\" }");
        let unpinned = example_site();
        for (site, macs, serial, founder) in [
            (&by_mac, vec!["52:54:00:00:00:09", mac], None, true),
            (&by_mac, vec!["52:54:00:00:00:09"], Some("LAB-1"), false),
            (&by_serial, vec![mac], Some("LAB-1"), true),
            (&by_serial, vec![mac], None, false),
            (&unpinned, vec![mac], Some("LAB-1"), false),
        ] {
            let settled =
                decide_role(site, &facts(&macs, serial), with_decision(None), Vec::new).unwrap();
            assert_eq!(
                matches!(settled, SettledRole::Founder(_)),
                founder,
                "{settled:?}"
            );
        }
        let SettledRole::Waiting(reason) = decide_role(
            &by_serial,
            &facts(&[mac], Some("LAB-2")),
            with_decision(None),
            Vec::new,
        )
        .unwrap() else {
            panic!("the wrong serial number made a founder");
        };
        assert!(
            reason.contains("by LAB-1, and this server has 52:54:00:00:00:01, LAB-2"),
            "{reason}"
        );
    }

    #[test]
    fn a_server_without_nics_is_an_error() {
        let error = decide_role(
            &example_site(),
            &facts(&[], None),
            with_decision(None),
            Vec::new,
        )
        .unwrap_err();
        assert!(error.to_string().contains("no physical Ethernet port"));
    }

    #[test]
    fn a_decision_settles_a_server_unless_the_pin_says_otherwise() {
        let unpinned = example_site();
        let pinned = |serial: &str| {
            example_with(&format!("[role]\nfounder = {{ serial = \"{serial}\" }}\n"))
        };
        let offer = |address: [u8; 4], name: &str| BootstrapDecision::Offered {
            address: address.into(),
            name: name.into(),
            master: [10, 254, 0, 254].into(),
        };
        let good = offer([10, 254, 1, 7], "pve-a-1-7");
        let table: [(&Site, Option<&BootstrapDecision>, &str); 10] = [
            (
                &unpinned,
                None,
                "waits: /etc/cias/site.toml pins no founder",
            ),
            (
                &unpinned,
                Some(&BootstrapDecision::Elected),
                "founder 10.254.0.1 pve-rack-a-0-1.example.com",
            ),
            (
                &unpinned,
                Some(&good),
                "node 10.254.1.7 pve-a-1-7.example.com of 10.254.0.254",
            ),
            (
                &pinned("ME"),
                Some(&BootstrapDecision::Elected),
                "founder 10.254.0.1 pve-rack-a-0-1.example.com",
            ),
            (
                &pinned("ME"),
                Some(&good),
                "node 10.254.1.7 pve-a-1-7.example.com of 10.254.0.254",
            ),
            (
                &pinned("OTHER"),
                Some(&BootstrapDecision::Elected),
                "waits: /etc/cias/site.toml pins the founder by OTHER",
            ),
            (
                &pinned("OTHER"),
                Some(&good),
                "node 10.254.1.7 pve-a-1-7.example.com of 10.254.0.254",
            ),
            (
                &unpinned,
                Some(&offer([192, 0, 2, 1], "n")),
                "refused: a Master offered this server the address",
            ),
            (
                &unpinned,
                Some(&offer([10, 254, 0, 254], "n")),
                "refused: a Master offered this server the address",
            ),
            (
                &unpinned,
                Some(&offer([10, 254, 1, 7], "a b;c")),
                "refused: a Master offered this server the name",
            ),
        ];
        for (site, decision, wanted) in table {
            let facts = facts(&["52:54:00:00:00:01"], Some("ME"));
            let found = match decide_role(site, &facts, with_decision(decision), Vec::new) {
                Ok(SettledRole::Founder(identity)) => {
                    format!("founder {} {}", identity.address, identity.fqdn)
                }
                Ok(SettledRole::Node(identity, master)) => {
                    format!("node {} {} of {master}", identity.address, identity.fqdn)
                }
                Ok(SettledRole::Waiting(reason)) => format!("waits: {reason}"),
                Err(error) => {
                    assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
                    format!("refused: {error:#}")
                }
            };
            assert!(found.starts_with(wanted), "{decision:?}: {found}");
        }
    }
}
