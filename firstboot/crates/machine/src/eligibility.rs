//! Whether this server may become the founder, by the site file and its hardware.

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_site::{HardwareId, Site};

use crate::facts::minimum;

/// The priority of the founder that the site file pins, above any that can be configured.
pub const PINNED_PRIORITY: u8 = 101;

/// The priority that `cias setup --priority` gave this server. It is kept apart from the site file,
/// which a joining server replaces with the cluster's.
pub const OWN_PRIORITY_FILE: &str = "/etc/cias/priority";

const SMALL_SERVER_REMEDY: &str =
    "to accept such a server, set role.allow_small_master = true in /etc/cias/site.toml";

/// The number in [`OWN_PRIORITY_FILE`]. It overrides `role.priority`, but not the server's entry.
pub fn read_own_priority(root: &Sysroot) -> Result<Option<u8>> {
    if !root.try_exists(OWN_PRIORITY_FILE)? {
        return Ok(None);
    }
    let number = root.read_text(OWN_PRIORITY_FILE)?.trim().parse().ok();
    let priority = number
        .filter(|number| *number < PINNED_PRIORITY)
        .with_context(|| {
            format!("{OWN_PRIORITY_FILE} holds no number from 0 to 100: correct or remove the file")
        })?;
    Ok(Some(priority))
}

/// As [`read_own_priority`], but a typo must not keep a node from starting. The step that sets up
/// keepalived warns of it.
pub fn valid_own_priority(root: &Sysroot) -> Option<u8> {
    read_own_priority(root).unwrap_or_default()
}

/// Whether a server may become the founder, and with which priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eligibility {
    pub may_create_cluster: bool,
    /// 0 to 100, or [`PINNED_PRIORITY`].
    pub priority: u8,
    /// Why the server may not create the cluster, each with its remedy.
    pub obstacles: Vec<String>,
}

/// The eligibility of the server `hardware`, which has these `shortfalls` from the minimum.
pub fn eligibility(
    site: &Site,
    hardware: &HardwareId,
    own_priority: Option<u8>,
    shortfalls: &[String],
) -> Result<Eligibility> {
    if site.is_founder(hardware) {
        return Ok(Eligibility {
            may_create_cluster: true,
            priority: PINNED_PRIORITY,
            obstacles: Vec::new(),
        });
    }

    let entry = site.matching_entry(hardware)?;
    let of_entry = entry.and_then(|entry| entry.priority);
    let configured = of_entry.or(own_priority).or(site.role.priority);
    let automatic = minimum::automatic_priorities(&site.role, shortfalls.len());
    let priority = configured.unwrap_or(*automatic.end());

    let mut obstacles = Vec::new();
    if let Some(pin) = site
        .role
        .founder_mac
        .as_ref()
        .or(site.role.founder_serial.as_ref())
    {
        obstacles.push(format!(
            "role.founder in /etc/cias/site.toml pins the server with {pin}: power that one on"
        ));
    }
    if !site.has_address_for_founder(entry) {
        obstacles.push(
            "the entries of other servers use up nodes.addresses: raise the end of the range"
                .to_owned(),
        );
    }
    match (priority, configured) {
        (0, _) if of_entry.is_none() && own_priority.is_some() => {
            obstacles.push(format!(
                "its priority in {OWN_PRIORITY_FILE} is 0, wanted 1 to 100"
            ));
        }
        (0, Some(_)) => {
            obstacles.push("its priority in /etc/cias/site.toml is 0, wanted 1 to 100".to_owned());
        }
        (0, None) => {
            obstacles.extend(shortfalls.iter().cloned());
            obstacles.push(SMALL_SERVER_REMEDY.to_owned());
        }
        _ => {}
    }

    Ok(Eligibility {
        may_create_cluster: obstacles.is_empty(),
        priority,
        obstacles,
    })
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn a_server_for_which_the_range_has_no_address_creates_no_cluster() {
        for (last, wanted) in [(1, false), (2, true)] {
            let site = example_with(&format!(
                "[nodes]\naddresses = '10.1.1.1..10.1.1.{last}'\n[[nodes.machine]]\nserial = 'A'\nname = 'pve1'"
            ));
            let found = eligibility(&site, &HardwareId::default(), None, &[]).unwrap();
            assert_eq!(found.may_create_cluster, wanted);
        }
    }

    #[test]
    fn pin_then_machine_then_role_then_hardware_decide() {
        let hardware = HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: Some("S".into()),
        };
        let entry = "[[nodes.machine]]\nserial = \"S\"\npriority = 70\n";
        let weak = [
            "the memory is 4.2 GB, wanted 8 GB".to_owned(),
            "the disk".to_owned(),
        ];
        let too_small = format!("{}|{SMALL_SERVER_REMEDY}", weak.join("|"));
        let full_size = "[role]\nallow_small_master = false\n";
        for (more, shortfalls, wanted) in [
            ("", &weak[..0], (true, 50, "")),
            ("", &weak[..1], (true, 30, "")),
            ("", &weak[..], (true, 20, "")),
            (full_size, &weak[..0], (true, 50, "")),
            (full_size, &weak[..], (false, 0, too_small.as_str())),
            ("[role]\npriority = 20\n", &weak, (true, 20, "")),
            (
                "[role]\npriority = 0\n",
                &[],
                (
                    false,
                    0,
                    "its priority in /etc/cias/site.toml is 0, wanted 1 to 100",
                ),
            ),
            (entry, &weak, (true, 70, "")),
            (
                "[role]\nfounder = { serial = \"S\" }\npriority = 0\n",
                &weak,
                (true, 101, ""),
            ),
            (
                "[role]\nfounder = { serial = \"T\" }\n",
                &[],
                (
                    false,
                    50,
                    "role.founder in /etc/cias/site.toml pins the server with T: power that one on",
                ),
            ),
        ] {
            let found = eligibility(&example_with(more), &hardware, None, shortfalls).unwrap();
            assert_eq!(
                (
                    found.may_create_cluster,
                    found.priority,
                    found.obstacles.join("|").as_str()
                ),
                wanted,
                "{more}"
            );
        }
    }
}
