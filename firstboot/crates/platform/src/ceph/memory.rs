//! The memory that Ceph's daemons take.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::capabilities;
use anyhow::{Context, Result};
use cias_host::system::{Sysroot, System};

const OSD_OPTION: &str = "osd_memory_target";
const MDS_OPTION: &str = "mds_cache_memory_limit";

/// The daemons that fill a cache, each with the option that limits it.
const CACHE_OPTIONS: [(&str, &str); 2] = [("osd", OSD_OPTION), ("mds", MDS_OPTION)];

/// Ceph's default for both options.
const DEFAULT_CACHE_BYTES: u64 = 4 << 30;

/// For a monitor, a manager, and any daemon of Proxmox VE 3.2, whose Ceph has no such options.
const PLAIN_DAEMON_BYTES: u64 = 1 << 30;

const SOCKET_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets the target of all OSDs.
pub fn set_osd_memory(system: &System, gib: u64) -> Result<()> {
    set_limit(system, "osd", OSD_OPTION, gib)
}

pub fn set_metadata_cache(system: &System, gib: u64) -> Result<()> {
    set_limit(system, "mds", MDS_OPTION, gib)
}

fn set_limit(system: &System, kind: &str, option: &str, gib: u64) -> Result<()> {
    let bytes = (gib << 30).to_string();
    super::run(system, &["config", "set", kind, option, &bytes])
}

/// How many bytes to leave to this node's daemons, including those that do not run now. This
/// blocks while one is frozen.
pub fn daemon_memory(root: &Sysroot) -> u64 {
    let mut bytes: u64 = 0;
    for kind in ["mon", "mgr", "osd", "mds"] {
        let cache = CACHE_OPTIONS.iter().find(|(of, _)| *of == kind);
        let directory = format!("/var/lib/ceph/{kind}");
        for entry in root.list_dir(&directory) {
            // A destroyed OSD may leave its empty mount point.
            let is_daemon = !root.list_dir(&format!("{directory}/{entry}")).is_empty();
            let Some(id) = entry.strip_prefix("ceph-").filter(|_| is_daemon) else {
                continue;
            };
            bytes = bytes.saturating_add(match cache {
                Some((_, option)) if capabilities::of(root).manages_ceph => {
                    ask_daemon(root, &format!("{kind}.{id}"), option).unwrap_or(DEFAULT_CACHE_BYTES)
                }
                _ => PLAIN_DAEMON_BYTES,
            });
        }
    }
    bytes
}

/// An option may be set in `ceph.conf` or in the monitors' database, and for a host or a device class.
/// The daemon's admin socket tells the value in force, and needs neither a quorum nor a process.
fn ask_daemon(root: &Sysroot, daemon: &str, option: &str) -> Result<u64> {
    let mut socket = UnixStream::connect(root.path(&format!("/run/ceph/ceph-{daemon}.asok")))?;
    socket.set_read_timeout(Some(SOCKET_TIMEOUT))?;
    let request = serde_json::json!({"prefix": "config get", "var": option, "format": "json"});
    socket.write_all(format!("{request}\0").as_bytes())?;

    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let answer = socket.take(u32::from_be_bytes(length).into());
    let values: BTreeMap<String, String> = serde_json::from_reader(answer)?;
    Ok(values.get(option).context("no such option")?.parse()?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixListener;

    use cias_host::testing::Tree;

    use super::*;
    use crate::testing::mark_as_pve9;

    #[test]
    fn each_daemon_counts_with_its_own_limit_or_else_the_default() {
        let tree = Tree::from_text(
            "/run/ceph/\n/var/lib/ceph/mon/ceph-a/keyring = x\n/var/lib/ceph/mgr/ceph-a/keyring = x\n\
             /var/lib/ceph/osd/ceph-0/whoami = 0\n/var/lib/ceph/osd/ceph-1/whoami = 1\n\
             /var/lib/ceph/osd/ceph-2/\n",
        );
        let root = tree.root();
        assert_eq!(daemon_memory(&root), 4 << 30);
        mark_as_pve9(&root);
        assert_eq!(daemon_memory(&root), 10 << 30);

        let listener = UnixListener::bind(root.path("/run/ceph/ceph-osd.1.asok")).unwrap();
        let osd = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let mut request = Vec::new();
            BufReader::new(&socket).read_until(0, &mut request).unwrap();
            let answer = b"\0\0\0\x22{\"osd_memory_target\":\"2147483648\"}";
            socket.write_all(answer).unwrap();
        });
        assert_eq!(daemon_memory(&root), 8 << 30);
        osd.join().unwrap();
    }
}
