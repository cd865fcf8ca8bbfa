//! Whether sshd would admit the other nodes while `/etc/pve`, and with it root's usual list of keys,
//! is down. The doctor and `cias rebuild` need that login just then.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;
use cias_cluster::peers::{self, PEER_AUTHORIZED_KEYS};
use cias_host::runner::Command;
use cias_host::system::System;
use cias_machine::install::preinstall::choose::glob_matches;
use cias_platform::capabilities;
use cias_site::Network;
use cias_status_page::problem::{FindingKind, Problem};

use super::ProbedNode;

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let own = node.identity.address;
    let mut others = peers::addresses(&system.root)?;
    others.retain(|address| *address != own);
    let Some(peer) = others.first().filter(|_| system.root.is_real()) else {
        return Ok(None);
    };

    // With a connection, sshd applies its `Match` blocks. OpenSSH 6.0 knows no local end.
    let mut connection = vec![format!("user=root,host={peer},addr={peer}")];
    if capabilities::of(&system.root).has_modern_openssh {
        connection.push(format!("laddr={own},lport=22"));
    }
    let command = Command::new("/usr/sbin/sshd").args(["-T", "-C", &connection.join(",")]);
    let settings = system.runner.run(&command)?.stdout;
    let list_groups = Command::new("id").args(["-Gn", "root"]);
    let groups = system.runner.run(&list_groups)?.stdout;
    let lacking = lacking_settings(&settings, &groups, own, &others);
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

/// What the configuration needs, by the output of `sshd -T` and the names of root's `groups`.
fn lacking_settings(
    settings: &str,
    groups: &str,
    own: Ipv4Addr,
    others: &[Ipv4Addr],
) -> Vec<&'static str> {
    let has = |keyword: &str, fits: &dyn Fn(&str) -> bool| {
        let mut lines = settings.lines().filter_map(|line| line.split_once(' '));
        lines.any(|(found, values)| found == keyword && values.split(' ').any(fits))
    };
    let allows =
        |keyword, fits: &dyn Fn(&str) -> bool| !has(keyword, &|_| true) || has(keyword, fits);
    let is_our_file = |file: &str| {
        let file = file.replace("%h", "/root").replace("%u", "root");
        Path::new("/root").join(file) == Path::new(PEER_AUTHORIZED_KEYS)
    };
    let is_our_port = |address: &str| address == "0.0.0.0:22" || address == format!("{own}:22");
    let is_on = |rule: &str| matches!(rule, "yes" | "without-password" | "prohibit-password");
    let is_key_alone = |methods: &str| matches!(methods, "any" | "publickey");
    let is_roots = |rule: &str| groups.split_whitespace().any(|it| glob_matches(rule, it));
    let admits = |peer: &Ipv4Addr| {
        let is_root = |pattern: &str| names_root_at(pattern, *peer);
        allows("allowusers", &is_root) && !has("denyusers", &is_root)
    };

    let mut lacking = Vec::new();
    if !has("authorizedkeysfile", &is_our_file) {
        lacking.push("`AuthorizedKeysFile .ssh/authorized_keys .ssh/authorized_keys2`");
    }
    if !has("listenaddress", &is_our_port) {
        lacking.push("`Port 22` for the node's address");
    }
    if !has("permitrootlogin", &is_on) {
        lacking.push("`PermitRootLogin without-password`");
    }
    if !has("pubkeyauthentication", &is_on) {
        lacking.push("`PubkeyAuthentication yes`");
    }
    if !allows("authenticationmethods", &is_key_alone) {
        lacking.push("`AuthenticationMethods publickey` for root at the nodes' addresses");
    }
    if !others.iter().all(admits) {
        lacking.push("`AllowUsers` and `DenyUsers` to admit root from each node's address");
    }
    if !allows("allowgroups", &is_roots) || has("denygroups", &is_roots) {
        lacking.push("`AllowGroups` and `DenyGroups` to admit root");
    }
    lacking
}

/// Whether `pattern`, which is `USER` or `USER@HOST,!HOST`, matches root's login from `peer`. By
/// default sshd looks up no names, so each host is a network or a pattern for addresses.
fn names_root_at(pattern: &str, peer: Ipv4Addr) -> bool {
    let (user, hosts) = pattern.split_once('@').unwrap_or((pattern, "*"));
    let is_peer = |host: &str| {
        let (base, prefix) = host.split_once('/').unwrap_or_default();
        match (base.parse(), prefix.parse()) {
            (Ok(base), Ok(prefix)) => Network::containing(base, prefix).contains(peer),
            _ => glob_matches(host, &peer.to_string()),
        }
    };
    let mut exceptions = hosts.split(',').filter_map(|host| host.strip_prefix('!'));
    glob_matches(user, "root") && hosts.split(',').any(is_peer) && !exceptions.any(is_peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOCK: &str = "port 22\nlistenaddress [::]:22\nlistenaddress 0.0.0.0:22\n\
        permitrootlogin yes\npubkeyauthentication yes\n\
        authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2\n";

    /// The first keyword of each lacking setting, on the node 10.0.0.1 with two others.
    fn named_keywords(settings: &str) -> String {
        let groups = "root adm\n";
        let [own, others @ ..] = [1, 2, 3].map(|last| Ipv4Addr::new(10, 0, 0, last));
        let lacking = lacking_settings(settings, groups, own, &others).into_iter();
        lacking
            .filter_map(|it| it[1..].split([' ', '`']).next())
            .collect()
    }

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
            assert_eq!(named_keywords(&STOCK.replace(from, to)), named, "{to}");
        }
    }

    #[test]
    fn root_needs_only_its_key_and_is_admitted_from_each_node() {
        for (lines, named) in [
            ("authenticationmethods any", ""),
            ("authenticationmethods password publickey", ""),
            (
                "authenticationmethods publickey,password",
                "AuthenticationMethods",
            ),
            ("allowusers anna", "AllowUsers"),
            ("allowusers anna\nallowusers r*", ""),
            ("allowusers root@10.0.0.2", "AllowUsers"),
            ("allowusers root@10.0.0.2\nallowusers root@10.0.0.3", ""),
            ("allowusers root@10.0.0.*", ""),
            ("allowusers root@10.0.0.0/24", ""),
            ("allowusers root@0.0.0.0/0", ""),
            ("allowusers root@10.0.0.0/24,!10.0.0.3", "AllowUsers"),
            ("denyusers anna", ""),
            ("denyusers root", "AllowUsers"),
            ("denyusers root@*,!10.0.0.0/24", ""),
            ("allowgroups sshusers", "AllowGroups"),
            ("allowgroups sshusers\nallowgroups adm", ""),
            ("allowgroups root", ""),
            ("denygroups sshusers", ""),
            ("denygroups a*", "AllowGroups"),
        ] {
            assert_eq!(named_keywords(&format!("{STOCK}{lines}")), named, "{lines}");
        }
    }
}
