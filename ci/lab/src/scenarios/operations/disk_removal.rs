//! A node gives up its data disk, which has the only copy of a chunk, and takes it back.

use anyhow::Result;

use crate::node_shell::set_copies_command;
use crate::rack::{Guide, Rack};

const FILE: &str = "/mnt/mfs/a/single";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    rack.wait_on(
        1,
        &format!(
            "rm -f {FILE} && : >{FILE} && {} && seq 9999 | dd of={FILE} conv=fsync && \
             ls /data/disk1/??/chunk_$(mfsfileinfo {FILE} | grep -oE '[0-9A-F]{{16}}_')*",
            set_copies_command(1, FILE)
        ),
    )?;

    rack.wait_on(
        1,
        "cias disk remove /dev/xvdb --dry-run --json | grep copied",
    )?;
    let server = &rack.servers[1];
    server.run_expecting(
        "echo no | cias disk remove /dev/xvdb",
        5,
        &["instead of yes"],
    )?;
    server.run("grep ^/data/disk1 /etc/mfs/mfshdd.cfg")?;

    let mut guide = Guide::open("replace-a-disk")?;
    guide.step("disk remove")?.run(rack, 1, &["is unmounted"])?;
    rack.wait_on(1, "cias run && cias disk list | grep 'it was removed'")?;
    server.run("! grep /data/disk1 /proc/mounts /etc/fstab /etc/mfs/mfshdd.cfg")?;
    rack.servers[0].run(&format!("seq 9999 | cmp - {FILE}"))?;
    rack.servers[0].run_expecting("cias disk remove /data/disk1 --yes", 5, &["no other node"])?;

    let add = guide.step("disk add")?.replacing("/dev/sdb", "/dev/xvdb");
    add.wait(rack, 1)?;
    rack.wait_on(1, "mfsfileinfo /mnt/mfs/a/kept | grep 'copy 2'")?;
    guide.step("doctor")?.wait(rack, 1)?;
    guide.finish()
}
