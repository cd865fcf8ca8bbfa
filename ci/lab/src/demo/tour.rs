//! `ci/demo`: the README's commands, an unattended installation, a cluster of three, and the death
//! of its Master.

use std::path::Path;
use std::{fs, process};

use anyhow::{Context, Result, ensure};

use crate::context::Lab;
use crate::harness::cluster::VIP;
use crate::net::LabNetwork;
use crate::scenarios::{readme, trial};
use crate::{cache, terminal};

const NAME: &str = "demo";

/// What an administrator looks at.
const SHOW_STATUS: &str = "cias status && df -h /mnt/mfs";

/// Fails until a new Master's health checks have caught up with the takeover. Only a Master checks
/// the votes, so that line tells its results from those of before.
const HAS_SETTLED: &str = "status=$(cias status); echo \"$status\"; \
    [[ $status = *'health: if the Master fails now'* && $status != *'no Master'* && \
    $status = *'ok on this node: writes'* && $status != *'not run yet'* ]]";

/// Runs the tour, and prints what a user would see.
pub fn run_tour(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("demo-iso");
    type_readme_commands(lab, &directory)?;

    println!(
        "\n`cias-builder try` boots that ISO in a VM, which installs itself. To save time, three \
         containers with the packages of that ISO form a cluster meanwhile.\n"
    );
    let mut installation = start_installation(lab, &directory)?;
    let last_screen = show_failover(lab, &directory)?;
    ensure!(
        installation.wait()?.success(),
        "the VM has not installed itself"
    );

    println!("\nAfter the takeover, the new Master said:\n\n{last_screen}");
    println!("\nIt answered at {VIP}, and the file on /mnt/mfs was whole.");
    cache::remove(&directory)
}

/// Forms a cluster of three from the ISO in `directory`, kills its Master, and returns the status
/// of the successor.
fn show_failover(lab: &Lab, directory: &Path) -> Result<String> {
    let net = LabNetwork::new()?;
    let rack = readme::form_cluster(lab, &net, NAME, directory)?;
    let master = readme::prepare_failover(&rack)?;
    println!("{}", rack.servers[master].run(SHOW_STATUS)?);

    println!("\nThe Master loses power.\n");
    let successor = readme::kill_master(&rack, master)?;
    rack.wait_on(successor, HAS_SETTLED)?;
    rack.servers[successor].run(SHOW_STATUS)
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
