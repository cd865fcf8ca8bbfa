//! Controls real corosync: writes corosync.conf, starts and stops the daemon, and reads its
//! members.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::daemon::CMAN_PORT;
use crate::clusterconf::{AUTHKEY_PATH, ClusterConf, ClusterNode};
use crate::db::store;

const COROSYNC_CONF: &str = "/etc/corosync/corosync.conf";
const PID_FILE: &str = "/var/run/corosync.pid";
const DEFAULT_TOKEN_MS: u32 = 10_000;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// knet uses a link only after three pings, by default a quarter of the token apart. The real cman
/// has no such wait, but its init script sleeps for 2 s. With this interval the pings take 2 to 3 s.
const KNET_PING_INTERVAL_MS: u32 = 1000;

/// Where a member's daemons listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct PeerAddresses {
    pub cman: SocketAddr,
    pub pmxcfs: SocketAddr,
}

/// The source of the membership: corosync, or a fake in tests.
pub trait MembershipEngine: Send {
    /// Starts the engine with this configuration, or reloads it if it is already `running`.
    fn configure(&mut self, conf: &ClusterConf, running: bool) -> Result<()>;
    /// The members by node id; `None` if the engine is not running.
    fn members(&mut self) -> Option<BTreeMap<u32, PeerAddresses>>;
    fn stop(&mut self);
}

#[derive(Default)]
pub struct Corosync {
    /// By node id, from cluster.conf: corosync keeps printing an id's first address, even if
    /// another node has the id now.
    addresses: BTreeMap<u32, IpAddr>,
}

impl MembershipEngine for Corosync {
    fn configure(&mut self, conf: &ClusterConf, running: bool) -> Result<()> {
        std::fs::create_dir_all("/etc/corosync").context("making /etc/corosync")?;
        std::fs::create_dir_all("/var/log/cluster").context("making /var/log/cluster")?;
        store::write_atomically(
            Path::new(COROSYNC_CONF),
            render_corosync_conf(conf)?.as_bytes(),
            0o644,
        )?;

        let argv: &[&str] = if running {
            &["corosync-cfgtool", "-R"]
        } else {
            &["corosync"]
        };
        let mut command = Command::new(argv[0]);
        command
            .args(&argv[1..])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let status = command
            .status()
            .with_context(|| format!("running {}", argv[0]))?;
        anyhow::ensure!(status.success(), "{}: {status}", argv.join(" "));

        let address = |node: &ClusterNode| Some((node.id, node.address.as_ref()?.parse().ok()?));
        self.addresses = conf.nodes.iter().filter_map(address).collect();
        Ok(())
    }

    fn members(&mut self) -> Option<BTreeMap<u32, PeerAddresses>> {
        let output = Command::new("corosync-cmapctl")
            .arg("runtime.members.")
            .output()
            .ok()?;
        if !output.status.success() {
            return None;
        }
        Some(parse_members(
            &String::from_utf8_lossy(&output.stdout),
            &self.addresses,
        ))
    }

