//! Plans the stage *identity*: the files with their content, the host name, the services to
//! release. No I/O.

use anyhow::Result;
use minijinja::context;

use super::settle::Settled;
use super::steps::{HostName, Release, Remove, WriteFile};
use super::{merge, names};
use crate::facts::{Facts, ports};
use crate::host::files;
use crate::host::render::render;
use crate::notify::maincf;
use crate::site::{NodeAddress, Site};
use crate::state::journal::Role;
use crate::state::step::Step;

/// Files that are edited rather than replaced: texts as [`files::edited`] reads them.
#[derive(Clone, Debug, Default)]
pub struct Present {
    /// `/etc/postfix/main.cf`, if postfix is installed.
    pub postfix: Option<String>,
    /// `/etc/hosts`.
    pub hosts: Option<String>,
    /// `/etc/resolv.conf`.
    pub resolvers: Option<String>,
}

/// `cias plan` prints this plan and `cias run` applies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub role: Role,
    /// The node's name and address; `None` while it waits.
    pub place: Option<NodeAddress>,
    /// Why the server waits.
    pub reason: Option<String>,
    /// Which NICs are used, and why not the rest.
    pub ports: String,
    files: Vec<(&'static str, Vec<u8>)>,
}

impl Plan {
    /// Plans for a server. The bridge of a waiting server gets no address, because the address that
    /// Proxmox's installer has set is the founder's.
    pub fn new(site: &Site, facts: &Facts, settled: Settled, present: &Present) -> Result<Self> {
        let (role, identity, reason) = match settled {
            Settled::Founder(identity) => (Role::Founder, Some(identity), None),
            Settled::Node(identity, _) => (Role::Node, Some(identity), None),
            Settled::Waiting(reason) => (Role::Waiting, None, Some(reason)),
        };

        let mut files = vec![
            (
                "/etc/udev/rules.d/70-persistent-net.rules",
                names::rules(&facts.nics)?.into(),
            ),
            (
                "/etc/network/interfaces",
                interfaces(site, facts, identity.as_ref())?.into(),
            ),
        ];
        if let Some(identity) = &identity {
            files.extend(named(site, identity, present)?);
            if let Some(text) = &present.postfix {
                let text = maincf::with(text, "myhostname", &identity.fqdn);
                files.push(("/etc/postfix/main.cf", files::encoded(&text)));
            }
        }

        Ok(Self {
            role,
            place: identity,
            reason,
            ports: ports::sentence(&facts.nics),
            files,
        })
    }

    /// What the plan writes to the file at `path`, if anything.
    pub fn content(&self, path: &str) -> Option<&str> {
        let (_, content) = self.files.iter().find(|(name, _)| *name == path)?;
        std::str::from_utf8(content).ok()
    }

    /// The steps that carry out the plan, in their order.
    pub fn steps(&self) -> Vec<Box<dyn Step>> {
        let mut steps: Vec<Box<dyn Step>> = Vec::new();
        for (path, content) in &self.files {
            steps.push(Box::new(WriteFile::new(path, content.clone())));
        }
        steps.push(Box::new(Remove::new("/etc/network/interfaces.new")));
        if let Some(identity) = &self.place {
            steps.push(Box::new(HostName(identity.name.clone())));
            steps.push(Box::new(Release));
        }
        steps
    }
}

fn interfaces(site: &Site, facts: &Facts, identity: Option<&NodeAddress>) -> Result<String> {
    let net = &site.network;
    render(
        "interfaces",
        include_str!("../../../../overlay/templates/interfaces.j2"),
        context! {
            nics => facts.ports().collect::<Vec<_>>(),
            miimon => net.bond_miimon,
            mode => net.bond_mode,
            address => identity.map(|identity| identity.address),
            netmask => net.lan.mask(),
            gateway => net.gateway,
        },
    )
}

