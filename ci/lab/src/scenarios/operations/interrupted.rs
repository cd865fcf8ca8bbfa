//! Operations that are killed after each of their writes, on whichever node, and run again.

use anyhow::{Result, ensure};

use super::{assert_runs_on, day_two, start_guest};
use crate::rack::Rack;

const FAILPOINT_VARIABLE: &str = "CIAS_FAILPOINT_EACH=/run/cut";

/// Repeats a command until it succeeds. Each attempt is killed at the first write that no earlier
/// attempt was killed at.
pub(super) fn run_with_kills(rack: &Rack, index: usize, line: &str) -> Result<()> {
    rack.wait_on_each(&format!(
        "echo {FAILPOINT_VARIABLE} >/etc/environment; : >/run/cut"
    ))?;
    let count_kills = || {
        rack.servers
            .iter()
            .filter_map(|server| server.run("wc -l </run/cut").ok()?.parse::<usize>().ok())
            .sum::<usize>()
    };

    let mut kills = 0;
    while let Err(error) = run_outside_penalty(rack, index, line)? {
        let previous_kills = kills;
        kills = count_kills();
        if kills == previous_kills {
            let passed_points = rack.servers[index].run("cat /run/cut")?;
            return Err(error.context(format!("after these cuts:\n{passed_points}")));
        }
    }

    ensure!(
        kills > 0,
        "the program has no failpoints: build it with the cargo feature `failpoints`"
    );
    rack.note(&format!("`{line}` was killed {kills} times"));
    rack.wait_on_each(": >/etc/environment")
}

/// Runs one attempt, and returns its result. After a few refused logins in a row, OpenSSH 10 drops
/// all connections from that address for some seconds. An attempt that meets this is repeated.
fn run_outside_penalty(rack: &Rack, index: usize, line: &str) -> Result<Result<String>> {
    // What ssh prints depends on whether the connection is reset or closed.
    let was_dropped = |error: &anyhow::Error| {
        let message = format!("{error:#}");
        message.contains("kex_exchange_identification")
            || message.contains("does not answer: Connection closed by")
    };

    rack.retry(
        || match rack.servers[index].run(&format!("{FAILPOINT_VARIABLE} {line}")) {
            Err(error) if was_dropped(&error) => Err(error),
            result => Ok(result),
        },
    )
}

pub(crate) fn rebuild(rack: &mut Rack) -> Result<()> {
    for (id, storage) in [(101, "a_mfs"), (102, "local")] {
        start_guest(rack, 1, id, storage)?;
    }

    rack.servers[1].run(day_two::WRITE_NEW_SITE)?;
    run_with_kills(rack, 1, "cias site apply /root/new.toml --yes")?;
    rack.wait_on_each(day_two::HAS_NEW_SITE)?;

    run_with_kills(rack, 1, "cias rotate --yes --out /run/site-$$.toml")?;
    let key = rack.servers[1].run("grep '^key =' $(ls -t /run/site-*.toml | head -1)")?;
    rack.wait_on_each(&format!("grep -xF '{key}' /etc/cias/site.toml"))?;
    rack.wait_until_healthy(2)?;

    rack.servers[1]
        .run("vzdump 102 -storage a_mfs && qm stop 102 && rm /var/lib/vz/images/102/*")?;
    run_with_kills(rack, 0, "cias rebuild --yes")?;
    rack.wait_until_healthy(2)?;
    for id in [101, 102] {
        assert_runs_on(rack, id, 1)?;
    }
    Ok(())
}
