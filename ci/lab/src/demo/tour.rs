//! `ci/demo`: the README's commands, an unattended installation, a cluster of three, and the death
//! of its Master.

use std::path::{Path, PathBuf};
use std::{fs, process};

use anyhow::{Context, Result, ensure};
use cias_platform::Platform;

use crate::backends::qemu::hardware::has_kvm;
use crate::backends::qemu::modern_board::Firmware;
use crate::context::Lab;
use crate::harness::cluster::VIP;
use crate::harness::install_run::{InstallRun, disk};
use crate::net::LabNetwork;
use crate::scenarios::{pve9_install, readme};
use crate::site::{LabSite, SYSTEM_DISK_SERIAL};
use crate::{cache, terminal};

const NAME: &str = "demo";

/// What an administrator looks at.
const SHOW_STATUS: &str = "cias status && df -h /mnt/mfs";

/// Runs the tour, and prints what a user would see.
pub fn run_tour(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("demo-iso");
    let iso = type_readme_commands(lab, &directory)?;

    println!(
        "\nA virtual server boots that ISO, and installs itself. To save time, three containers \
         with the packages of that ISO form a cluster meanwhile.\n"
    );
    let server = virtual_server(lab, &directory, &iso)?;
    std::thread::scope(|scope| {
        let installation = scope.spawn(|| match lab.platform() {
            Platform::Pve3 => server.install(),
            Platform::Pve9 => pve9_install::install(&server),
        });
        show_failover(lab, &server.net, &directory)?;
        installation
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;

    cache::remove(&directory)
}

/// Forms a cluster of three from the ISO in `directory`, and kills its Master.
fn show_failover(lab: &Lab, net: &LabNetwork, directory: &Path) -> Result<()> {
    let rack = readme::form_cluster(lab, net, NAME, directory)?;
    let master = readme::prepare_failover(&rack)?;
    println!("{}", rack.servers[master].run(SHOW_STATUS)?);

    println!("\nThe Master loses power.\n");
    let successor = readme::kill_master(&rack, master)?;
    println!("{}", rack.servers[successor].run(SHOW_STATUS)?);
    println!("\nAnother node answers at {VIP}, and the file on /mnt/mfs is whole.");
    Ok(())
}

/// Runs the README's commands at a terminal in `directory`, and returns the ISO that they make.
fn type_readme_commands(lab: &Lab, directory: &Path) -> Result<PathBuf> {
    cache::remove(directory)?;
    fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))?;
    fs::hard_link(&lab.base.iso, directory.join("proxmox-ve.iso"))
        .context("linking the stand-in ISO")?;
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
    Ok(directory.join(readme::ISO_NAME))
}

/// A server that has two blank disks, and the ISO in its drive.
fn virtual_server(lab: &Lab, directory: &Path, iso: &Path) -> Result<InstallRun> {
    let name = "demo-server";
    let disk_directory = lab.directory.join(name);
    fs::create_dir_all(&disk_directory)
        .with_context(|| format!("making {}", disk_directory.display()))?;
    let disks = vec![
        disk(&disk_directory, "LARGE", 40, false)?,
        disk(&disk_directory, SYSTEM_DISK_SERIAL, 8, true)?,
    ];

    let site = LabSite::in_directory(directory);
    let mut run = InstallRun::from_iso(lab, name, site, iso.to_owned(), disks)?;
    if lab.platform() == Platform::Pve9 {
        pve9_install::use_modern_board(&mut run, Firmware::Bios, 512)?;
    }
    run.machine.uses_kvm = has_kvm();
    if !run.machine.uses_kvm {
        eprintln!("lab: there is no KVM, so the server is emulated, which takes a few minutes");
    }
    Ok(run)
}