    fn stop(&mut self) {
        let pid = std::fs::read_to_string(PID_FILE).unwrap_or_default();
        let process = Path::new("/proc").join(pid.trim());

        // Ask corosync to halt. If it is not running, there is nothing to wait for.
        let halt = Command::new("corosync-cfgtool")
            .arg("-H")
            .stdout(Stdio::null())
            .status();

        let deadline = Instant::now() + STOP_TIMEOUT;
        // corosync answers at once but takes a moment to exit, and no other one can start until
        // then.
        while halt.is_ok() && !pid.is_empty() && process.exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// The joined members in what `corosync-cmapctl runtime.members.` prints, at their `addresses` if
/// known.
fn parse_members(text: &str, addresses: &BTreeMap<u32, IpAddr>) -> BTreeMap<u32, PeerAddresses> {
    let value = |id: u32, key: &str| {
        let start = format!("runtime.members.{id}.{key} (str) = ");
        text.lines()
            .find_map(|line| line.strip_prefix(&start))
            .map(str::trim)
    };
    let id = |line: &str| {
        line.strip_prefix("runtime.members.")?
            .split('.')
            .next()?
            .parse::<u32>()
            .ok()
    };

    let mut joined = BTreeMap::new();
    for id in text.lines().filter_map(id) {
        let Some("joined") = value(id, "status") else {
            continue;
        };
        let printed_address = || {
            value(id, "ip")
                .and_then(|text| text.split("ip(").nth(1)?.split(')').next()?.parse().ok())
        };
        if let Some(ip) = addresses.get(&id).copied().or_else(printed_address) {
            let cman = SocketAddr::new(ip, CMAN_PORT);
            let pmxcfs = SocketAddr::new(ip, crate::wire::PMXCFS_PORT);
            joined.insert(id, PeerAddresses { cman, pmxcfs });
        }
    }
    joined
}

/// corosync.conf for today's corosync. Its votequorum is only informative; cman's rules decide.
fn render_corosync_conf(conf: &ClusterConf) -> Result<String> {
    let name = &conf.name;
    let version = conf.version;
    let token = conf.token_ms.unwrap_or(DEFAULT_TOKEN_MS);
    let ping_interval = KNET_PING_INTERVAL_MS.min(token / 4);
    // This is the default, which corosync wants spelt out beside an interval.
    let ping_timeout = token / 2;
    let mut text = format!(
        "# Written by a stand-in for cman from cluster.conf.\ntotem {{\n    version: 2\n    cluster_name: {name}\n    \
         config_version: {version}\n    transport: knet\n    token: {token}\n    crypto_cipher: aes256\n    \
         crypto_hash: sha256\n    keyfile: {AUTHKEY_PATH}\n    interface {{\n        linknumber: 0\n        \
         knet_ping_interval: {ping_interval}\n        knet_ping_timeout: {ping_timeout}\n    }}\n}}\nnodelist {{\n"
    );

    for node in &conf.nodes {
        let Some(address) = &node.address else {
            anyhow::bail!(
                "cluster.conf: found no standin_address at {}, which knet needs",
                node.name
            );
        };
        let name = &node.name;
        let id = node.id;
        let votes = node.votes;
        let _ = write!(
            text,
            "    node {{\n        name: {name}\n        nodeid: {id}\n        quorum_votes: {votes}\n        \
             ring0_addr: {address}\n    }}\n"
        );
    }

    text.push_str(
        "}\nquorum {\n    provider: corosync_votequorum\n}\nlogging {\n    to_syslog: yes\n    ",
    );
    text.push_str(
        "to_logfile: yes\n    logfile: /var/log/cluster/corosync.log\n    timestamp: on\n}\n",
    );
    Ok(text)
}

/// A fake for tests: a file with the members as JSON. Without the file, corosync has exited.
pub struct FakeEngine(pub PathBuf);

impl MembershipEngine for FakeEngine {
    fn configure(&mut self, _: &ClusterConf, _: bool) -> Result<()> {
        Ok(())
    }

    fn members(&mut self) -> Option<BTreeMap<u32, PeerAddresses>> {
        serde_json::from_slice(&std::fs::read(&self.0).ok()?).ok()
    }

    fn stop(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As corosync 3.1.7 prints it.
    const CMAPCTL_OUTPUT: &str = "runtime.members.1.config_version (u64) = 2
runtime.members.1.ip (str) = r(0) ip(10.77.0.1) \nruntime.members.1.join_count (u32) = 1
runtime.members.1.status (str) = joined
runtime.members.12.ip (str) = r(0) ip(10.77.0.2) r(1) ip(10.78.0.2)
runtime.members.12.status (str) = joined
runtime.members.3.ip (str) = r(0) ip(10.77.0.3) \nruntime.members.3.status (str) = left
";

    #[test]
    fn members_are_those_that_joined() {
        let found = parse_members(CMAPCTL_OUTPUT, &BTreeMap::new());
        assert_eq!(found.keys().copied().collect::<Vec<_>>(), [1, 12]);
        assert_eq!(
            found[&12].cman.to_string(),
            format!("10.77.0.2:{CMAN_PORT}")
        );
        let none = parse_members(
            "Failed to initialize the cmap API.\nruntime.members.x",
            &BTreeMap::new(),
        );
        assert!(none.is_empty());
    }

    #[test]
    fn a_reused_node_id_gets_the_new_nodes_address() {
        let found = parse_members(
            CMAPCTL_OUTPUT,
            &BTreeMap::from([(12, [10, 77, 0, 9].into())]),
        );
        assert_eq!(found[&12].pmxcfs.ip().to_string(), "10.77.0.9");
        assert_eq!(found[&1].pmxcfs.ip().to_string(), "10.77.0.1");
    }

    #[test]
    fn corosync_conf_needs_every_address() {
        let node = |id: u32, address: Option<&str>| crate::clusterconf::ClusterNode {
            name: format!("pve{id}"),
            votes: 1,
            id,
            address: address.map(str::to_owned),
        };
        let mut conf = ClusterConf::parse(&crate::clusterconf::first_version(
            "DLLL-CIAS",
            &node(1, Some("10.0.0.1")),
        ))
        .unwrap();
        let written = render_corosync_conf(&conf).unwrap();
        assert!(
            written.contains("ring0_addr: 10.0.0.1\n") && written.contains("token: 10000\n"),
            "{written}"
        );
        assert!(
            written
                .lines()
                .all(|line| !line.contains('{') || line.ends_with('{')),
            "{written}"
        );
        conf.nodes.push(node(2, None));
        assert!(
            render_corosync_conf(&conf)
                .unwrap_err()
                .to_string()
                .contains("pve2")
        );
    }
}
