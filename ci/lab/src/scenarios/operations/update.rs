//! `cias update` with the real apt and a local repository, under guests that write.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::assert_runs_on;
use crate::rack::{GuestDisks, GuestTraces, Guide, NODE_NAMES, Rack};
use crate::wait;

/// Each guest with its server.
const GUESTS: [(u32, usize); 3] = [(101, 0), (102, 1), (103, 2)];

/// MooseFS may take minutes after each reboot to make its copies.
const UPDATE_TIMEOUT: Duration = Duration::from_mins(25);

const PREPARE_NODE: &str = "/root/repository 1 && dpkg -i /srv/apt/lab-update.deb \
    && echo edited >/etc/lab-update.conf && /root/repository 2";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (id, index) in GUESTS {
        let server = &rack.servers[index];
        server.write_file(
            "/root/repository",
            0o755,
            include_str!("update-repository.sh"),
        )?;
        server.run(PREPARE_NODE)?;
        rack.create_guest(index, id, GuestDisks::Shared)?;
    }
    for (id, _) in GUESTS {
        rack.wait_until_guest_protected(id)?;
    }
    rack.wait_until_healthy(3)?;
    let traces = GuestTraces::default();
    let boots = rack.boot_counts();

    let plan = ["installs lab-update 2", "guest 103 goes to"];
    rack.run_and_show(0, "cias update --dry-run", &plan)?;
    rack.wait_on_each(&has_version(1))?;
    stop_at_broken_package(rack, &traces)?;
    resume_on_failed_node(rack, &traces)?;

    let found = rack.boot_counts();
    let wanted = [boots[0] + 1, boots[1] + 1, boots[2]];
    ensure!(found == wanted, "found {found:?} boots, wanted {wanted:?}");
    rack.wait_on_each(&format!(
        "{} && grep -x edited /etc/lab-update.conf",
        has_version(2)
    ))?;
    rack.servers[2].run("[ $(cias update | grep -c 'is up to date') = 3 ]")?;
    rack.wait_until_healthy(3)?;
    for (id, index) in GUESTS {
        assert_runs_on(rack, id, index)?;
        rack.wait_for_guest_writes(index, id)?;
        let pause = traces.check_continuity(rack, id)?;
        rack.note(&format!("guest {id} has waited for at most {pause:.1?}"));
        ensure!(
            pause < wait::scaled(Duration::from_mins(1)),
            "guest {id} has not written for {pause:.0?}"
        );
    }
    Ok(())
}

fn has_version(version: u32) -> String {
    format!("dpkg -l lab-update | grep -E '^ii +lab-update +{version} '")
}

/// The first node fails, and the others are left alone.
fn stop_at_broken_package(rack: &Rack, traces: &GuestTraces) -> Result<()> {
    let stopped = format!("the update has stopped at {}", NODE_NAMES[1]);
    rack.servers[1].run("touch /root/update-fails")?;
    type_update(rack, traces, 0, 1, &stopped)?;

    rack.servers[1]
        .run("grep 'this package is broken' /var/log/cias/apt.log && rm /root/update-fails")?;
    for index in [0, 2] {
        rack.servers[index].run(&has_version(1))?;
    }
    rack.servers[2].run_expecting("cias doctor --patient", 1, &[&stopped])?;
    rack.servers[2].run_expecting("cias status", 0, &[&stopped, "in maintenance"])?;
    Ok(())
}

/// That node reboots first, so its agent has to update the others: one without a reboot, and the
/// Master with one.
fn resume_on_failed_node(rack: &Rack, traces: &GuestTraces) -> Result<()> {
    let logged = |text: &str| format!("grep '{text}' /var/log/cias/operations.log");
    let wait_for_log = |text: &str| {
        observe_until(rack, traces, || {
            if let Ok(failure) = rack.servers[1].run(&logged("the update has stopped")) {
                anyhow::bail!(failure);
            }
            Ok(rack.servers[1].run(&logged(text)).ok())
        })
    };
    rack.servers[2].run("touch /root/update-needs-no-reboot")?;
    type_update(rack, traces, 1, 0, "finishes the update by itself")?;

    rack.note(&wait_for_log("is updated, and has rebooted")?);
    rack.servers[0].run_expecting("cias update --yes", 6, &["an update is running on"])?;
    rack.note(&wait_for_log("the update is finished")?);
    Ok(())
}

/// Follows the guide's steps on a server. They must end with `code`, and print `part`.
fn type_update(
    rack: &Rack,
    traces: &GuestTraces,
    index: usize,
    code: i32,
    part: &str,
) -> Result<()> {
    let log = rack.directory().join(format!("{index}/update"));
    let steps = Guide::open("update")?.step("cias update")?;
    let mut command = rack.servers[index]
        .spawn(&steps.command(), File::create(&log)?)?
        .context("the server is off")?;
    let status = observe_until(rack, traces, || Ok(command.try_wait()?))?;

    let printed = fs::read_to_string(log)?;
    rack.note(&printed);
    ensure!(
        status.code() == Some(code) && printed.contains(part),
        "`cias update`: found {status}, wanted exit code {code} and {part:?}"
    );
    Ok(())
}

/// Lets servers reboot and keeps their guests' traces, until `poll` returns a value.
fn observe_until<T>(
    rack: &Rack,
    traces: &GuestTraces,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let found = wait::until_with_pause(UPDATE_TIMEOUT, Duration::from_secs(1), || {
        for server in &rack.servers {
            server.is_on()?;
        }
        traces.open_current(rack);
        poll()
    })?;
    found.context("the update does not end: operations.log shows what it waits for")
}
