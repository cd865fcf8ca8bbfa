//! What docs/how-to/free-space.md tells an administrator to do by hand. `cias repair` needs whole
//! nodes, and has the lab's scenario `repair`.

use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Drive, Node};

const MIB: usize = 1 << 20;

fn stored_mib(node: &Node) -> Result<u64> {
    let mut bytes = 0;
    for file in node.chunk_files() {
        bytes += file.metadata()?.blocks() * 512;
    }
    Ok(bytes >> 20)
}

#[test]
fn on_a_2_6_kernel_an_image_shrinks_only_by_a_copy() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    let node = cluster.node(0);
    node.start_under(Chunkserver, &["setarch", "--uname-2.6"])?;
    cluster.wait_for_chunkservers(1)?;

    for format in ["raw", "qcow2"] {
        let [image, shrunk] =
            ["image", "shrunk"].map(|name| node.mount().join(name).with_extension(format));
        let at_start = stored_mib(node)?;
        let mut drive = Drive::create(node, &image, 1 << 30)?;
        drive.write(0, &vec![7; 8 * MIB])?;
        drive.flush()?;
        drive.write(0, &vec![0; 7 * MIB])?;
        drive.flush()?;
        drop(drive);
        let with_image = stored_mib(node)?;
        assert!(with_image >= at_start + 8, "{format}");

        node.run(
            "qemu-img",
            &[
                &"convert",
                &"-U",
                &"-f",
                &format,
                &"-O",
                &format,
                &"-t",
                &"writethrough",
                &image,
                &shrunk,
            ],
        )?;
        node.run("qemu-img", &[&"compare", &"-U", &image, &shrunk])?;
        assert!(stored_mib(node)? <= with_image + 2, "{format}");
    }
    Ok(())
}