/// The files that hold the node's name. They know the Master by the VIP, which moves with the role.
fn named(
    site: &Site,
    identity: &NodeAddress,
    present: &Present,
) -> Result<[(&'static str, Vec<u8>); 4]> {
    let hosts = render(
        "hosts",
        include_str!("../../../../overlay/templates/hosts.j2"),
        context! { address => identity.address, fqdn => identity.fqdn, name => identity.name, master => site.network.vip },
    )?;
    let resolvers = render(
        "resolv.conf",
        include_str!("../../../../overlay/templates/resolv.conf.j2"),
        context! { domain => site.site.domain, dns => site.network.dns },
    )?;

    let merged =
        |found: &Option<String>, merge: fn(&str, &str) -> String, wanted: String| match found {
            Some(found) => files::encoded(&merge(found, &wanted)),
            None => wanted.into_bytes(),
        };
    Ok([
        ("/etc/hostname", format!("{}\n", identity.name).into()),
        ("/etc/hosts", merged(&present.hosts, merge::hosts, hosts)),
        (
            "/etc/resolv.conf",
            merged(&present.resolvers, merge::resolvers, resolvers),
        ),
        ("/etc/mailname", format!("{}\n", identity.fqdn).into()),
    ])
}

#[cfg(test)]
mod tests {
    use super::super::settle::settle;
    use super::super::settle::tests::facts;
    use super::*;
    use crate::site::testing::example_with;
    use crate::state::agent::Decision;

    fn plan(more: &str, macs: &[&str]) -> Plan {
        decided(more, macs, None)
    }

    fn decided(more: &str, macs: &[&str], decision: Option<&Decision>) -> Plan {
        let site = example_with(more);
        let facts = facts(macs, Some("LAB-1"));
        let settled = settle(&site, &facts, decision, Vec::new).unwrap();
        let postfix =
            "myhostname=old.example.com\nmydestination = $myhostname\nmyhostname = x\n".to_owned();
        Plan::new(
            &site,
            &facts,
            settled,
            &Present {
                postfix: Some(postfix),
                ..Present::default()
            },
        )
        .unwrap()
    }

    /// Compares all files of a plan, in one text, with a fixture; `CIAS_BLESS=1` writes the
    /// fixture.
    fn assert_renders(plan: &Plan, fixture: &str) {
        let path = format!(
            "{}/tests/fixtures/rendered/{fixture}",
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
    fn a_nodes_files_name_the_role_address_whoever_gave_it_its_place() {
        let decision = Decision::Offered {
            address: [10, 254, 1, 7].into(),
            name: "pve-rack-a-1-7".into(),
            master: [10, 254, 0, 1].into(),
        };
        let plan = decided("", &MACS, Some(&decision));
        assert_eq!(plan.role, Role::Node);
        assert_renders(&plan, "node-two-ports.txt");
    }

    #[test]
    fn what_a_person_wrote_in_another_encoding_stays_byte_for_byte() {
        let site = example_with(PIN);
        let facts = facts(&MACS, Some("LAB-1"));
        let theirs = b"# M\xfcller\r\n";
        let found = || Some(files::decoded(theirs));
        let present = Present {
            postfix: found(),
            hosts: found(),
            resolvers: found(),
        };
        let settled = settle(&site, &facts, None, Vec::new).unwrap();
        let plan = Plan::new(&site, &facts, settled, &present).unwrap();
        for path in ["/etc/postfix/main.cf", "/etc/hosts", "/etc/resolv.conf"] {
            let (_, content) = plan.files.iter().find(|(name, _)| *name == path).unwrap();
            assert!(
                content.windows(theirs.len()).any(|part| part == theirs),
                "{path}: {content:?}"
            );
        }
    }

    #[test]
    fn a_waiting_server_gets_a_bridge_without_an_address_and_no_name() {
        let plan = plan("", &MACS);
        assert_renders(&plan, "waiting-two-ports.txt");
        assert_eq!((plan.role, &plan.place), (Role::Waiting, &None));
        assert!(
            !plan
                .steps()
                .iter()
                .any(|step| step.name().contains("services"))
        );
    }
}
