//! The preconditions that a server must meet before `cias setup` changes it. Only
//! [`ServerSurvey::read`] does I/O, and it only reads.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::interfaces::INTERFACES_FILE;
use cias_host::system::Sysroot;
use cias_machine::facts::{Nic, ServerFacts};
use cias_platform::cluster::stack::PMXCFS_SERVICE;
use cias_platform::guests::list::GuestList;
use cias_platform::release::{self, Support};
use cias_platform::{cluster, init, pmxcfs};
use cias_site::Site;
use cias_state::journal::{self, JournalState};

/// Files that a cluster may have left on a node (docs/dev/facts.md 16).
fn cluster_files(root: &Sysroot) -> [&'static str; 3] {
    let stack = cluster::of(root);
    [stack.shared_conf, stack.local_conf, stack.key_file]
}

/// What the preconditions are checked against.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerSurvey {
    /// Version of pve-manager.
    pub(crate) pve_version: Option<String>,
    /// Is `/etc/pve` mounted?
    pub(crate) is_pmxcfs_mounted: bool,
    /// Files that show that the server is, or was, in a cluster.
    pub(crate) cluster_files: Vec<&'static str>,
    /// The guests' ids; `None` if they cannot be read, which is itself a reason to refuse.
    pub(crate) guests: Option<Vec<String>>,
    /// What earlier runs did.
    pub(crate) journal: JournalState,
    /// The usable physical NICs.
    pub(crate) nics: Vec<Nic>,
    /// Addresses in `/etc/network/interfaces`.
    pub(crate) addresses: Vec<Ipv4Addr>,
}

impl ServerSurvey {
    pub(crate) fn read(root: &Sysroot, facts: &ServerFacts) -> Result<Self> {
        Ok(Self {
            pve_version: facts.hardware.pve_version.clone(),
            is_pmxcfs_mounted: root.exists(pmxcfs::LOCAL_NODE_LINK),
            cluster_files: cluster_files(root)
                .into_iter()
                .filter(|path| root.exists(path))
                .collect(),
            guests: GuestList::read(root)
                .ok()
                .map(|list| list.ids.keys().map(ToString::to_string).collect()),
            journal: journal::read(root)?.unwrap_or_default(),
            nics: facts.used_nics().cloned().collect(),
            addresses: configured_addresses(&root.read_text(INTERFACES_FILE).unwrap_or_default()),
        })
    }

    /// All reasons to refuse the setup, each with its remedy.
    pub(crate) fn refusals(&self, root: &Sysroot, site: &Site) -> Vec<String> {
        let mut refusals = Vec::new();
        let supported = release::supported(root);
        match &self.pve_version {
            None => refusals.push(format!(
                "the package pve-manager is not installed: install Proxmox VE {supported} first"
            )),
            Some(version) if release::support(root, version) == Support::Unsupported => {
                refusals.push(format!("Proxmox VE: found {version}, wanted {supported}: this version of cias knows no other"));
            }
            Some(_) => {}
        }

        refusals.extend(already_node_refusal(&self.journal));
        for path in &self.cluster_files {
            refusals.push(format!("{path} exists, so this server is already in a cluster: take it out of its cluster, \
             or reinstall it"));
        }

        let advice = |verb| init::command_advice(root, PMXCFS_SERVICE, verb);
        match &self.guests {
            _ if !self.is_pmxcfs_mounted => refusals.push(format!(
                "/etc/pve is not mounted, so nobody can tell whether guests are here: {}",
                advice("start")
            )),
            None => refusals.push(format!(
                "/etc/pve/.vmlist can't be read, so nobody can tell whether guests are here: {}",
                advice("restart")
            )),
            Some(guests) if !guests.is_empty() => refusals.push(format!(
                "this server has guests ({}), whose configuration would be lost: back them up and \
             remove them",
                guests.join(", ")
            )),
            Some(_) => {}
        }

        if self.nics.is_empty() {
            refusals.push(
                "network: there is no physical Ethernet port to use: `cias facts` lists the NICs"
                    .to_owned(),
            );
        } else if !self.nics.iter().any(|nic| nic.carrier == Some(true)) {
            let names: Vec<&str> = self.nics.iter().map(|nic| nic.name.as_str()).collect();
            refusals.push(format!(
                "network: there is no link on {}: plug in at least one cable",
                names.join(", ")
            ));
        }

        let lan = site.network.lan;
        if !self.addresses.is_empty()
            && !self
                .addresses
                .iter()
                .any(|address| lan.has_host_address(*address))
        {
            let list: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
            refusals.push(format!(
                "network: found {} in /etc/network/interfaces, wanted an address in network.lan, {}/{}: this server is on another network than its site, or the site file \
                 is another site's",
                list.join(", "),
                lan.base,
                lan.prefix
            ));
        }
        refusals
    }

