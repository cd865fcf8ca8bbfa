//! Decides which NICs a server uses, and why not the others, by `network.ports` of the site.

use std::collections::BTreeMap;

use cias_site::{NicRules, NicSelector, values};

use super::nics::{Nic, NicKind};

/// Drivers of USB links from a host to another device. A server's management controller may appear
/// as one, often with the same MAC address in every server.
const HOST_TO_DEVICE_DRIVERS: &[&str] = &[
    "cdc_eem",
    "cdc_ether",
    "cdc_mbim",
    "cdc_ncm",
    "cdc_subset",
    "gl620a",
    "net1080",
    "plusb",
    "rndis_host",
    "zaurus",
];

/// How many NICs are named before the rest are only counted: a card may have 64 virtual functions.
const MAX_NICS_NAMED: usize = 4;

/// Sets or clears each NIC's reason for not being used.
pub(super) fn apply_rules(nics: &mut [Nic], rules: &NicRules) {
    for nic in nics {
        nic.unused_reason = unused_reason(nic, rules);
    }
}

fn unused_reason(nic: &Nic, rules: &NicRules) -> Option<String> {
    if let Some(obstacle) = obstacle(nic) {
        return Some(obstacle.to_owned());
    }

    // A rule for a single NIC overrides one for all NICs of a driver.
    let by_nic = [
        Some(NicSelector::Mac(nic.mac.clone())),
        nic.path.clone().map(NicSelector::Path),
    ];
    let by_driver = [nic.driver.clone().map(NicSelector::Driver)];
    for selectors in [&by_nic[..], &by_driver] {
        if let Some(selector) = selectors
            .iter()
            .flatten()
            .find(|selector| rules.except.contains(selector))
        {
            return Some(format!("network.ports.except has {selector}"));
        }
        if selectors
            .iter()
            .flatten()
            .any(|selector| rules.also.contains(selector))
        {
            return None;
        }
    }

    match &nic.driver {
        _ if nic.kind == NicKind::VirtualFunction => {
            Some("a virtual function, which is a guest's part of another port".to_owned())
        }
        Some(driver) if HOST_TO_DEVICE_DRIVERS.contains(&driver.as_str()) => Some(format!(
            "{driver} links this server with another device, such as its management controller, and not with a LAN"
        )),
        _ => None,
    }
}

/// Reasons that no site file can override.
fn obstacle(nic: &Nic) -> Option<&'static str> {
    match nic.kind {
        NicKind::Other => Some("no Ethernet"),
        NicKind::Wireless => Some("wireless"),
        _ if is_temporary_name(&nic.name) => Some("its name is left from a failed rename"),
        _ if values::mac(&nic.mac).is_err() => Some("it has no MAC address of its own"),
        _ => None,
    }
}

/// Whether this is the temporary name that udev gives a NIC while its own name is still in use.
/// udev 175 gives `rename7`, older ones `eth1-eth0`. The NIC keeps it if its own name is not free
/// within 90 s.
pub fn is_temporary_name(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    let has_suffix = |rest: &str| {
        rest.split_once(['-', '_'])
            .is_some_and(|(before, _)| is_number(before))
    };
    name.strip_prefix("rename").is_some_and(is_number)
        || name.strip_prefix("eth").is_some_and(has_suffix)
}

/// Which NICs are used, and why not the rest, in one sentence.
pub fn describe_nics(nics: &[Nic]) -> String {
    let used: Vec<&str> = nics
        .iter()
        .filter(|nic| nic.unused_reason.is_none())
        .map(|nic| nic.name.as_str())
        .collect();

    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for nic in nics {
        if let Some(reason) = &nic.unused_reason {
            reasons.entry(reason).or_default().push(&nic.name);
        }
    }
    let unused: Vec<String> = reasons
        .iter()
        .map(|(reason, names)| format!("{} ({reason})", abbreviate_names(names)))
        .collect();

    let used = if used.is_empty() {
        "none".to_owned()
    } else {
        used.join(", ")
    };
    if unused.is_empty() {
        used
    } else {
        format!("{used}; not used: {}", unused.join(", "))
    }
}

