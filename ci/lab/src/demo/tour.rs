//! `ci/demo`: the README's commands, an unattended installation, a cluster of three, and a VM
//! that outlives its node, which is the Master.

use std::path::Path;
use std::time::Instant;
use std::{fs, process};

use anyhow::{Context, Result, ensure};

use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::{GuestDisks, GuestTraces, Rack};
use crate::scenarios::{readme, trial};
use crate::{cache, terminal};

const NAME: &str = "demo";

/// The VM of docs/start/first-vm.md.
const VM: u32 = 101;
const VM_NAME: &str = "web";

/// What an administrator looks at.
const SHOW_STATUS: &str = "cias status && df -h /mnt/mfs";

const STAND_INS: &str = "CIAS, MooseFS and keepalived are the real programs. Proxmox's programs are \
    stand-ins, and so is the VM: a process that writes a numbered block to its disk each second.";

const FAST_HA_MANAGER: &str = "The stand-in for ha-manager runs four times as fast as the real one, \
    which takes two to three minutes.";

/// Fails until a new Master's health checks have caught up with the takeover. Only a Master checks
/// the votes, so that line tells its results from those of before.
const HAS_SETTLED: &str = "status=$(cias status); echo \"$status\"; \
    [[ $status = *'health: if the Master fails now'* && $status != *'no Master'* && \
    $status = *'ok on this node: writes'* && $status != *'not run yet'* && \
    $status != *'is down with its node'* ]]";

/// Runs the tour, and prints what a user would see.
pub fn run_tour(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("demo-iso");
    type_readme_commands(lab, &directory)?;

    println!(
        "\n`cias-builder try` boots that ISO, which was made from a stand-in for Proxmox's, on a virtual server \
         that installs itself. To save time, three \
         containers with the packages of that ISO form a cluster meanwhile.\n"
    );
    let mut installation = start_installation(lab, &directory)?;
    let report = show_failover(lab, &directory)?;
    ensure!(
        installation.wait()?.success(),
        "the virtual server has not installed itself"
    );

    println!("\n{report}");
    cache::remove(&directory)
}

/// Forms a cluster of three from the ISO in `directory`, starts a VM on its Master, and kills that.
/// Returns the report of what has followed.
fn show_failover(lab: &Lab, directory: &Path) -> Result<String> {
    let net = LabNetwork::new()?;
    let rack = readme::form_cluster(lab, &net, NAME, directory)?;
    let master = readme::prepare_failover(&rack)?;
    let victim = rack.servers[master].run("hostname")?;

    println!("\n{victim} starts VM {VM} ({VM_NAME}), whose disk is on the shared storage a_mfs.\n");
    rack.create_named_guest(master, VM, VM_NAME, GuestDisks::Shared)?;
    rack.wait_until_guest_protected(VM)?;
    rack.wait_on(
        master,
        &format!("cias status | grep 'guest {VM} would restart if its node failed'"),
    )?;
    readme::wait_until_green(&rack)?;
    println!("{}", rack.servers[master].run(SHOW_STATUS)?);

    println!("\n{victim} loses power. It is the Master, and runs the VM.\n");
    let traces = GuestTraces::default();
    traces.open_current(&rack);
    let cut_at = Instant::now();
    let successor = readme::kill_master(&rack, master)?;
    let storage_seconds = cut_at.elapsed().as_secs();
    let host = rack.wait_for_guest_elsewhere(master, VM)?;
    let vm_seconds = traces.check_continuity(&rack, VM)?.as_secs();

    rack.wait_on(successor, HAS_SETTLED)?;
    let status = rack.servers[successor].run(SHOW_STATUS)?;
    let guests = rack.servers[host].run("qm list")?;
    let successor = rack.servers[successor].run("hostname")?;
    let host = rack.servers[host].run("hostname")?;
    Ok(format!(
        "After {victim} had lost power, {successor} said:\n\n{status}\n\n\
         `qm list` on {host} said:\n\n{guests}\n\n\
         Within {storage_seconds} s, {successor} was the Master at {}, and the shared storage worked again.\n\
         After {vm_seconds} s, VM {VM} ran on {host}. Its disk had every block that it had written, and it never ran twice.\n\n{}",
        rack.vip(),
        describe_stand_ins(&rack)
    ))
}

fn describe_stand_ins(rack: &Rack) -> String {
    if rack.has_ha_manager() {
        format!("{STAND_INS}\n{FAST_HA_MANAGER}")
    } else {
        STAND_INS.to_owned()
    }
}

/// Runs the README's commands at a terminal in `directory`, where they make an ISO.
fn type_readme_commands(lab: &Lab, directory: &Path) -> Result<()> {
    cache::remove(directory)?;
    fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))?;
    lab.base.download_to(directory)?;
    fs::write(directory.join("typed.sh"), readme::quick_start_commands()?)?;

    let programs = lab.programs.builder.parent();
    let programs = programs.context("finding the builder's directory")?;
    let mut session = process::Command::new("script");
    session
        .args([
            "--quiet",
            "--return",
            "--command",
            "bash -e typed.sh",
            "/dev/null",
        ])
        .env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH")?),
        )
        .current_dir(directory);

    let (succeeded, screen) = terminal::converse(&mut session, readme::answer_prompt)?;
    println!("{}", terminal::final_screen(&screen));
    ensure!(succeeded, "the README's commands have failed");
    Ok(())
}

/// Starts a trial of the ISO in `directory`, which ends with the lab at the latest.
fn start_installation(lab: &Lab, directory: &Path) -> Result<process::Child> {
    process::Command::new("setpriv")
        .arg("--pdeathsig=TERM")
        .arg(&lab.programs.builder)
        .args(["try", readme::ISO_NAME, "--until=installed", "--timeout=1h"])
        .args(trial::one_small_server(lab))
        .current_dir(directory)
        .spawn()
        .context("starting cias-builder")
}
