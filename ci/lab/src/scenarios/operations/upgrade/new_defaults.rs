//! How the new defaults come to count in a cluster whose site file relies on the former ones.

use anyhow::{Result, ensure};
use toml_edit::DocumentMut;

use super::check_guests_write;
use crate::rack::{NODE_NAMES, Rack};
use crate::scenarios::operations::interrupted::run_with_kills;

const FINISH: &str = "cias upgrade --finish";

const MAIL_SUBJECT: &str = "new defaults count";

/// A machine that is no node, in a network namespace of the second server. A bridge takes the lowest
/// MAC address of its ports.
const ADD_OUTSIDER: &str = "ip netns add outsider \
    && ip link add outsider address fe:00:00:00:00:01 up master vmbr0 type veth peer name lan netns outsider \
    && ip -n outsider address add 10.254.1.77/8 dev lan \
    && ip -n outsider link set lan up && ip -n outsider link set lo up && mkdir -p /root/probe";

const MOUNT_AS_OUTSIDER: &str = "nsenter --net=/run/netns/outsider mfsmount /root/probe -H cias-pve-master -o mfscfgfile=/dev/null </dev/null >/dev/null";

/// Makes `site` like a file that was written by hand for the last release.
pub(super) fn leave_keys_out(site: &mut DocumentMut) {
    for (section, key) in [
        ("disks", "first_setup_only"),
        ("guests", "restore_minutes"),
        ("moosefs", "closed"),
        ("power", "ups_only"),
    ] {
        if let Some(table) = site[section].as_table_like_mut() {
            table.remove(key);
        }
    }
}

/// All nodes have today's program.
pub(super) fn take_all(rack: &Rack) -> Result<()> {
    rack.wait_on_each("grep -x 'ups_only = true' /etc/cias/site.toml && cias run")?;
    let lines = [MAIL_SUBJECT, "power.ups_only = true (was false)", FINISH];
    rack.wait_for_mail(&lines)?;
    let server = &rack.servers[1];
    server.run_expecting("cias doctor --patient", 1, &["the storage is open", FINISH])?;

    server.run(ADD_OUTSIDER)?;
    rack.wait_on(1, MOUNT_AS_OUTSIDER)?;
    let refusal = ["cut off the mount of 10.254.1.77", "moosefs.closed = false"];
    server.run_expecting(&format!("{FINISH} --yes"), 5, &refusal)?;
    server.run("ls /root/probe/a && umount /root/probe")?;

    let plan = format!("{}: changes moosefs.closed", NODE_NAMES[2]);
    rack.wait_on(1, &format!("{FINISH} --dry-run | grep '{plan}$'"))?;
    run_with_kills(rack, 1, &format!("{FINISH} --yes"))?;
    rack.wait_on_each("grep -x 'closed = true' /etc/cias/site.toml")?;
    let connect = "ip netns exec outsider timeout 5 bash -c ': </dev/tcp/cias-pve-master/9421'";
    server.run_expecting(connect, 1, &["refused"])?;
    server.run("ip link delete outsider && ip netns delete outsider")?;

    rack.run_and_show(1, FINISH, &["count already"])?;
    let count = rack.count_mails(&[MAIL_SUBJECT]);
    ensure!(count == 1, "{count} mails list the new defaults");
    check_guests_write(rack)
}
