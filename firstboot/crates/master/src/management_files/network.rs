//! `cias-network.conf`: the cluster's addresses, for scripts and people. Does no I/O.
//!
//! The lines are `KEY="value"`, which a shell can read. Lines with other keys are the
//! administrator's, and stay.

use cias_host::files;
use cias_host::system::Sysroot;
use cias_site::{Site, web_console_url};

/// The file's name in the management directories.
pub const NETWORK_CONF_NAME: &str = "cias-network.conf";

pub const NETWORK_CONF_HEADER: &str = "# The cluster's addresses. cias maintains its own keys and keeps yours. \
                    Add a PAGE_NAME key for each management page of your own.";

/// The prefix of the keys of management pages.
const PAGE_KEY_PREFIX: &str = "PAGE_";

/// This program's keys with the site's values. A key with `None` must be absent from the file.
fn wanted_values(root: &Sysroot, site: &Site) -> Vec<(&'static str, Option<String>)> {
    let net = &site.network;
    let dns: Vec<String> = net.dns.iter().map(ToString::to_string).collect();
    let nas: Vec<String> = site
        .nas
        .iter()
        .map(|nas| format!("{}={}", nas.name, nas.address))
        .collect();
    let wan = net
        .wan_address
        .map(|wan| format!("{}/{}", wan.address, wan.network.prefix));

    let mut values = vec![
        ("CLUSTER", Some(site.site.cluster_name.clone())),
        ("DOMAIN", Some(site.site.domain.clone())),
        ("LAN", Some(net.lan.to_string())),
        ("GATEWAY", Some(net.gateway.to_string())),
        ("DNS", Some(dns.join(" "))),
        ("MASTER", Some(net.vip.to_string())),
        (
            "FOUNDER",
            site.reserved_founder_address()
                .map(|address| address.to_string()),
        ),
        ("WAN_ADDRESS", wan),
        (
            "WAN_GATEWAY",
            net.wan_gateway.map(|gateway| gateway.to_string()),
        ),
        ("NAS", (!nas.is_empty()).then(|| nas.join(" "))),
        ("PAGE_MASTER", Some(web_console_url(net.vip))),
    ];
    values.extend(super::wan::conf_values(root, site));
    values
}

fn parse_assignment(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.trim().split_once('=')?;
    if key.starts_with('#') {
        return None;
    }
    Some((key.trim_end(), value.trim().trim_matches('"')))
}

/// The value of `key` in the text of the file.
pub fn value_of<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    text.lines()
        .filter_map(parse_assignment)
        .find(|(found, _)| *found == key)
        .map(|(_, value)| value)
}

/// Whether `text` has `key` exactly once with the `wanted` value, or not at all for `None`.
fn has_exactly(text: &str, key: &str, wanted: Option<&str>) -> bool {
    let assignments = text
        .lines()
        .filter_map(parse_assignment)
        .filter(|(name, _)| *name == key);
    assignments.map(|(_, value)| value).eq(wanted)
}

/// The file with the site's values and all foreign lines, or `None` if it is already correct.
pub(crate) fn corrected(root: &Sysroot, existing: Option<&str>, site: &Site) -> Option<String> {
    let wanted = wanted_values(root, site);
    if let Some(existing) = existing
        && wanted
            .iter()
            .all(|(key, value)| has_exactly(existing, key, value.as_deref()))
    {
        return None;
    }

    let is_foreign = |line: &&str| {
        parse_assignment(line).is_none_or(|(key, _)| wanted.iter().all(|(ours, _)| *ours != key))
    };
    let mut text: String = existing
        .unwrap_or(NETWORK_CONF_HEADER)
        .split_inclusive('\n')
        .filter(is_foreign)
        .collect();
    files::ensure_final_newline(&mut text);

    let own_lines = wanted
        .into_iter()
        .filter_map(|(key, value)| Some(format!("{key}=\"{}\"\n", value?)));
    text.extend(own_lines);
    Some(text)
}

/// The management pages that the file names.
pub fn management_pages(text: &str) -> Vec<String> {
    let pairs = text.lines().filter_map(parse_assignment);
    let is_page = |(key, value): &(&str, &str)| {
        key.starts_with(PAGE_KEY_PREFIX) && value.starts_with("https://")
    };
    pairs
        .filter(is_page)
        .map(|(_, value)| cias_site::escape_invisible(value))
        .collect()
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    fn corrected(existing: Option<&str>, site: &Site) -> Option<String> {
        let tree = cias_host::testing::Tree::from_text("");
        super::corrected(&tree.root(), existing, site)
    }

    fn site(more: &str) -> Site {
        example_with(more)
    }

    #[test]
    fn the_file_as_it_is_written_first() {
        let more = "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n[[nas]]\nposition = \"1-1\"\n";
        let text = corrected(None, &site(more)).unwrap();
        let wanted = "CLUSTER=\"DLLL-CIAS\"\nDOMAIN=\"example.com\"\nLAN=\"10.0.0.0/8\"\nGATEWAY=\"10.0.0.254\"\nDNS=\"10.0.0.254\"\n\
                      MASTER=\"10.254.0.254\"\nFOUNDER=\"10.254.0.1\"\nWAN_ADDRESS=\"192.168.56.101/24\"\nWAN_GATEWAY=\"192.168.56.1\"\n\
                      NAS=\"nas-rack-a-1-1=10.253.1.1\"\nPAGE_MASTER=\"https://10.254.0.254:8006/\"\n\
                      PAGE_WAN_MASTER=\"https://192.168.56.101:8006/\"\n";
        assert_eq!(text, format!("{NETWORK_CONF_HEADER}\n{wanted}"));
        assert_eq!(corrected(Some(&text), &site(more)), None);
    }

    #[test]
    fn added_lines_stay_and_our_values_are_corrected() {
        let text = corrected(None, &site("")).unwrap();
        let own = format!(
            "# mine\nPAGE_GATEWAY = \"https://192.168.56.102:10143/\"\n{}",
            text.replace("10.254.0.254", "10.9.9.9")
        );
        let fixed = corrected(Some(&own), &site("")).unwrap();
        assert!(
            fixed.starts_with("# mine\nPAGE_GATEWAY = \"https"),
            "{fixed}"
        );
        assert!(
            fixed.contains("MASTER=\"10.254.0.254\"") && !fixed.contains("10.9.9.9"),
            "{fixed}"
        );
        assert_eq!(corrected(Some(&fixed), &site("")), None);

        // The order of lines and the blanks do not matter, but a repeated key does.
        let reordered: Vec<String> = fixed.lines().rev().map(|line| format!(" {line}")).collect();
        assert_eq!(corrected(Some(&reordered.join("\n")), &site("")), None);
        let twice = format!("{fixed}MASTER=\"10.9.9.9\"\n");
        assert!(
            !corrected(Some(&twice), &site(""))
                .unwrap()
                .contains("10.9.9.9")
        );

        // A value that the site no longer has is removed.
        let gone = format!("{fixed}WAN_GATEWAY=\"192.168.56.1\"\n");
        assert!(
            !corrected(Some(&gone), &site(""))
                .unwrap()
                .contains("WAN_GATEWAY")
        );
        assert_eq!(
            management_pages(&fixed),
            [
                "https://192.168.56.102:10143/",
                "https://10.254.0.254:8006/"
            ]
        );
    }
}
