//! Plans the stage *identity*: the files with their content, the host name, the services to
//! release. No I/O.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::files;
use cias_host::interfaces::vlan_aware_bridge;
use cias_host::render::render;
use cias_machine::facts::{ServerFacts, nic_rules};
use cias_notify::maincf;
use cias_platform::network::NetworkStack;
use cias_site::{NodeIdentity, Site};
use cias_state::journal::NodeRole;
use cias_state::step::Step;
use minijinja::context;
use minijinja::value::Serde;

use super::interfaces::{INTERFACES_FILE, replace_bond_nics};
use super::role::SettledRole;
use super::steps::{ReleaseServicesStep, RemoveStrayFileStep, SetHostNameStep, WriteFileStep};
use super::{extra_networks, lan_address, merge, nic_names};

/// Files that are edited rather than replaced: texts as [`files::read_editable`] reads them.
#[derive(Clone, Debug, Default)]
pub struct ExistingFiles {
    /// `/etc/postfix/main.cf`, if postfix is installed.
    pub(crate) postfix: Option<String>,
    /// `/etc/hosts`.
    pub(crate) hosts: Option<String>,
    /// `/etc/resolv.conf`.
    pub(crate) resolvers: Option<String>,
    /// On a removed server that returns: `/etc/network/interfaces`, and the address that it had.
    pub(crate) former_network: Option<(String, Ipv4Addr)>,
}

/// `cias plan` prints this plan and `cias run` applies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityPlan {
    pub(crate) role: NodeRole,
    /// The node's name and address; `None` while it waits.
    pub(crate) identity: Option<NodeIdentity>,
    /// Why the server waits.
    pub(crate) waiting_reason: Option<String>,
    /// Which NICs are used, and why not the rest.
    pub(crate) nic_summary: String,
    files: Vec<(String, Vec<u8>)>,
}

impl IdentityPlan {
    /// Plans for a server. The bridge of a waiting server gets no address, because the address that
    /// Proxmox's installer has set is the founder's.
    pub(crate) fn new(
        site: &Site,
        facts: &ServerFacts,
        settled: SettledRole,
        existing: &ExistingFiles,
        stack: &NetworkStack,
    ) -> Result<Self> {
        let (role, identity, waiting_reason) = match settled {
            SettledRole::Founder(identity) => (NodeRole::Founder, Some(identity), None),
            SettledRole::Node(identity, _) => (NodeRole::Node, Some(identity), None),
            SettledRole::Waiting(waiting_reason) => (NodeRole::Waiting, None, Some(waiting_reason)),
        };

        let mut files = Vec::new();
        for (path, text) in nic_names::name_files(stack, &facts.nics)? {
            files.push((path, text.into_bytes()));
        }
        let fresh = render_interfaces(stack, site, facts, identity.as_ref())?;
        let interfaces =
            kept_interfaces(site, existing, facts, identity.as_ref(), &fresh).unwrap_or(fresh);
        files.push((
            INTERFACES_FILE.to_owned(),
            files::encode_lossless(&interfaces),
        ));
        if let Some(identity) = &identity {
            for (path, content) in host_name_files(site, identity, existing)? {
                files.push((path.to_owned(), content));
            }
            if let Some(text) = &existing.postfix {
                let text = maincf::with_setting(text, "myhostname", &identity.fqdn);
                files.push((
                    "/etc/postfix/main.cf".to_owned(),
                    files::encode_lossless(&text),
                ));
            }
        }

        Ok(Self {
            role,
            identity,
            waiting_reason,
            nic_summary: nic_rules::describe_nics(&facts.nics),
            files,
        })
    }

    /// What the plan writes to the file at `path`, if anything, as [`files::read_editable`] would
    /// read it.
    pub(crate) fn content(&self, path: &str) -> Option<String> {
        let (_, content) = self.files.iter().find(|(name, _)| *name == path)?;
        Some(files::decode_lossless(content))
    }

    /// The steps that carry out the plan, in their order.
    pub(crate) fn steps(&self) -> Vec<Box<dyn Step>> {
        let mut steps: Vec<Box<dyn Step>> = Vec::new();
        for (path, content) in &self.files {
            steps.push(Box::new(WriteFileStep::new(path, content.clone())));
        }
        steps.push(Box::new(RemoveStrayFileStep));
        if let Some(identity) = &self.identity {
            steps.push(Box::new(SetHostNameStep(identity.name.clone())));
            steps.push(Box::new(ReleaseServicesStep));
        }
        steps
    }
}

