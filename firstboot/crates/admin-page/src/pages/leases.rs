//! The DHCP leases, each with the entry that has its address.

use std::collections::HashMap;

use anyhow::Result;
use cias_gateway::appliance::leases;
use cias_web::{Response, encode_fields};
use minijinja::context;
use minijinja::value::Serde;
use serde::Serialize;

use super::paging::{Paging, Search};
use crate::tables::ENTRY_TABLES;
use crate::visit::Visit;

#[derive(Serialize)]
struct LeaseRow<'s> {
    address: String,
    mac: String,
    expires: String,
    /// Such as `VM 101`; empty for a lease from the pool.
    owner: String,
    edit_url: Option<&'s str>,
    add_url: String,
}

pub(super) fn show(visit: &Visit) -> Result<Response> {
    let mut owners = HashMap::new();
    for table in ENTRY_TABLES.into_iter().filter(|table| table.has_ports) {
        for entry in visit.snapshot.listing(table) {
            if entry.is_enabled {
                owners.insert(entry.address.as_str(), (table.noun, entry));
            }
        }
    }

    let search = Search::of(visit);
    let all = leases::list(&visit.server.root)?;
    let mut matching = Vec::new();
    for lease in &all {
        let address = lease.address.to_string();
        let owner = owners.get(address.as_str()).copied();
        let row = LeaseRow {
            mac: lease.mac.clone(),
            expires: humantime::format_rfc3339_seconds(lease.expires).to_string(),
            owner: owner.map_or_else(String::new, |(noun, entry)| format!("{noun} {}", entry.id)),
            edit_url: owner.map(|(_, entry)| entry.edit_url.as_str()),
            add_url: format!("/vms/add?{}", encode_fields(&[("mac", &lease.mac)])),
            address,
        };
        if search.matches(&format!("{} {} {}", row.address, row.mac, row.owner).to_lowercase()) {
            matching.push(row);
        }
    }

    let (paging, rows) = Paging::cut(visit, &matching);
    let values = context! { rows => Serde(&rows), paging => Serde(&paging), query => visit.parameter("q"), count => all.len() };
    visit.render("leases.html", values)
}
