//! The daemons stop and start, whatever else happens at that moment.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::wait_until;

#[test]
fn the_server_stops_although_its_hourly_save_falls_due() -> Result<()> {
    // The main loop ends at the third full second after the signal.
    const SIGNAL_BEFORE_SAVE: Duration = Duration::from_millis(2500);

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);

    // The save can be moved to any full minute, but the clock must get there.
    let minute = (UNIX_EPOCH.elapsed()?.as_secs() + 5).div_ceil(60);
    node.set(Master, &format!("METADATA_SAVE_OFFSET = {}", minute % 60))?;
    node.reload(Master)?;
    let until_save = Duration::from_mins(minute).saturating_sub(UNIX_EPOCH.elapsed()?);
    std::thread::sleep(until_save.saturating_sub(SIGNAL_BEFORE_SAVE));

    node.stop(Master)?;
    assert!(
        node.state(Master).join("metadata.mfs").exists(),
        "{}",
        node.log(Master)
    );
    Ok(())
}

#[test]
fn asking_whether_the_server_runs_takes_no_lock() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);
    let program = node.programs().find("mfsmaster").unwrap();
    let script = r#"strace -e trace=fcntl "$0" -c "$1" test 2>&1 || true"#;
    let ask = || {
        node.run(
            "sh",
            &[&"-c", &script, &program, &node.settings_file(Master)],
        )
    };

    let answer = ask()?;
    assert!(answer.contains("mfsmaster pid: "), "{answer}");

    node.kill(Master)?;
    let answer = ask()?;
    assert!(answer.contains("mfsmaster is not running"), "{answer}");
    assert!(answer.contains("F_GETLK"), "{answer}");
    assert!(!answer.contains("F_SETLK"), "{answer}");
    Ok(())
}

#[test]
fn a_mount_exits_cleanly_while_another_writes_to_its_file() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.daemons(1, &[Chunkserver]).start()?;
    let reader = cluster.node(1);
    // The delay lets notices arrive between the steps in which the mount frees its memory.
    let tracer = [
        "strace",
        "-D",
        "--trace=munmap",
        "--inject=munmap:delay_exit=50000",
    ];
    reader.start_under(Mount, &tracer)?;

    let written = File::create(cluster.node(0).mount().join("disk"))?;
    let append = || {
        written.write_all_at(b"x", written.metadata()?.len())?;
        written.sync_all()
    };
    append()?;
    let read = File::open(reader.mount().join("disk"))?;
    read.read_exact_at(&mut [0], 0)?;

    std::thread::scope(|scope| {
        let stopping = scope.spawn(|| reader.stop(Mount));
        while !stopping.is_finished() {
            append()?;
        }
        stopping.join().unwrap()
    })?;

    wait_until("the tracer's end", || reader.log(Mount).contains("+++ "))?;
    let log = reader.log(Mount);
    assert!(log.contains("+++ exited with"), "{log}");
    Ok(())
}
