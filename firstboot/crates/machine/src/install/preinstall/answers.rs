//! The answers with which our headless front end fills in the pages of Proxmox's installer.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::tables::InstallerTables;
use cias_site::{HardwareId, MachineEntry, Site};
use serde::{Deserialize, Serialize};

/// What the front end runs before the target is unmounted.
const LATE_COMMAND: &str = "/cias/cias-firstboot postinstall --target /target";

/// One flat JSON object of strings, named and ordered like the fields on the installer's pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answers {
    pub disk: String,
    pub country: String,
    pub timezone: String,
    pub(crate) keymap: String,
    pub password: String,
    pub mail: String,
    pub fqdn: String,
    pub address: String,
    pub netmask: String,
    pub gateway: String,
    pub dns: String,
    pub(crate) late_command: String,
}

/// The answers for one server, except for the disk and the password. A code that is not in the
/// installer's tables is bad input, since its pages would refuse it.
pub fn build_answers(
    site: &Site,
    machine: Option<&MachineEntry>,
    hardware: &HardwareId,
    tables: &InstallerTables,
) -> Result<Answers> {
    let unsupported = |key: &str, found: &str, wanted: &str| {
        ErrorClass::BadInput.error(format!(
            "site.toml: site.{key}: found {found:?}, which this installer does not have, wanted {wanted}"
        ))
    };

    let general = &site.site;
    let Some(country) = tables.country_name(&general.country) else {
        let wanted = "a code in /proxmox/country.dat";
        return Err(unsupported("country", &general.country, wanted));
    };
    let Some(keymap) = tables.keyboard(&general.keyboard) else {
        let wanted = "a map's id in /proxmox/country.dat";
        return Err(unsupported("keyboard", &general.keyboard, wanted));
    };
    if !tables.has_zone(&general.timezone) {
        let wanted = "one in /usr/share/zoneinfo/zone.tab, or Etc/UTC";
        return Err(unsupported("timezone", &general.timezone, wanted));
    }

    Ok(Answers {
        country: country.into(),
        keymap: keymap.into(),
        ..answers_with_codes(site, machine, hardware)
    })
}

/// As [`build_answers`], with the codes of the country and the keyboard, which an answer file
/// wants, instead of their names.
pub(super) fn answers_with_codes(
    site: &Site,
    machine: Option<&MachineEntry>,
    hardware: &HardwareId,
) -> Answers {
    let general = &site.site;
    let (fqdn, address, mask) = if site.is_founder(hardware) {
        let identity = site.founder_identity(machine);
        (identity.fqdn, identity.address, site.network.lan.mask())
    } else {
        let (name, address) = provisional_identity(hardware);
        (
            format!("{name}.{}", general.domain),
            address,
            Ipv4Addr::new(255, 255, 0, 0),
        )
    };

    let gateway = site.network.gateway;
    Answers {
        disk: String::new(),
        country: general.country.clone(),
        timezone: general.timezone.clone(),
        keymap: general.keyboard.clone(),
        password: String::new(),
        mail: general.mail.clone(),
        fqdn,
        address: address.to_string(),
        netmask: mask.to_string(),
        gateway: gateway.to_string(),
        dns: site.network.dns.first().unwrap_or(&gateway).to_string(),
        late_command: LATE_COMMAND.into(),
    }
}

