//! Which name has which address, and which machines stand behind it at the proxy.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Serialize;

use super::schema::{MASTER_NAME, Machine, Router};

/// A line of the DNS.
#[derive(Debug, Serialize)]
pub struct Host {
    /// The address.
    pub address: Ipv4Addr,
    /// Its names; a reverse lookup gives the first.
    pub names: Vec<String>,
}

/// The published machines behind each name.
pub fn published(router: &Router) -> BTreeMap<&str, Vec<&Machine>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for machine in router.machines.iter().filter(|machine| machine.publish) {
        for (_, name) in &machine.domains {
            all.entry(&**name).or_default().push(machine);
        }
    }
    all
}

/// The names that are meant for the world.
pub fn outside(router: &Router) -> Vec<Host> {
    let host = |name: &str, address| Host {
        address,
        names: vec![name.to_owned()],
    };
    let own = router.external.pve;
    let mut all = vec![host(
        &format!("{}.{}", router.dns.nameserver, router.site.domain),
        own,
    )];
    for (name, machines) in published(router) {
        // A shared name needs the proxy, which does not listen on a guest's own address.
        let direct = machines[0].direct.filter(|_| machines.len() == 1);
        let lowest = || {
            machines
                .iter()
                .find_map(|machine| machine.outside(&router.external))
        };
        all.push(host(name, direct.or_else(lowest).unwrap_or(own)));
    }
    all.extend(router.redirects.iter().map(|row| host(&row.domain, own)));
    all.extend(
        router
            .dns
            .records
            .iter()
            .map(|row| host(&row.domain, row.ip)),
    );
    all
}

/// The names of the addresses in the LAN.
pub fn inside(router: &Router) -> Vec<Host> {
    let whole = |name: &str| format!("{name}.{}", router.site.domain);
    let host = |name: &str, legacy: Option<&str>, address| Host {
        address,
        names: [whole(name), name.to_owned()]
            .into_iter()
            .chain(legacy.map(whole))
            .collect(),
    };
    let own = [
        host(&router.site.hostname, None, router.lan.address.address),
        host(MASTER_NAME, None, router.lan.master_vip),
    ];
    let machines = router
        .machines
        .iter()
        .map(|row| host(&row.name, row.legacy.as_deref(), row.address));
    own.into_iter().chain(machines).collect()
}

/// `hosts` as lines of `/etc/hosts`.
pub fn show(hosts: &[Host]) -> String {
    hosts
        .iter()
        .flat_map(|host| {
            [
                format!("{:<15} ", host.address),
                host.names.join(" "),
                "\n".into(),
            ]
        })
        .collect()
}
