//! `cias update` with the real apt and a local repository, under guests that write.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::interrupted::run_with_kills;
use super::{assert_runs_on, start_bound_guest, state_files};
use crate::rack::{GuestDisks, GuestTraces, Guide, NODE_NAMES, Rack};
use crate::wait;

/// Each guest with its server.
const GUESTS: [(u32, usize); 3] = [(101, 0), (102, 1), (103, 2)];

/// MooseFS may take minutes after each reboot to make its copies.
const UPDATE_TIMEOUT: Duration = Duration::from_mins(25);

/// This guest of the second server cannot move.
const BOUND_GUEST: u32 = 104;

/// The second server was installed from older media than the others.
const OLD_VERSIONS: [&str; 3] = ["11.0", "10.1", "11.0"];

const NEW_VERSION: &str = "11.1";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    rack.wait_until_healthy(3)?;
    for (id, index) in GUESTS {
        offer_update(rack, index)?;
        rack.create_guest(index, id, GuestDisks::Shared)?;
    }
    for (id, _) in GUESTS {
        rack.wait_until_guest_protected(id)?;
    }
    start_bound_guest(rack, 1, BOUND_GUEST)?;
    let traces = GuestTraces::default();
    let boots = rack.boot_counts();

    check_plans(rack)?;
    stop_at_broken_package(rack, &traces)?;
    resume_on_failed_node(rack, &traces)?;

    let found = rack.boot_counts();
    let wanted = [boots[0] + 1, boots[1] + 1, boots[2]];
    ensure!(found == wanted, "found {found:?} boots, wanted {wanted:?}");
    rack.wait_on_each(&format!(
        "{} && grep -x edited /etc/lab-update.conf",
        has_version(NEW_VERSION)
    ))?;
    rack.servers[2].run("[ $(cias update | grep -c 'is up to date') = 3 ]")?;
    assert_runs_on(rack, BOUND_GUEST, 1)?;
    rack.servers[1].run(&format!("qm stop {BOUND_GUEST}"))?;
    state_files::check(rack)?;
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

/// No node reboots, which would empty its list of kills.
pub(super) fn with_kills(rack: &mut Rack) -> Result<()> {
    for (index, server) in rack.servers.iter().enumerate() {
        offer_update(rack, index)?;
        server.run("touch /root/update-needs-no-reboot")?;
    }
    rack.wait_until_healthy(3)?;

    run_with_kills(rack, 1, "cias update --yes")?;
    rack.wait_on_each(&has_version(NEW_VERSION))?;
    rack.wait_until_healthy(3)
}

fn offer_update(rack: &Rack, index: usize) -> Result<()> {
    let server = &rack.servers[index];
    server.write_file(
        "/root/repository",
        0o755,
        include_str!("update-repository.sh"),
    )?;
    server.run(&format!(
        "/root/repository {} && dpkg -i /srv/apt/lab-update.deb \
         && echo edited >/etc/lab-update.conf && /root/repository {NEW_VERSION}",
        OLD_VERSIONS[index]
    ))?;
    Ok(())
}

fn check_plans(rack: &Rack) -> Result<()> {
    // The second server would otherwise be the first choice, because it is not the Master.
    rack.servers[2].run("echo 'machine: pc-q35-11.0' >>/etc/pve/local/qemu-server/103.conf")?;
    let avoids_old_qemu = format!("guest 103 goes to {}", NODE_NAMES[0]);
    rack.run_and_show(2, "cias maintenance on --dry-run", &[&avoids_old_qemu])?;

    rack.servers[0].run_expecting("cias update --yes", 5, &["remove usb0", "--stop-guests"])?;
    let dry_run = "cias update --stop-guests --dry-run";
    let plan = [
        "installs pve-qemu-kvm 11.1",
        "guest 103 goes to",
        "guest 104 is SHUT DOWN",
    ];
    rack.run_and_show(0, dry_run, &plan)?;
    // A coordinator would otherwise come last.
    rack.servers[1].run(&format!("{dry_run} | sed -n 1p | grep {}", NODE_NAMES[1]))?;

    for (server, version) in rack.servers.iter().zip(OLD_VERSIONS) {
        server.run(&has_version(version))?;
    }
    Ok(())
}

fn has_version(version: &str) -> String {
    format!("dpkg -l pve-qemu-kvm | grep -E '^ii +pve-qemu-kvm +{version} '")
}

/// The first node fails, and the others are left alone.
fn stop_at_broken_package(rack: &Rack, traces: &GuestTraces) -> Result<()> {
    let stopped = format!("the update has stopped at {}", NODE_NAMES[1]);
    rack.servers[1].run("touch /root/update-fails")?;
    type_update(rack, traces, 0, "cias update --stop-guests", 1, &stopped)?;
    rack.servers[1].run(&format!("qm status {BOUND_GUEST} | grep stopped"))?;

    rack.servers[1]
        .run("grep 'this package is broken' /var/log/cias/apt.log && rm /root/update-fails")?;
    for index in [0, 2] {
        rack.servers[index].run(&has_version(OLD_VERSIONS[index]))?;
        // All nodes have downloaded before the first one's turn.
        rack.servers[index].run(&format!(
            "ls /var/cache/apt/archives/pve-qemu-kvm_{NEW_VERSION}_all.deb"
        ))?;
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
    type_update(
        rack,
        traces,
        1,
        "cias update",
        0,
        "finishes the update by itself",
    )?;

    rack.note(&wait_for_log("is updated, and has rebooted")?);
    for command in ["cias update --yes", "cias rotate --yes"] {
        rack.servers[0].run_expecting(command, 6, &["an update is running on"])?;
    }
    assert_runs_on(rack, BOUND_GUEST, 1)?;
    rack.note(&wait_for_log("the update is finished")?);
    Ok(())
}

/// Follows the guide's steps on a server. They must end with `code`, and print `part`.
fn type_update(
    rack: &Rack,
    traces: &GuestTraces,
    index: usize,
    command: &str,
    code: i32,
    part: &str,
) -> Result<()> {
    let log = rack.directory().join(format!("{index}/update"));
    let steps = Guide::open("update")?
        .step("cias update")?
        .replacing("cias update", command);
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