/// The host name and link-local address that a server has until the first boot settles its
/// identity. Both come from a MAC address, so that two servers installed side by side differ.
fn provisional_identity(hardware: &HardwareId) -> (String, Ipv4Addr) {
    let mac = hardware
        .macs
        .iter()
        .min()
        .cloned()
        .unwrap_or_else(|| "00:00:00:00:00:01".into());
    let octets: Vec<u8> = mac
        .split(':')
        .filter_map(|part| u8::from_str_radix(part, 16).ok())
        .collect();
    let from_end = |at: usize| {
        octets
            .len()
            .checked_sub(at)
            .and_then(|at| octets.get(at))
            .copied()
            .unwrap_or(1)
    };

    let address = Ipv4Addr::new(
        169,
        254,
        from_end(2).clamp(1, 254),
        from_end(1).clamp(1, 254),
    );
    (
        format!(
            "cias-{:02x}{:02x}{:02x}",
            from_end(3),
            from_end(2),
            from_end(1)
        ),
        address,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables() -> InstallerTables {
        InstallerTables {
            country: "map:de:German:de:qwertz/de.kmap.gz:de:nodeadkeys:\nmap:en-us:U.S. English:en-us:us.kmap:us::\n\
                      de:Germany:de:ftp.de.debian.org:\nat:Austria:de::\n"
                .into(),
            zones: "# comment\nAT\t+4813+01620\tEurope/Vienna\nDE\t+5230+01322\tEurope/Berlin\tmost\n".into(),
        }
    }

    fn site(change: &str) -> Site {
        let text = cias_site::testing::example()
            .replace("[site.secrets]", &format!("{change}\n[site.secrets]"));
        cias_site::from_text(&text).unwrap()
    }

    fn hardware_with_macs(macs: &[&str]) -> HardwareId {
        HardwareId {
            macs: macs.iter().map(|mac| (*mac).to_owned()).collect(),
            serial: None,
        }
    }

    #[test]
    fn the_founder_gets_its_final_identity_and_the_names_in_the_tables() {
        let mut site = site("country = \"de\"\nkeyboard = \"de\"\ntimezone = \"Europe/Berlin\"");
        site.role.founder_mac = Some("52:54:00:00:00:01".into());
        let found = build_answers(
            &site,
            None,
            &hardware_with_macs(&["52:54:00:00:00:01"]),
            &tables(),
        )
        .unwrap();
        let pairs: Vec<String> = serde_json::to_value(&found)
            .unwrap()
            .as_object()
            .unwrap()
            .iter()
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap()))
            .collect();
        assert_eq!(
            pairs,
            [
                "disk=",
                "country=Germany",
                "timezone=Europe/Berlin",
                "keymap=German",
                "password=",
                "mail=admin@example.com",
                "fqdn=pve-rack-a-0-1.example.com",
                "address=10.254.0.1",
                "netmask=255.0.0.0",
                "gateway=10.0.0.254",
                "dns=10.0.0.254",
                "late_command=/cias/cias-firstboot postinstall --target /target",
            ]
        );
    }

    #[test]
    fn any_other_server_gets_a_provisional_identity() {
        let site = site("country = \"de\"\nkeyboard = \"de\"\ntimezone = \"Europe/Berlin\"");
        for (macs, fqdn, address) in [
            (
                &["52:54:00:12:34:56"][..],
                "cias-123456.example.com",
                "169.254.52.86",
            ),
            (
                &["52:54:00:12:ff:00", "52:54:00:12:00:ff"][..],
                "cias-1200ff.example.com",
                "169.254.1.254",
            ),
            (&[][..], "cias-000001.example.com", "169.254.1.1"),
        ] {
            let found = build_answers(&site, None, &hardware_with_macs(macs), &tables()).unwrap();
            assert_eq!(
                (found.fqdn.as_str(), found.address.as_str()),
                (fqdn, address),
                "{macs:?}"
            );
        }
    }

    #[test]
    fn a_time_zone_need_not_be_one_of_the_country() {
        for zone in ["Europe/Berlin", "Europe/Vienna", "Etc/UTC"] {
            let site = site(&format!(
                "country = \"de\"\nkeyboard = \"de\"\ntimezone = \"{zone}\""
            ));
            assert_eq!(
                build_answers(&site, None, &hardware_with_macs(&[]), &tables())
                    .unwrap()
                    .timezone,
                zone
            );
        }
    }

    #[test]
    fn what_the_pages_would_refuse_is_refused_here_with_the_key() {
        for (change, wanted) in [
            (
                "country = \"xx\"\nkeyboard = \"de\"",
                "site.country: found \"xx\"",
            ),
            (
                "country = \"de\"\nkeyboard = \"xx\"",
                "site.keyboard: found \"xx\"",
            ),
            (
                "country = \"de\"\nkeyboard = \"de\"\ntimezone = \"Europe/Kyiv\"",
                "site.timezone: found \"Europe/Kyiv\", which this installer does not have, wanted one in \
                 /usr/share/zoneinfo/zone.tab, or Etc/UTC",
            ),
        ] {
            let error = build_answers(&site(change), None, &hardware_with_macs(&[]), &tables())
                .unwrap_err();
            assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
            assert!(error.to_string().contains(wanted), "{error}");
        }
    }
}
