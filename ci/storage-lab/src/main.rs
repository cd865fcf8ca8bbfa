//! Runs the soak, or somebody else's tests, on a bare MooseFS (docs/dev/internals.md).

use anyhow::{Context, Result, bail, ensure};
use storage_lab::{Daemon, Host, Plan, Programs, soak};

const USAGE: &str = "usage: storage-lab soak EVENTS SEED | storage-lab run PROGRAM [ARGUMENT...]";

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [action, events, seed] if action == "soak" => soak(
            Programs::under_test()?,
            events.parse().context(USAGE)?,
            seed.parse().context(USAGE)?,
        ),
        [action, program, arguments @ ..] if action == "run" => run(program, arguments),
        _ => bail!(USAGE),
    }
}

/// Runs a program on one of two nodes, with the path of the mount in `TEST_DIR`.
fn run(program: &str, arguments: &[String]) -> Result<()> {
    let cluster = Plan::new(Programs::under_test()?, 2)
        .setting(Daemon::Master, "WRITES_DELAY_INIT = 0")
        .start()?;
    let node = cluster.node(1);
    let mut command = node.command(program);
    let status = command
        .args(arguments)
        .env("TEST_DIR", node.mount())
        .status()?;
    ensure!(status.success(), "{program} ended with {status}");
    ensure!(
        !node.chunk_files().is_empty(),
        "{program} wrote nothing to the mount"
    );
    Ok(())
}
