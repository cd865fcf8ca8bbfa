//! A server whose site runs another series of Proxmox VE: it cannot join, and must never create a
//! cluster of its own, not even while that site is switched off.
//!
//! Discovery frames do not name a platform, so such a server takes part in the election like any
//! other. It learns of the difference when a Master refuses it.

use anyhow::Result;
use cias_election::founder::refusal::RefusalCause;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::is_same_series;

/// Holds the Master's version of Proxmox VE.
const OTHER_PLATFORM_MARKER: &str = "/var/lib/cias/other-platform";

/// The Master's version, if it has refused this server for being of another series.
pub(super) fn master_version_in(cause: &RefusalCause) -> Option<&str> {
    let RefusalCause::OtherVersion { server, master } = cause else {
        return None;
    };
    // A version is empty while pve-manager is being upgraded.
    let are_known = !server.is_empty() && !master.is_empty();
    (are_known && !is_same_series(server, master)).then_some(master)
}

pub(super) fn record(root: &Sysroot, master_version: &str) -> Result<()> {
    let path = root.path(OTHER_PLATFORM_MARKER);
    files::write_if_changed(&path, format!("{master_version}\n"), 0o644)?;
    Ok(())
}

/// Why this server may not create a cluster, if it was ever refused for its platform.
pub(super) fn recorded_obstacle(root: &Sysroot) -> Option<String> {
    root.read_trimmed(OTHER_PLATFORM_MARKER)
        .map(|master_version| obstacle(&master_version))
}

pub(super) fn obstacle(master_version: &str) -> String {
    format!(
        "this site has a cluster with Proxmox VE {}, which this server cannot join: install it \
         from that cluster's image; if that cluster is gone for good, run `cias start-over`",
        cias_site::escape_invisible(master_version)
    )
}

#[cfg(test)]
mod tests {
    use cias_election::founder::refusal::version_refusal;

    use super::*;

    #[test]
    fn only_another_series_counts() {
        for (own, master, is_other) in [
            ("9.2.3", "3.2-4", true),
            ("3.2-4", "9.0.3", true),
            ("3.2-1", "3.2-4", false),
            ("9.2.3", "", false),
            ("", "9.2.3", false),
        ] {
            let cause = RefusalCause::of(&version_refusal(own, master));
            assert_eq!(master_version_in(&cause), is_other.then_some(master));
        }
        assert_eq!(master_version_in(&RefusalCause::Other), None);
    }
}