    /// What an administrator should know before the setup begins.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.nics
            .iter()
            .filter(|nic| nic.carrier != Some(true))
            .map(|nic| format!("{} has no link", nic.name))
            .collect()
    }
}

/// The addresses in an interfaces file, without those of the loopback.
fn configured_addresses(text: &str) -> Vec<Ipv4Addr> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("address"))
        .filter_map(|rest| rest.trim().split('/').next()?.parse().ok())
        .filter(|address: &Ipv4Addr| !address.is_loopback())
        .collect()
}

/// The refusal for a server that is already a node.
pub(crate) fn already_node_refusal(journal: &JournalState) -> Option<String> {
    let identity = journal.identity.as_ref()?;
    Some(format!(
        "this server is already {} with {}: `cias status` shows how far it is, and `cias run` goes on",
        identity.fqdn, identity.address
    ))
}

#[cfg(test)]
mod tests {
    use cias_site::NodeIdentity;
    use cias_site::testing::example_site;

    use super::*;

    fn good() -> ServerSurvey {
        let nic = |name: &str, carrier| Nic {
            name: name.into(),
            mac: "52:54:00:00:00:01".into(),
            carrier,
            ..Nic::default()
        };
        ServerSurvey {
            pve_version: Some("3.2-4".into()),
            is_pmxcfs_mounted: true,
            guests: Some(Vec::new()),
            nics: vec![nic("eth0", Some(true)), nic("eth1", None)],
            addresses: vec![[10, 1, 2, 3].into()],
            ..ServerSurvey::default()
        }
    }

    #[test]
    fn a_fresh_server_passes_and_each_obstacle_is_named() {
        let site = example_site();
        let tree = cias_host::testing::Tree::from_text("/etc/\n");
        assert_eq!(good().refusals(&tree.root(), &site), [""; 0]);
        assert_eq!(good().warnings(), ["eth1 has no link"]);
        let identity = NodeIdentity {
            address: [10, 254, 0, 1].into(),
            name: "n".into(),
            fqdn: "n.example.com".into(),
        };
        let table: [(ServerSurvey, &str); 10] = [
            (
                ServerSurvey {
                    pve_version: None,
                    ..good()
                },
                "pve-manager is not installed",
            ),
            (
                ServerSurvey {
                    pve_version: Some("3.20-1".into()),
                    ..good()
                },
                "found 3.20-1, wanted 3.2",
            ),
            (
                ServerSurvey {
                    journal: JournalState {
                        identity: Some(identity),
                        ..JournalState::default()
                    },
                    ..good()
                },
                "already n.example.com",
            ),
            (
                ServerSurvey {
                    cluster_files: vec!["/var/lib/pve-cluster/corosync.authkey"],
                    ..good()
                },
                "corosync.authkey exists",
            ),
            (
                ServerSurvey {
                    is_pmxcfs_mounted: false,
                    ..good()
                },
                "is not mounted",
            ),
            (
                ServerSurvey {
                    guests: None,
                    ..good()
                },
                "can't be read",
            ),
            (
                ServerSurvey {
                    guests: Some(vec!["100".into(), "101".into()]),
                    ..good()
                },
                "has guests (100, 101)",
            ),
            (
                ServerSurvey {
                    nics: Vec::new(),
                    ..good()
                },
                "no physical",
            ),
            (
                ServerSurvey {
                    nics: good().nics[1..].to_vec(),
                    ..good()
                },
                "no link on eth1",
            ),
            (
                ServerSurvey {
                    addresses: vec![[192, 168, 1, 5].into()],
                    ..good()
                },
                "found 192.168.1.5",
            ),
        ];
        for (survey, wanted) in table {
            let refusals = survey.refusals(&tree.root(), &site);
            assert!(
                refusals.len() == 1 && refusals[0].contains(wanted),
                "{wanted}: {refusals:?}"
            );
        }
    }

    #[test]
    fn addresses_are_read() {
        let text = "iface lo inet loopback\n\taddress 127.0.0.1\nauto vmbr0\n  address  10.0.0.5\n address x\n";
        assert_eq!(configured_addresses(text), [Ipv4Addr::new(10, 0, 0, 5)]);
    }
}
