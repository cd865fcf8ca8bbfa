//! The only data disk of a cluster hangs, and then has errors.

use anyhow::Result;

use super::findings::apply_remedy;
use crate::rack::Rack;

/// Makes the file system stop as it does after an error.
pub(super) const FAIL_DISK: &str = "mount -o remount,abort /data/disk1; ! touch /data/disk1";

const HANGS: &str = "the data disk /data/disk1 hangs";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    let server = &rack.servers[0];
    server.run("grep ' /data/disk1 .*errors=remount-ro' /proc/mounts")?;

    // A disk that stayed frozen would keep the container from ending.
    server.run("fsfreeze --freeze /data/disk1")?;
    let reported = rack
        .wait_for_mail(&[HANGS, "returns by itself"])
        .and_then(|()| {
            rack.wait_on(
                0,
                &format!("{{ cias doctor --patient; :; }} | grep '{HANGS}'"),
            )
        });
    server.run("fsfreeze --unfreeze /data/disk1")?;
    reported?;

    // The disk has the only copies, so the agent has it checked and takes it back.
    server.run(FAIL_DISK)?;
    rack.wait_for_mail(&["/data/disk1 has failed", "mfschunkserver stop; cias run"])?;
    rack.wait_on(
        0,
        "touch /data/disk1 && grep e2fsck /var/log/cias/firstboot.log",
    )?;
    server.run("echo data | dd of=/mnt/mfs/after-check conv=fsync")?;

    // It does that only once an hour.
    server.run(FAIL_DISK)?;
    apply_remedy(rack, 0, "disk", "")
}
