//! The files that our package has for systemd: its units, the links that enable them, and the
//! drop-ins for other packages' units.

use super::systemd::PROXMOX_SERVICES;

const UNIT_DIR: &str = "/usr/lib/systemd/system";

macro_rules! unit {
    ($name:literal) => {
        (
            $name,
            include_str!(concat!("../../../../../overlay/systemd/", $name)),
        )
    };
}

/// Name and text of each of our units.
pub(super) const OUR_UNITS: [(&str, &str); 11] = [
    unit!("cias-agent.service"),
    unit!("cias-elector.service"),
    unit!("cias-end-services.service"),
    unit!("cias-failover.service"),
    unit!("cias-ha-locks.service"),
    unit!("cias-identity.service"),
    unit!("cias-provision.service"),
    unit!("cias-shutdown-notice.service"),
    unit!("cias-status-collector.service"),
    unit!("cias-status-page.service"),
    unit!("cias-verdict.service"),
];

/// Further services of Proxmox's that would fail, or wait for ever, without `/etc/pve`.
const ALSO_HELD: [&str; 4] = [
    "pve-daily-update",
    "pve-firewall",
    "pve-firewall-commit",
    "pve-sdn-commit",
];

const HOLD_DROP_IN: &str = include_str!("../../../../../overlay/systemd/hold.conf");
const HA_DROP_IN: &str = include_str!("../../../../../overlay/systemd/ha.conf");
const KEEPALIVED_DROP_IN: &str = include_str!("../../../../../overlay/systemd/keepalived.conf");

/// Absolute path and text of each file.
pub fn files() -> Vec<(String, &'static str)> {
    let drop_in = |service: &str, name: &str| format!("{UNIT_DIR}/{service}.service.d/{name}.conf");

    let mut files = vec![(drop_in("keepalived", "cias"), KEEPALIVED_DROP_IN)];
    for (name, text) in OUR_UNITS {
        files.push((format!("{UNIT_DIR}/{name}"), text));
    }
    for service in PROXMOX_SERVICES.into_iter().chain(ALSO_HELD) {
        files.push((drop_in(service, "cias"), HOLD_DROP_IN));
    }
    for service in ["pve-ha-crm", "pve-ha-lrm"] {
        files.push((drop_in(service, "cias-disarmed"), HA_DROP_IN));
    }
    files
}

/// Absolute path and target of each link. As the package owns them, they come and go with it, also
/// under the installer, where no systemd runs.
pub fn links() -> Vec<(String, String)> {
    let link = |(name, _): (&str, &str)| {
        let target = match name {
            "cias-identity.service" => "sysinit.target",
            _ => "multi-user.target",
        };
        let path = format!("{UNIT_DIR}/{target}.wants/{name}");
        (path, format!("../{name}"))
    };
    OUR_UNITS.into_iter().map(link).collect()
}