fn abbreviate_names(names: &[&str]) -> String {
    match names.len().checked_sub(MAX_NICS_NAMED) {
        None | Some(0) => names.join(", "),
        Some(more) => format!("{} and {more} more", names[..MAX_NICS_NAMED].join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nic(name: &str, driver: &str, kind: NicKind) -> Nic {
        Nic {
            name: name.into(),
            mac: "52:54:00:00:00:01".into(),
            driver: Some(driver.into()),
            path: Some("0000:02:00.0".into()),
            kind,
            ..Nic::default()
        }
    }

    fn rules(also: &[&str], except: &[&str]) -> NicRules {
        let selectors = |list: &[&str]| {
            list.iter()
                .map(|text| cias_site::ports::nic_selector(text).unwrap())
                .collect()
        };
        NicRules {
            also: selectors(also),
            except: selectors(except),
        }
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    fn a_nic_is_used_if_it_leads_to_the_lan_or_the_site_file_says_so() {
        let mac = "52:54:00:00:00:01";
        let path = "0000:02:00.0";
        let table: [(&str, &str, NicKind, NicRules, Option<&str>); 20] = [
            ("eth0", "bnx2", NicKind::Ethernet, rules(&[], &[]), None),
            ("usb0", "asix", NicKind::Ethernet, rules(&[], &[]), None),
            (
                "usb0",
                "cdc_ether",
                NicKind::Ethernet,
                rules(&[], &[]),
                Some("cdc_ether links"),
            ),
            (
                "eth4",
                "rndis_host",
                NicKind::Ethernet,
                rules(&[], &[]),
                Some("rndis_host links"),
            ),
            (
                "eth2",
                "igbvf",
                NicKind::VirtualFunction,
                rules(&[], &[]),
                Some("a virtual function"),
            ),
            (
                "rename7",
                "bnx2",
                NicKind::Ethernet,
                rules(&[], &[]),
                Some("left from a failed rename"),
            ),
            (
                "eth1-eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[], &[]),
                Some("left from a failed rename"),
            ),
            ("rename", "bnx2", NicKind::Ethernet, rules(&[], &[]), None),
            (
                "ib0",
                "mlx4_core",
                NicKind::Other,
                rules(&[], &[]),
                Some("no Ethernet"),
            ),
            (
                "wlan0",
                "iwlagn",
                NicKind::Wireless,
                rules(&["iwlagn"], &[]),
                Some("wireless"),
            ),
            (
                "rename7",
                "bnx2",
                NicKind::Ethernet,
                rules(&[mac], &[]),
                Some("left from a failed rename"),
            ),
            (
                "usb0",
                "cdc_ether",
                NicKind::Ethernet,
                rules(&["cdc_ether"], &[]),
                None,
            ),
            (
                "usb0",
                "cdc_ether",
                NicKind::Ethernet,
                rules(&[mac], &[]),
                None,
            ),
            (
                "eth2",
                "igbvf",
                NicKind::VirtualFunction,
                rules(&[path], &[]),
                None,
            ),
            (
                "eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[], &["bnx2"]),
                Some("network.ports.except has bnx2"),
            ),
            (
                "eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[], &[path]),
                Some("network.ports.except has 0000:02:00.0"),
            ),
            (
                "eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[], &["igb", "02:01.0"]),
                None,
            ),
            (
                "eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[path], &["bnx2"]),
                None,
            ),
            (
                "usb0",
                "cdc_ether",
                NicKind::Ethernet,
                rules(&["cdc_ether"], &[mac]),
                Some("except has 52:54"),
            ),
            (
                "eth0",
                "bnx2",
                NicKind::Ethernet,
                rules(&[path], &[mac]),
                Some("except has 52:54"),
            ),
        ];
        for (name, driver, kind, rules, wanted) in table {
            let mut nics = [nic(name, driver, kind)];
            apply_rules(&mut nics, &rules);
            let found = nics[0].unused_reason.as_deref();
            let fits = match wanted {
                Some(wanted) => found.is_some_and(|found| found.contains(wanted)),
                None => found.is_none(),
            };
            assert!(
                fits,
                "{name} {driver} {rules:?}: found {found:?}, wanted {wanted:?}"
            );
        }
    }

    #[test]
    fn a_nic_without_an_address_of_its_own_is_not_used() {
        for (mac, is_used) in [
            ("00:00:00:00:00:00", false),
            ("ff:ff:ff:ff:ff:ff", false),
            ("02:00:00:00:00:01", true),
        ] {
            let mut nics = [Nic {
                mac: mac.into(),
                ..nic("eth0", "forcedeth", NicKind::Ethernet)
            }];
            apply_rules(&mut nics, &NicRules::default());
            assert_eq!(nics[0].unused_reason.is_none(), is_used, "{mac}");
        }
    }

    #[test]
    fn the_description_names_used_nics_and_groups_the_others_by_reason() {
        let mut nics = vec![
            nic("eth0", "igb", NicKind::Ethernet),
            nic("eth1", "igb", NicKind::Ethernet),
        ];
        apply_rules(&mut nics, &NicRules::default());
        assert_eq!(describe_nics(&nics), "eth0, eth1");
        nics.extend((2..9).map(|n| nic(&format!("eth{n}"), "igbvf", NicKind::VirtualFunction)));
        nics.push(nic("ib0", "mlx4_core", NicKind::Other));
        apply_rules(&mut nics, &NicRules::default());
        assert_eq!(
            describe_nics(&nics),
            "eth0, eth1; not used: eth2, eth3, eth4, eth5 and 3 more (a virtual function, which is a guest's part of another port), \
             ib0 (no Ethernet)"
        );
        apply_rules(&mut nics[..2], &rules(&[], &["igb"]));
        assert!(
            describe_nics(&nics[..2])
                .starts_with("none; not used: eth0, eth1 (network.ports.except has igb)")
        );
    }
}
