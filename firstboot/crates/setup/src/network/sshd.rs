//! Keeps sshd from looking up the names of its clients.
//!
//! OpenSSH 6.0 does that by default. The name server is the gateway VM, so each login between nodes
//! would wait for seconds while that is down, and `cias doctor` would report every node as broken.

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_platform::init::{self, ServiceAction};
use cias_platform::network;
use cias_site::Site;
use cias_state::runtime;

const SSHD_CONFIG: &str = "/etc/ssh/sshd_config";

/// This file exists while the running sshd may not have read the new line. After a boot it has.
const RELOAD_PENDING_MARKER: &str = "/run/cias/sshd-reload-pending";

const USE_DNS_LINES: &str =
    "# Added by cias: logins must not wait for a name server that is down.\nUseDNS no\n";

/// Is the keyword missing, or has sshd not read it yet?
pub(super) fn is_due(system: &System, _site: &Site) -> Result<bool> {
    if !network::of(&system.root).sshd_looks_up_clients {
        return Ok(false);
    }

    let config = files::read_editable(&system.root.path(SSHD_CONFIG))?;
    Ok(
        config.is_some_and(|text| !sets_use_dns(&text))
            || system.root.exists(RELOAD_PENDING_MARKER),
    )
}

/// Adds the keyword, and has a running sshd read it. Open sessions stay.
pub(super) fn apply(system: &System, _site: &Site) -> Result<()> {
    let root = &system.root;
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::write(&root.path(RELOAD_PENDING_MARKER), "", 0o644)?;

    let text = root.read_text(SSHD_CONFIG)?;
    if !sets_use_dns(&text) {
        // At the top, because the keyword is not allowed below a `Match` line.
        files::rewrite(
            &root.path(SSHD_CONFIG),
            files::encode_lossless(&format!("{USE_DNS_LINES}{text}")),
        )?;
    }

    if root.is_process_running("/var/run/sshd.pid", "sshd") {
        let failure = init::control(system, "ssh", ServiceAction::Reload)?;
        if let Some(stderr) = failure {
            anyhow::bail!("sshd was not reloaded: {stderr}");
        }
    }
    files::remove(&root.path(RELOAD_PENDING_MARKER))
}

/// An administrator's own `UseDNS yes` counts too: host names in `authorized_keys` need it.
fn sets_use_dns(config: &str) -> bool {
    let mut keywords = config
        .lines()
        .filter_map(|line| line.trim_start().split([' ', '\t', '=']).next());
    keywords.any(|keyword| keyword.eq_ignore_ascii_case("UseDNS"))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    fn node(config: &str) -> Tree {
        let tree = Tree::from_text(
            "/etc/ssh/\n/run/cias/\n/var/run/sshd.pid = 7\n/proc/7/stat = 7 (sshd) S 1\n",
        );
        files::write(&tree.root().path(SSHD_CONFIG), config, 0o644).unwrap();
        tree
    }

    #[test]
    fn the_keyword_goes_above_any_match_block_and_sshd_reads_it_even_after_an_interruption() {
        let stock = "#UseDNS no\nPort 22\nMatch User backup\n  X11Forwarding no\n";
        let tree = node(stock);
        let site = example_site();
        apply(&Fake::default().cut_at(0).on(tree.root()), &site).unwrap_err();

        let fake = Fake::default();
        let system = fake.on(tree.root());
        assert!(is_due(&system, &site).unwrap());
        apply(&system, &site).unwrap();

        assert_eq!(
            tree.root().read_text(SSHD_CONFIG).unwrap(),
            format!("{USE_DNS_LINES}{stock}")
        );
        assert_eq!(fake.lines(), ["invoke-rc.d ssh reload"]);
        assert!(!is_due(&system, &site).unwrap());
    }

    #[test]
    fn an_administrators_own_setting_stays() {
        for config in ["UseDNS yes\n", "Port 22\n  usedns=no\n"] {
            let tree = node(config);
            assert!(
                !is_due(&Fake::default().on(tree.root()), &example_site()).unwrap(),
                "{config}"
            );
        }
    }
}
