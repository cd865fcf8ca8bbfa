//! Renders `keepalived.conf` from the site file, and reads values back from it. Does no I/O.
//!
//! keepalived 1.2.2 ignores an unknown keyword, and everything after an unknown block
//! (docs/dev/facts.md 17). So a test checks the rendered file against the list in `keywords.txt`.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::render::render;
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;
use cias_site::Site;
use cias_site::region::keyed_hash;
use cias_site::vrid::virtual_router_id;
use serde_json::json;

use super::hidden_vip::HIDDEN_VIP_INTERFACE;
use super::parse::{ConfigEntry, parse};
use super::{BOND, BRIDGE};

pub const KEEPALIVED_CONF: &str = "/etc/keepalived/keepalived.conf";

/// The configuration for a manual switch, which applies until `cias release`.
pub const MANUAL_SWITCH_CONF: &str = "/etc/cias/keepalived-manual.conf";

/// The program that keepalived runs.
pub(crate) const SCRIPT_PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// The first characters of every file that this program has written.
pub(crate) const GENERATED_HEADER: &str = "! Written by cias ";

/// How often the health script runs, in seconds. keepalived 1.2.2 counts a run that takes longer as
/// failed.
pub const HEALTH_CHECK_SECONDS: u64 = 2;

/// How a node takes part in VRRP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VrrpMode {
    /// With this priority, which includes the platform's offset, and without preempting another
    /// node.
    Normal(u8),
    /// During a manual switch: the node preempts any other until `cias release`.
    Manual,
}

/// The interface on which the Master has the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VipInterface {
    Bridge,
    /// One that Proxmox VE does not see. This needs keepalived 2.
    Hidden,
}

impl VipInterface {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Bridge => BRIDGE,
            Self::Hidden => HIDDEN_VIP_INTERFACE,
        }
    }
}

/// Renders the file for the node `name`, with `program` as keepalived's script. The result contains
/// the site's VRRP password.
pub fn render_config(
    has_script_security: bool,
    site: &Site,
    name: &str,
    mode: VrrpMode,
    vip_interface: VipInterface,
    program: &str,
) -> Result<String> {
    let (priority, nopreempt) = match mode {
        VrrpMode::Normal(priority) => (priority, true),
        VrrpMode::Manual => (MANUAL_SWITCH_PRIORITY, false),
    };
    let wan = site
        .network
        .wan_address
        .map(|wan| format!("{}/{}", wan.address, wan.network.prefix));

    let values = json!({
        "name": name,
        "program": program,
        "script_security": has_script_security,
        "interval": HEALTH_CHECK_SECONDS,
        "bridge": BRIDGE,
        "bond": BOND,
        "nopreempt": nopreempt,
        "priority": priority,
        "vrid": virtual_router_id(site)?,
        "password": site.secrets.vrrp_password,
        "vip": site.network.vip,
        "vip_interface": vip_interface.name(),
        "wan": wan,
    });
    render(
        "keepalived.conf",
        include_str!("../../../../../overlay/templates/keepalived.conf.j2"),
        values,
    )
}

/// The addresses that a configuration gives to the Master, with their prefix lengths.
pub(crate) fn configured_addresses(text: &str) -> Vec<(Ipv4Addr, u8)> {
    let inside_blocks = |entries: Vec<ConfigEntry>, name: &'static str| {
        entries
            .into_iter()
            .filter(move |entry| entry.words[0] == name)
            .filter_map(|entry| entry.block)
            .flatten()
    };
    let instance = inside_blocks(parse(text).unwrap_or_default(), "vrrp_instance").collect();
    let address = |entry: ConfigEntry| {
        let (address, prefix) = entry.words[0].split_once('/')?;
        Some((address.parse().ok()?, prefix.parse().ok()?))
    };
    inside_blocks(instance, "virtual_ipaddress")
        .filter_map(address)
        .collect()
}

/// A checksum of the settings in which two keepaliveds must agree to hear each other. `None` if the
/// configuration has none, or is the administrator's own. VRRP sends both in clear text.
pub fn vrrp_checksum(text: &str) -> Option<u16> {
    let text = text.strip_prefix(GENERATED_HEADER)?;
    let value = |keyword| {
        text.lines()
            .find_map(|line| line.trim().strip_prefix(keyword))
    };
    let settings = format!("{} {}", value("virtual_router_id ")?, value("auth_pass ")?);

    // Not under the site key, which a rotation replaces at another moment.
    let digest = keyed_hash(&"0".repeat(64), "cias vrrp", settings.as_bytes()).ok()?;
    Some(u16::from_be_bytes([digest[0], digest[1]]))
}

