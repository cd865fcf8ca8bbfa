//! A server whose site runs another series of Proxmox VE: it cannot join, and must never create a
//! cluster of its own, not even while that site is switched off.
//!
//! Discovery frames do not name a platform, so such a server takes part in the election like any
//! other. It learns of the difference when a Master refuses it.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::is_same_series;

/// Holds the Master's version of Proxmox VE.
const OTHER_PLATFORM_MARKER: &str = "/var/lib/cias/other-platform";

const REFUSAL_START: &str = "this server has Proxmox VE \"";
const REFUSAL_MIDDLE: &str = "\", wanted \"";
const REFUSAL_END: &str = "\" as the Master has: install it from the same image";

/// The Master's refusal of a server's version. The Masters of all releases use this text, and the
/// frame has no other sign of the reason, so it is part of the wire format.
pub(super) fn version_refusal(server: &str, master: &str) -> String {
    let [server, master] = [server, master].map(str::escape_debug);
    format!("{REFUSAL_START}{server}{REFUSAL_MIDDLE}{master}{REFUSAL_END}")
}

/// The Master's version, if it has refused this server for being of another series.
pub(super) fn master_version_in(refusal: &str) -> Option<&str> {
    let (own, master) = refusal
        .strip_prefix(REFUSAL_START)?
        .strip_suffix(REFUSAL_END)?
        .split_once(REFUSAL_MIDDLE)?;
    // A version is empty while pve-manager is being upgraded.
    let are_known = !own.is_empty() && !master.is_empty();
    (are_known && !is_same_series(own, master)).then_some(master)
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
    use super::*;

    #[test]
    fn the_refusal_has_its_released_text_and_only_another_series_counts() {
        let released = "this server has Proxmox VE \"9.2.3\", wanted \"3.2-4\" as the Master has: \
                        install it from the same image";
        assert_eq!(version_refusal("9.2.3", "3.2-4"), released);

        for (own, master, is_other) in [
            ("9.2.3", "3.2-4", true),
            ("3.2-4", "9.0.3", true),
            ("3.2-1", "3.2-4", false),
            ("9.2.3", "", false),
            ("", "9.2.3", false),
        ] {
            let refusal = version_refusal(own, master);
            assert_eq!(master_version_in(&refusal), is_other.then_some(master));
        }
        assert_eq!(master_version_in("all addresses are in use"), None);
    }
}
