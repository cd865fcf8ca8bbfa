//! Whether sshd would admit the other nodes while `/etc/pve`, and with it root's usual list of keys,
//! is down. The doctor and `cias rebuild` need that login just then.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;
use cias_cluster::peers::{self, PEER_AUTHORIZED_KEYS};
use cias_host::runner::Command;
use cias_host::system::System;
use cias_platform::capabilities;
use cias_status_page::problem::{FindingKind, Problem};

use super::ProbedNode;

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let own = node.identity.address;
    let addresses = peers::addresses(&system.root)?;
    let peer = addresses.into_iter().find(|address| *address != own);
    let Some(peer) = peer.filter(|_| system.root.is_real()) else {
        return Ok(None);
    };

    // With a connection, sshd applies its `Match` blocks. OpenSSH 6.0 knows no local end.
    let mut connection = vec![format!("user=root,host={peer},addr={peer}")];
    if capabilities::of(&system.root).has_modern_openssh {
        connection.push(format!("laddr={own},lport=22"));
    }
    let command = Command::new("/usr/sbin/sshd").args(["-T", "-C", &connection.join(",")]);
    let lacking = lacking_settings(&system.runner.run(&command)?.stdout, own);
    if lacking.is_empty() {
        return Ok(None);
    }

    let message = format!(
        "its sshd would refuse the other nodes' emergency login, which the doctor needs once /etc/pve fails: \
         set {} in /etc/ssh/sshd_config or the files that it includes, and reload sshd",
        lacking.join(" and ")
    );
    let problem = Problem::of_kind(FindingKind::Credentials, "sshd", message);
    Ok(Some(problem))
}

/// The lines that the configuration needs, by the output of `sshd -T`.
fn lacking_settings(settings: &str, own: Ipv4Addr) -> Vec<&'static str> {
    let has = |keyword: &str, fits: &dyn Fn(&str) -> bool| {
        let mut lines = settings.lines().filter_map(|line| line.split_once(' '));
        lines.any(|(found, values)| found == keyword && values.split(' ').any(fits))
    };
    let is_our_file = |file: &str| {
        let file = file.replace("%h", "/root").replace("%u", "root");
        Path::new("/root").join(file) == Path::new(PEER_AUTHORIZED_KEYS)
    };
    let is_our_port = |address: &str| address == "0.0.0.0:22" || address == format!("{own}:22");
    let allows_keys = |rule: &str| matches!(rule, "yes" | "without-password" | "prohibit-password");

    let mut lacking = Vec::new();
    if !has("authorizedkeysfile", &is_our_file) {
        lacking.push("`AuthorizedKeysFile .ssh/authorized_keys .ssh/authorized_keys2`");
    }
    if !has("listenaddress", &is_our_port) {
        lacking.push("`Port 22` for the node's address");
    }
    if !has("permitrootlogin", &allows_keys) {
        lacking.push("`PermitRootLogin without-password`");
    }
    if !has("pubkeyauthentication", &allows_keys) {
        lacking.push("`PubkeyAuthentication yes`");
    }
    lacking
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOCK: &str = "port 22\nlistenaddress [::]:22\nlistenaddress 0.0.0.0:22\n\
        permitrootlogin yes\npubkeyauthentication yes\n\
        authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2\n";

    #[test]
    fn only_a_setting_that_refuses_the_login_is_named() {
        for (from, to, named) in [
            (" .ssh/authorized_keys2", "", "AuthorizedKeysFile"),
            (
                ".ssh/authorized_keys2",
                "/etc/.ssh/authorized_keys2",
                "AuthorizedKeysFile",
            ),
            (".ssh/authorized_keys2", "%h/.ssh/authorized_keys2", ""),
            (":22", ":2222", "Port"),
            ("0.0.0.0", "10.0.0.2", "Port"),
            ("0.0.0.0", "10.0.0.1", ""),
            ("login yes", "login without-password", ""),
            ("login yes", "login forced-commands-only", "PermitRootLogin"),
            ("cation yes", "cation no", "PubkeyAuthentication"),
        ] {
            let lacking = lacking_settings(&STOCK.replace(from, to), [10, 0, 0, 1].into());
            let keywords = lacking.iter().filter_map(|it| it[1..].split(' ').next());
            assert_eq!(keywords.collect::<String>(), named, "{to}");
        }
    }
}