/// A returning server's own file, with its present address and NICs.
fn kept_interfaces(
    site: &Site,
    existing: &ExistingFiles,
    facts: &ServerFacts,
    identity: Option<&NodeIdentity>,
    fresh: &str,
) -> Option<String> {
    let (text, former) = existing.former_network.as_ref()?;
    let address = identity.map(|identity| identity.address);
    let text = lan_address::replace_address(text, *former, address)?;
    let text = extra_networks::replace_addresses(&text, site, *former, address.unwrap_or(*former));

    let unused = facts.nics.iter().filter(|nic| nic.unused_reason.is_some());
    let unused: Vec<&str> = unused.map(|nic| nic.name.as_str()).collect();
    Some(replace_bond_nics(&text, fresh, &unused, false))
}

pub(super) fn render_interfaces(
    stack: &NetworkStack,
    site: &Site,
    facts: &ServerFacts,
    identity: Option<&NodeIdentity>,
) -> Result<String> {
    let net = &site.network;
    let extra_interfaces = identity
        .map(|identity| extra_networks::stanzas(stack, site, &facts.nics, identity.address));
    render(
        "interfaces",
        stack.interfaces_template,
        context! {
            nics => Serde(facts.used_nics().collect::<Vec<_>>()),
            miimon => net.bond_miimon,
            mode => Serde(&net.bond_mode),
            mtu => net.mtu,
            vlan => net.vlan,
            guest_vlans => Serde(&net.guest_vlans),
            vlan_aware_bridge => Serde(net.vlan_aware.then(|| vlan_aware_bridge(net.vlan))),
            address => Serde(identity.map(|identity| identity.address)),
            netmask => Serde(net.lan.mask()),
            prefix => net.lan.prefix,
            gateway => Serde(&net.gateway),
            extra_interfaces => Serde(extra_interfaces.unwrap_or_default()),
        },
    )
}

