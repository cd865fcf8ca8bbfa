//! Other programs open, list, measure and copy the images of running VMs.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use super::tally::Tally;
use super::{NODES, join};
use crate::{Cluster, Host, detach_descriptors};

/// What the tally calls the programs that have succeeded.
pub(super) const VISITS: &str = "visits of other programs";

/// `$0` is the image. The first is what Proxmox runs to list a storage's content.
const SCRIPTS: [&str; 6] = [
    r#"qemu-img info -U "$0""#,
    r#"qemu-img measure -U "$0""#,
    r#"ls -l "${0%/*}" && du "${0%/*}""#,
    r#"stat "$0""#,
    r#"tail -c 2M "$0" | cat >/dev/null"#,
    r#"qemu-img convert -U -n "$0" --target-image-opts driver=null-co"#,
];

/// `images` has each VM's node and file. A program may fail: QEMU's tools may find an image
/// inconsistent while it is written.
pub(super) fn visit_until(
    has_ended: &AtomicBool,
    cluster: &Cluster,
    tally: &Tally,
    images: &[(usize, String)],
    avoided_nodes: &[usize],
    mut random: Rng,
) -> Result<()> {
    while !has_ended.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(random.u64(..300)));
        let (own_node, image) = &images[random.usize(..images.len())];
        let number = if random.bool() {
            *own_node
        } else {
            random.usize(..NODES)
        };
        if avoided_nodes.contains(&number) {
            continue;
        }
        let node = cluster.node(number);
        let mut command = node.command("sh");
        command.args(["-c", SCRIPTS[random.usize(..SCRIPTS.len())]]);
        let output = command.arg(node.mount().join(image)).output()?;
        if output.status.success() {
            tally.count(VISITS);
        }
    }
    Ok(())
}

/// Opens `image` again and again during `work`. Programs start too slowly to meet a certain write.
pub(super) fn while_reopening(image: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let opener = scope.spawn(|| {
            detach_descriptors()?;
            // The image is gone while its node has no power.
            while !has_ended.load(Ordering::Relaxed) && File::open(image).is_ok() {
                std::thread::sleep(Duration::from_millis(25));
            }
            Ok(())
        });
        let outcome = work();
        has_ended.store(true, Ordering::Relaxed);
        outcome.and(join(opener))
    })
}
