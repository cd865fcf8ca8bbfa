//! The nodes and guests that `/etc/pve` lists. Each node has its own copy of that, so reading it
//! causes no traffic.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cias_cluster::ledger_store;
use cias_election::founder::ledger::LedgerState;
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::guests::GuestKind;
use cias_platform::guests::list::{GuestList, ListedGuest};
use cias_platform::guests::settings::GuestSettings;
use cias_site::Site;
use cias_status_page::readings::{ClusterReading, GuestsReading, LedgerNode, Reading};
use cias_status_page::snapshot::{Guest, GuestType};

use crate::is_unpaused_member;

pub(super) fn collect_nodes(root: &Sysroot, site: &Site) -> Result<()> {
    if !is_unpaused_member(root) {
        return Ok(());
    }
    let ledger = ledger_store::read(root)?;
    let members = Members::read(root)?.context("pmxcfs has stopped")?;

    let mut nodes = Vec::new();
    for entry in ledger.entries() {
        if entry.state == LedgerState::Retired {
            continue;
        }
        nodes.push(LedgerNode {
            name: entry.identity.name.clone(),
            machine_id: entry.machine.to_string(),
            address: entry.identity.address,
            is_member: entry.state == LedgerState::Member,
            is_online: members.is_online(&entry.identity.name),
        });
    }

    let has_quorum = members.is_quorate_in(&site.site.cluster_name);
    Reading::now(ClusterReading { has_quorum, nodes }).publish(root)
}

#[derive(Default)]
pub(super) struct ClusterGuests {
    /// Each guest's name, with the version of the configuration from which it was read.
    names: BTreeMap<u32, (u64, String)>,
}

impl ClusterGuests {
    pub(super) fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        if !is_unpaused_member(root) {
            return Ok(());
        }
        let listed = GuestList::read(root)?.ids;
        self.names
            .retain(|id, (version, _)| listed.get(id).is_some_and(|it| it.version == *version));

        let mut guests = Vec::new();
        for (id, guest) in listed {
            guests.push(Guest {
                id,
                name: self.name_of(root, id, &guest),
                kind: match guest.kind() {
                    GuestKind::Vm => GuestType::Vm,
                    GuestKind::OpenVz | GuestKind::Lxc => GuestType::Container,
                },
                node: guest.node,
                ..Guest::default()
            });
        }
        Reading::now(GuestsReading(guests)).publish(root)
    }

    /// Empty while the configuration cannot be read, as when the guest has just moved.
    fn name_of(&mut self, root: &Sysroot, id: u32, guest: &ListedGuest) -> String {
        if let Some((_, name)) = self.names.get(&id) {
            return name.clone();
        }

        let file = guest.kind().config_file(&guest.node, id);
        let Ok(settings) = GuestSettings::read(root, guest.kind(), &file) else {
            return String::new();
        };
        let name = settings.name().unwrap_or_default().to_owned();
        self.names.insert(id, (guest.version, name.clone()));
        name
    }
}
