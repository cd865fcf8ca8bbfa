//! Decides which NICs a server uses, and why not the others, by `network.ports` of the site.

use std::collections::BTreeMap;

use super::nics::{Kind, Nic};
use cias_site::{PortMark, PortRules, values};

/// Drivers of USB links from a host to another device. A server's management controller may appear as one,
/// often with the same MAC address in every server.
const TO_ANOTHER_DEVICE: &[&str] = &[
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
const NAMED: usize = 4;

/// Sets or clears each NIC's reason for not being used.
pub(super) fn judge(nics: &mut [Nic], rules: &PortRules) {
    for nic in nics {
        nic.unused = why_not(nic, rules);
    }
}

fn why_not(nic: &Nic, rules: &PortRules) -> Option<String> {
    if let Some(obstacle) = obstacle(nic) {
        return Some(obstacle.to_owned());
    }

    // A rule for a single NIC overrides one for all NICs of a driver.
    let by_nic = [
        Some(PortMark::Mac(nic.mac.clone())),
        nic.path.clone().map(PortMark::Path),
    ];
    let by_driver = [nic.driver.clone().map(PortMark::Driver)];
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
        _ if nic.kind == Kind::VirtualFunction => {
            Some("a virtual function, which is a guest's part of another port".to_owned())
        }
        Some(driver) if TO_ANOTHER_DEVICE.contains(&driver.as_str()) => Some(format!(
            "{driver} links this server with another device, such as its management controller, and not with a LAN"
        )),
        _ => None,
    }
}

/// Reasons that no site file can override.
fn obstacle(nic: &Nic) -> Option<&'static str> {
    match nic.kind {
        Kind::Other => Some("no Ethernet"),
        Kind::Wireless => Some("wireless"),
        _ if is_left_over(&nic.name) => Some("its name is left from a failed rename"),
        _ if values::mac(&nic.mac).is_err() => Some("it has no MAC address of its own"),
        _ => None,
    }
}

/// Whether this is the temporary name that udev gives a NIC while its own name is still in use. udev 175
/// gives `rename7`, older ones `eth1-eth0`. The NIC keeps it if its own name is not free within 90 s.
pub fn is_left_over(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    let has_suffix = |rest: &str| {
        rest.split_once(['-', '_'])
            .is_some_and(|(before, _)| is_number(before))
    };
    name.strip_prefix("rename").is_some_and(is_number)
        || name.strip_prefix("eth").is_some_and(has_suffix)
}

