//! Zeros become holes where the kernel and the file system can make them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use storage_lab::{Daemon::Chunkserver, Node};

use super::peers::{BLOCK, Master, Writer, read};
use super::{file_of, quiet_nodes, restart_with_injection, start_with_chunks};

/// The chunk has two blocks of data, and then holes.
const LENGTH: usize = 8 * BLOCK;

/// The space that chunk 1 takes, without its header.
fn stored_blocks(node: &Node) -> Result<usize> {
    let sectors = fs::metadata(file_of(node, 1, 1))?.blocks();
    Ok(usize::try_from(sectors)? * 512 / BLOCK)
}

/// How many blocks are stored after zeros were written all over a chunk, and the power was cut.
/// `restart` prepares the chunkserver.
fn blocks_after_zeroing(restart: impl Fn(&Node) -> Result<Master>) -> Result<Option<usize>> {
    let Some(cluster) = quiet_nodes(1, "ext3")? else {
        return Ok(None);
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?.change(1, 1, None, LENGTH)?;
    let _master = restart(node)?;
    assert_eq!(stored_blocks(node)?, 2);

    let zeros = vec![0; LENGTH];
    Writer::send(&[node], 1, &[(0, &zeros)])?.acknowledged()?;
    cluster.cut_power(&[0])?;

    fs::write(node.data().join(".intents"), "")?;
    Master::start(node, &[])?;
    assert!(read(node, 1, 1, LENGTH)? == zeros);
    stored_blocks(node).map(Some)
}

#[test]
fn zeros_take_no_space() -> Result<()> {
    let blocks = blocks_after_zeroing(|node| {
        node.stop(Chunkserver)?;
        Master::start(node, &[])
    })?;
    assert!(blocks.is_none_or(|blocks| blocks == 0), "{blocks:?}");
    Ok(())
}

#[test]
fn zeros_fill_no_hole_on_a_kernel_that_can_neither_make_nor_find_one() -> Result<()> {
    let blocks = blocks_after_zeroing(|node| {
        let old_kernel = ["setarch", "--uname-2.6"];
        let files = node.chunk_files();
        restart_with_injection(node, &old_kernel, "lseek", "error=EINVAL", &files)
    })?;
    assert!(blocks.is_none_or(|blocks| blocks == 2), "{blocks:?}");
    Ok(())
}

#[test]
fn zeros_are_written_where_the_file_system_refuses_a_hole() -> Result<()> {
    let blocks = blocks_after_zeroing(|node| {
        let files = node.chunk_files();
        restart_with_injection(node, &[], "fallocate", "error=EOPNOTSUPP", &files)
    })?;
    assert!(blocks.is_none_or(|blocks| blocks == 2), "{blocks:?}");
    Ok(())
}
