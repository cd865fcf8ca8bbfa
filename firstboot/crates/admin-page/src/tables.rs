//! The tables of `router.toml` that the page shows.

use std::collections::HashMap;

use cias_gateway::entries::Entry;
use serde::Serialize;

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct EntryTable {
    /// The array of tables in the file.
    pub(crate) name: &'static str,
    /// The first part of the URL's path.
    pub(crate) slug: &'static str,
    pub(crate) title: &'static str,
    /// What one entry is called within a sentence.
    pub(crate) noun: &'static str,
    /// The key that names an entry.
    pub(crate) id_key: &'static str,
    /// Whether the entries have a LAN address and ports.
    pub(crate) has_ports: bool,
}

pub(crate) const VMS: EntryTable = EntryTable {
    name: "vm",
    slug: "vms",
    title: "VMs",
    noun: "VM",
    id_key: "vmid",
    has_ports: true,
};

pub(crate) const NODES: EntryTable = EntryTable {
    name: "pve",
    slug: "nodes",
    title: "Nodes",
    noun: "node",
    id_key: "node",
    has_ports: true,
};

pub(crate) const NAS: EntryTable = EntryTable {
    name: "nas",
    slug: "nas",
    title: "NAS",
    noun: "NAS",
    id_key: "node",
    has_ports: true,
};

pub(crate) const REDIRECTS: EntryTable = EntryTable {
    name: "redirect",
    slug: "redirects",
    title: "Redirects",
    noun: "redirect",
    id_key: "domain",
    has_ports: false,
};

pub(crate) const DNS_RECORDS: EntryTable = EntryTable {
    name: "dns.record",
    slug: "dns",
    title: "DNS",
    noun: "DNS record",
    id_key: "domain",
    has_ports: false,
};

/// In the order of the navigation.
pub(crate) const ENTRY_TABLES: [&EntryTable; 5] = [&VMS, &NODES, &NAS, &REDIRECTS, &DNS_RECORDS];

impl EntryTable {
    /// This table's entries among `all`, each with the id by which a URL names it. A disabled entry
    /// may repeat the VMID or name of another, so the second is `101~2`.
    pub(crate) fn entries<'e>(&self, all: &'e [Entry]) -> Vec<(String, &'e Entry)> {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        let mut found = Vec::new();
        for entry in all.iter().filter(|entry| entry.table == self.name) {
            let count = counts.entry(&entry.id).or_default();
            *count += 1;

            let url_id = match *count {
                1 => entry.id.clone(),
                later => format!("{}~{later}", entry.id),
            };
            found.push((url_id, entry));
        }
        found
    }

    pub(crate) fn find<'e>(&self, all: &'e [Entry], url_id: &str) -> Option<&'e Entry> {
        let (_, entry) = self.entries(all).into_iter().find(|(id, _)| id == url_id)?;
        Some(entry)
    }

    /// The URL of the page `action`, which is `edit` or `remove`, for one entry.
    pub(crate) fn entry_url(&self, action: &str, url_id: &str) -> String {
        let query = cias_web::encode_fields(&[("id", url_id)]);
        format!("/{}/{action}?{query}", self.slug)
    }
}