/// The files that hold the node's name. They know the Master by the VIP, which moves with the role.
fn host_name_files(
    site: &Site,
    identity: &NodeIdentity,
    existing: &ExistingFiles,
) -> Result<[(&'static str, Vec<u8>); 4]> {
    let hosts = render(
        "hosts",
        include_str!("../../../../../overlay/templates/hosts.j2"),
        context! { address => Serde(&identity.address), fqdn => Serde(&identity.fqdn), name => Serde(&identity.name), master => Serde(&site.network.vip) },
    )?;
    let resolvers = render(
        "resolv.conf",
        include_str!("../../../../../overlay/templates/resolv.conf.j2"),
        context! { domain => Serde(&site.site.domain), dns => Serde(&site.network.dns) },
    )?;

    let merged =
        |found: &Option<String>, merge: fn(&str, &str) -> String, wanted: String| match found {
            Some(found) => files::encode_lossless(&merge(found, &wanted)),
            None => wanted.into_bytes(),
        };
    Ok([
        ("/etc/hostname", format!("{}\n", identity.name).into()),
        (
            "/etc/hosts",
            merged(&existing.hosts, merge::merge_hosts, hosts),
        ),
        (
            "/etc/resolv.conf",
            merged(&existing.resolvers, merge::merge_resolv_conf, resolvers),
        ),
        ("/etc/mailname", format!("{}\n", identity.fqdn).into()),
    ])
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::network;
    use cias_site::testing::example_with;
    use cias_state::agent::BootstrapDecision;

    use super::*;
    use crate::identity::interfaces::bond_nics;
    use crate::identity::role::decide_role;
    use crate::identity::role::tests::{facts, with_decision};

    fn plan(more: &str, macs: &[&str]) -> IdentityPlan {
        decided(more, macs, None)
    }

    fn decided(more: &str, macs: &[&str], decision: Option<&BootstrapDecision>) -> IdentityPlan {
        let old_node = Tree::from_text("/etc/\n");
        planned_on(&old_node, more, &facts(macs, Some("LAB-1")), decision)
    }

    fn planned_on(
        node: &Tree,
        more: &str,
        facts: &ServerFacts,
        decision: Option<&BootstrapDecision>,
    ) -> IdentityPlan {
        let site = example_with(more);
        let settled = decide_role(&site, facts, with_decision(decision), Vec::new).unwrap();
        let postfix =
            "myhostname=old.example.com\nmydestination = $myhostname\nmyhostname = x\n".to_owned();
        IdentityPlan::new(
            &site,
            facts,
            settled,
            &ExistingFiles {
                postfix: Some(postfix),
                ..ExistingFiles::default()
            },
            network::of(&node.root()),
        )
        .unwrap()
    }

    /// Compares all files of a plan, in one text, with a fixture; `CIAS_BLESS=1` writes the
    /// fixture.
    fn assert_renders(plan: &IdentityPlan, fixture: &str) {
        let path = format!(
            "{}/../../tests/fixtures/rendered/{fixture}",
            env!("CARGO_MANIFEST_DIR")
        );
        let parts: Vec<String> = plan
            .files
            .iter()
            .map(|(path, content)| format!("==> {path} <==\n{}", String::from_utf8_lossy(content)))
            .collect();
        let found = parts.concat();
        if std::env::var_os("CIAS_BLESS").is_some() {
            std::fs::write(&path, &found).unwrap();
        }
        let wanted = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(found == wanted, "{path} is not what was rendered:\n{found}");
    }

    const PIN: &str = "[role]\nfounder = { serial = \"LAB-1\" }\n";
    const MACS: [&str; 2] = ["52:54:00:00:00:01", "52:54:00:00:00:02"];

    #[test]
    fn the_founders_files() {
        assert_renders(&plan(PIN, &MACS), "founder-two-ports.txt");
    }

    #[test]
    fn the_founders_files_with_one_port_and_another_bond() {
        let more = "[network]\nbond_mode = \"802.3ad\"\nbond_miimon = 50\n[[nodes.machine]]\nserial = \"LAB-1\"\nrack = \"b7\"\n";
        assert_renders(
            &plan(&format!("{more}{PIN}"), &MACS[..1]),
            "founder-one-port-802.3ad.txt",
        );
    }

    #[test]
    fn the_files_for_ifupdown2() {
        let node = Tree::from_text("/etc/\n");
        cias_platform::testing::mark_as_pve9(&node.root());
        let mut facts = facts(&MACS, Some("LAB-1"));
        facts.nics[0].name = "nic0".into();
        facts.nics[1].name = "enp2s0".into();

        let tagged = format!(
            "[network]\nbond_mode = '802.3ad'\nvlan = 20\nguest_vlans = [30]\nmtu = 9000\n{PIN}"
        );
        assert_renders(
            &planned_on(&node, &tagged, &facts, None),
            "pve9-founder-tagged.txt",
        );
        assert_renders(&planned_on(&node, "", &facts, None), "pve9-waiting.txt");
    }

    #[test]
    fn a_nodes_files_name_the_vip_whichever_master_made_the_offer() {
        let decision = BootstrapDecision::Offered {
            address: [10, 254, 1, 7].into(),
            name: "pve-rack-a-1-7".into(),
            master: [10, 254, 0, 1].into(),
        };
        let plan = decided("", &MACS, Some(&decision));
        assert_eq!(plan.role, NodeRole::Node);
        assert_renders(&plan, "node-two-ports.txt");
    }

    #[test]
    fn what_a_person_wrote_in_another_encoding_stays_byte_for_byte() {
        let site = example_with(PIN);
        let facts = facts(&MACS, Some("LAB-1"));
        let theirs = b"# M\xfcller\r\n";
        let found = || Some(files::decode_lossless(theirs));
        let existing = ExistingFiles {
            postfix: found(),
            hosts: found(),
            resolvers: found(),
            former_network: None,
        };
        let settled = decide_role(&site, &facts, with_decision(None), Vec::new).unwrap();
        let stack = network::of(&Tree::from_text("/etc/\n").root());
        let plan = IdentityPlan::new(&site, &facts, settled, &existing, stack).unwrap();
        for path in ["/etc/postfix/main.cf", "/etc/hosts", "/etc/resolv.conf"] {
            let (_, content) = plan.files.iter().find(|(name, _)| *name == path).unwrap();
            assert!(
                content.windows(theirs.len()).any(|part| part == theirs),
                "{path}: {content:?}"
            );
        }
    }

    #[test]
    fn a_kept_network_file_in_another_encoding_still_shows_its_nics() {
        let first = plan(PIN, &MACS);
        let fresh = first.content(INTERFACES_FILE).unwrap();
        let comment = files::decode_lossless(b"# M\xfcller\n");
        let existing = ExistingFiles {
            former_network: Some((format!("{comment}{fresh}"), first.identity.unwrap().address)),
            ..ExistingFiles::default()
        };

        let site = example_with(PIN);
        let facts = facts(&MACS, Some("LAB-1"));
        let settled = decide_role(&site, &facts, with_decision(None), Vec::new).unwrap();
        let stack = network::of(&Tree::from_text("/etc/\n").root());
        let plan = IdentityPlan::new(&site, &facts, settled, &existing, stack).unwrap();
        let kept = plan.content(INTERFACES_FILE).unwrap();
        assert!(kept.contains(&comment), "{kept}");
        assert_eq!(bond_nics(&kept).unwrap(), bond_nics(&fresh).unwrap());
    }

    #[test]
    fn a_waiting_server_gets_a_bridge_without_an_address_and_no_name() {
        let plan = plan("", &MACS);
        assert_renders(&plan, "waiting-two-ports.txt");
        assert_eq!((plan.role, &plan.identity), (NodeRole::Waiting, &None));
        assert!(
            !plan
                .steps()
                .iter()
                .any(|step| step.name().contains("services"))
        );
    }
}
