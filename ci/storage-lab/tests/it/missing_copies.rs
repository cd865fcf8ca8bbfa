//! When the metadata server replaces a missing copy.

use std::fs;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master};
use storage_lab::wait_until;

#[test]
fn missing_copies_do_not_wait_for_the_chunk_loop() -> Result<()> {
    const CHUNKS: usize = 10;

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan
        .daemons(1, &[])
        .setting(Master, "WRITES_DELAY_INIT = 0\nREPLICATIONS_DELAY_INIT = 0")
        .setting(Master, "CHUNKS_LOOP_MIN_TIME = 7200")
        .start()?;
    for number in 0..CHUNKS {
        fs::write(cluster.node(0).mount().join(number.to_string()), "data")?;
    }

    cluster.node(1).start(Chunkserver)?;
    wait_until("the second copies", || {
        cluster.node(1).chunk_files().len() == CHUNKS
    })
}
