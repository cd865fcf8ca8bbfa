//! A mount hangs on one node.

use anyhow::Result;

use crate::rack::Rack;

pub fn hangs(rack: &mut Rack) -> Result<()> {
    rack.show(1, "cias watch mounts", &["no mount hangs"])?;
    rack.servers[1].run("kill -STOP $(pgrep mfsmount)")?;
    rack.show(
        1,
        "cias watch mounts",
        &["/mnt/mfs hangs while pve-rack-a-0-1 reads it: the next check"],
    )?;
    rack.holds(0, "cias watch health | grep 'pve-rack-a-1-1.*/mnt/mfs'")?;
    rack.mails(&["the doctor has found something", "/mnt/mfs"])?;
    rack.show(
        1,
        "cias watch mounts --later 3 && cias watch mounts",
        &["no mount hangs"],
    )?;
    rack.mails(&["/mnt/mfs hung on pve-rack-a-1-1"])?;
    rack.whole(2)
}
