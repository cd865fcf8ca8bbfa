//! Saved states continue where they were.

use anyhow::{Context, Result, ensure};

use crate::backends::qemu::guest;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS};
use crate::harness::saved_clusters;

/// A founder's processes and clocks resume twice from the same state, and both servers hear each
/// other again.
pub(crate) fn saved_fleet(lab: &Lab) -> Result<()> {
    let mut previous_round = None;
    for round in 0..2 {
        let fleet = saved_clusters::saved_elected_pair(lab, "saved-fleet")?;
        let start = std::time::Instant::now();
        let mut guests = fleet.start(0..2)?;
        eprintln!(
            "lab: saved-fleet: restored in {:.1} s",
            start.elapsed().as_secs_f32()
        );

        guest::wait_until_all(&mut guests, "answer of the founder", BOOT_TIMEOUT, |_| {
            Ok(fleet.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
        })?;
        let node = fleet.node(FOUNDER_ADDRESS);
        let boot = node.run(
            "cat /proc/sys/kernel/random/boot_id; pgrep -x -f '/usr/sbin/cias-firstboot agent'",
        )?;

        let uptime: f64 = node
            .run("cut -d ' ' -f 1 /proc/uptime")?
            .parse()
            .context("reading the uptime")?;
        let earlier = previous_round.replace((boot.clone(), uptime));
        if let Some((earlier_boot, earlier_uptime)) = earlier {
            ensure!(
                earlier_boot == boot,
                "the second time found {boot:?}, wanted {earlier_boot:?}"
            );
            ensure!(
                (uptime - earlier_uptime).abs() < 60.0,
                "found an uptime of {uptime} s, wanted one near {earlier_uptime} s"
            );
        }

        node.run(&format!("touch /root/round-{round}"))?;
        node.assert_output("ls /root/round-*", &format!("/root/round-{round}"))?;
        // The agent only counts servers that it heard in the last seconds.
        guest::wait_until_all(
            &mut guests,
            "hello of the other server",
            BOOT_TIMEOUT,
            |_| {
                let status: serde_json::Value =
                    serde_json::from_str(&node.run("cat /run/cias/agent.json")?)?;
                Ok((status["phase"] == "founder" && status["heard"] == 1).then_some(()))
            },
        )?;
    }
    Ok(())
}