/// Which NICs are used, and why not the rest, in one sentence.
pub fn sentence(nics: &[Nic]) -> String {
    let used: Vec<&str> = nics
        .iter()
        .filter(|nic| nic.unused.is_none())
        .map(|nic| nic.name.as_str())
        .collect();

    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for nic in nics {
        if let Some(reason) = &nic.unused {
            reasons.entry(reason).or_default().push(&nic.name);
        }
    }
    let unused: Vec<String> = reasons
        .iter()
        .map(|(reason, names)| format!("{} ({reason})", list(names)))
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

fn list(names: &[&str]) -> String {
    match names.len().checked_sub(NAMED) {
        None | Some(0) => names.join(", "),
        Some(more) => format!("{} and {more} more", names[..NAMED].join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nic(name: &str, driver: &str, kind: Kind) -> Nic {
        Nic {
            name: name.into(),
            mac: "52:54:00:00:00:01".into(),
            driver: Some(driver.into()),
            path: Some("0000:02:00.0".into()),
            kind,
            ..Nic::default()
        }
    }

    fn rules(also: &[&str], except: &[&str]) -> PortRules {
        let marks = |list: &[&str]| {
            list.iter()
                .map(|text| cias_site::ports::mark(text).unwrap())
                .collect()
        };
        PortRules {
            also: marks(also),
            except: marks(except),
        }
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    fn a_port_is_used_if_it_leads_to_the_lan_or_the_site_file_says_so() {
        let mac = "52:54:00:00:00:01";
        let path = "0000:02:00.0";
        let table: [(&str, &str, Kind, PortRules, Option<&str>); 20] = [
            ("eth0", "bnx2", Kind::Ethernet, rules(&[], &[]), None),
            ("usb0", "asix", Kind::Ethernet, rules(&[], &[]), None),
            (
                "usb0",
                "cdc_ether",
                Kind::Ethernet,
                rules(&[], &[]),
                Some("cdc_ether links"),
            ),
            (
                "eth4",
                "rndis_host",
                Kind::Ethernet,
                rules(&[], &[]),
                Some("rndis_host links"),
            ),
            (
                "eth2",
                "igbvf",
                Kind::VirtualFunction,
                rules(&[], &[]),
                Some("a virtual function"),
            ),
            (
                "rename7",
                "bnx2",
                Kind::Ethernet,
                rules(&[], &[]),
                Some("left from a failed rename"),
            ),
            (
                "eth1-eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[], &[]),
                Some("left from a failed rename"),
            ),
            ("rename", "bnx2", Kind::Ethernet, rules(&[], &[]), None),
            (
                "ib0",
                "mlx4_core",
                Kind::Other,
                rules(&[], &[]),
                Some("no Ethernet"),
            ),
            (
                "wlan0",
                "iwlagn",
                Kind::Wireless,
                rules(&["iwlagn"], &[]),
                Some("wireless"),
            ),
            (
                "rename7",
                "bnx2",
                Kind::Ethernet,
                rules(&[mac], &[]),
                Some("left from a failed rename"),
            ),
            (
                "usb0",
                "cdc_ether",
                Kind::Ethernet,
                rules(&["cdc_ether"], &[]),
                None,
            ),
            (
                "usb0",
                "cdc_ether",
                Kind::Ethernet,
                rules(&[mac], &[]),
                None,
            ),
            (
                "eth2",
                "igbvf",
                Kind::VirtualFunction,
                rules(&[path], &[]),
                None,
            ),
            (
                "eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[], &["bnx2"]),
                Some("network.ports.except has bnx2"),
            ),
            (
                "eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[], &[path]),
                Some("network.ports.except has 0000:02:00.0"),
            ),
            (
                "eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[], &["igb", "02:01.0"]),
                None,
            ),
            (
                "eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[path], &["bnx2"]),
                None,
            ),
            (
                "usb0",
                "cdc_ether",
                Kind::Ethernet,
                rules(&["cdc_ether"], &[mac]),
                Some("except has 52:54"),
            ),
            (
                "eth0",
                "bnx2",
                Kind::Ethernet,
                rules(&[path], &[mac]),
                Some("except has 52:54"),
            ),
        ];
        for (name, driver, kind, rules, wanted) in table {
            let mut nics = [nic(name, driver, kind)];
            judge(&mut nics, &rules);
            let found = nics[0].unused.as_deref();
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
    fn a_port_without_an_address_of_its_own_is_not_used() {
        for (mac, is_used) in [
            ("00:00:00:00:00:00", false),
            ("ff:ff:ff:ff:ff:ff", false),
            ("02:00:00:00:00:01", true),
        ] {
            let mut nics = [Nic {
                mac: mac.into(),
                ..nic("eth0", "forcedeth", Kind::Ethernet)
            }];
            judge(&mut nics, &PortRules::default());
            assert_eq!(nics[0].unused.is_none(), is_used, "{mac}");
        }
    }

    #[test]
    fn the_sentence_names_the_used_ports_and_groups_the_others_by_their_reason() {
        let mut nics = vec![
            nic("eth0", "igb", Kind::Ethernet),
            nic("eth1", "igb", Kind::Ethernet),
        ];
        judge(&mut nics, &PortRules::default());
        assert_eq!(sentence(&nics), "eth0, eth1");
        nics.extend((2..9).map(|n| nic(&format!("eth{n}"), "igbvf", Kind::VirtualFunction)));
        nics.push(nic("ib0", "mlx4_core", Kind::Other));
        judge(&mut nics, &PortRules::default());
        assert_eq!(
            sentence(&nics),
            "eth0, eth1; not used: eth2, eth3, eth4, eth5 and 3 more (a virtual function, which is a guest's part of another port), \
             ib0 (no Ethernet)"
        );
        judge(&mut nics[..2], &rules(&[], &["igb"]));
        assert!(
            sentence(&nics[..2])
                .starts_with("none; not used: eth0, eth1 (network.ports.except has igb)")
        );
    }
}