/// The node's priority according to a configuration, without the platform's `offset`. It is 0 if
/// the configuration has none.
pub fn configured_priority(text: &str, offset: u8) -> u8 {
    let entries = parse(text)
        .unwrap_or_default()
        .into_iter()
        .filter_map(|entry| entry.block)
        .flatten();
    let mut found = entries.filter(|entry| entry.words[0] == "priority");
    let written: u8 = found
        .find_map(|entry| entry.words.get(1)?.parse().ok())
        .unwrap_or(0);

    // A manual switch has no offset, and nor have the files of releases up to 0.4.0.
    match written.checked_sub(offset) {
        Some(priority @ 1..=100) if text.starts_with(GENERATED_HEADER) => priority,
        _ => written,
    }
}

#[cfg(test)]
mod tests {
    use cias_site::from_text;
    use cias_site::testing::{example, example_site, example_with};

    use super::super::keywords::known_keywords;
    use super::*;

    const WAN: &str =
        "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";

    fn rendered() -> Vec<(&'static str, String)> {
        let site = example_with;
        let of = |site: Site, mode| {
            render_config(
                false,
                &site,
                "pve-rack-a-1-1",
                mode,
                VipInterface::Bridge,
                SCRIPT_PROGRAM,
            )
            .unwrap()
        };
        vec![
            ("keepalived-usual.conf", of(site(WAN), VrrpMode::Normal(49))),
            ("keepalived-manual.conf", of(site(WAN), VrrpMode::Manual)),
            (
                "keepalived-no-wan.conf",
                of(site("[network]\nvrid = 51\n"), VrrpMode::Normal(1)),
            ),
        ]
    }

    /// With `CIAS_WRITE_FIXTURES=1` the expected files are rewritten: review the difference.
    #[test]
    fn rendered_files_match_the_fixtures() {
        for (name, text) in rendered() {
            let path = format!(
                "{}/../../tests/fixtures/rendered/{name}",
                env!("CARGO_MANIFEST_DIR")
            );
            if std::env::var_os("CIAS_WRITE_FIXTURES").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            assert_eq!(
                text,
                std::fs::read_to_string(&path).unwrap_or_default(),
                "{path}"
            );
        }
    }

    fn check_keywords(block: &str, entries: &[ConfigEntry], used: &mut Vec<[&str; 3]>) {
        for entry in entries {
            let keyword = &entry.words[0];
            let row = known_keywords()
                .into_iter()
                .find(|row| row[0] == block && row[1] == keyword);
            let row @ [.., kind] = row.unwrap_or_else(|| {
                panic!("{keyword} in {block:?} is no keyword of 1.2.2 that is listed")
            });
            assert_eq!(kind != "plain", entry.block.is_some(), "{keyword}");
            used.push(row);
            // The lines of a list, of addresses or names, have no keywords.
            if kind != "list"
                && let Some(inner) = &entry.block
            {
                check_keywords(keyword, inner, used);
            }
        }
    }

    #[test]
    fn every_keyword_is_one_of_the_targets_and_each_is_used() {
        let mut used = Vec::new();
        for (_, text) in rendered() {
            check_keywords("top", &parse(&text).unwrap(), &mut used);
        }
        for row in known_keywords() {
            assert!(used.contains(&row), "{row:?} is in the table and not used");
        }
    }

    #[test]
    fn the_addresses_that_a_file_gives_are_those_of_its_site() {
        let vip = ([10, 254, 0, 254].into(), 32);
        let wan = ([192, 168, 56, 101].into(), 24);
        let found: Vec<_> = rendered()
            .iter()
            .map(|(_, text)| configured_addresses(text))
            .collect();
        assert_eq!(found, [vec![vip, wan], vec![vip, wan], vec![vip]]);
        assert_eq!(configured_addresses("vrrp_instance CIAS {\n"), []);
    }

    #[test]
    fn the_offset_is_taken_only_from_a_priority_that_has_it() {
        for (header, written, offset, wanted) in [
            (GENERATED_HEADER, 151, 150, 1),
            (GENERATED_HEADER, 250, 150, 100),
            (GENERATED_HEADER, 100, 150, 100),
            (GENERATED_HEADER, 150, 150, 150),
            (GENERATED_HEADER, 254, 150, MANUAL_SWITCH_PRIORITY),
            (GENERATED_HEADER, 199, 0, 199),
            ("! the administrator's", 199, 150, 199),
        ] {
            let text = format!("{header}\nvrrp_instance A {{\npriority {written}\n}}\n");
            assert_eq!(configured_priority(&text, offset), wanted, "{text}");
        }
        assert_eq!(configured_priority("", 150), 0);
    }

    #[test]
    fn a_site_has_one_vrid_and_two_keys_have_two() {
        let site = example_site();
        let first = virtual_router_id(&site).unwrap();
        assert_eq!(first, virtual_router_id(&site).unwrap());
        assert!(first >= 1);
        let other = from_text(&example().replace("5a5a", "5b5a")).unwrap();
        assert_ne!(first, virtual_router_id(&other).unwrap());
    }

    #[test]
    fn a_manual_switch_outranks_and_preempts() {
        let text = &rendered()[1].1;
        assert!(
            text.contains("\n    priority 254\n") && !text.contains("nopreempt"),
            "{text}"
        );
    }
}
