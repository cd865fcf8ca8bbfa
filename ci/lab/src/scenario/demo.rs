//! What `ci/demo` shows: the README's commands, an unattended installation, a cluster of three, and
//! the death of its Master.

use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::{Command, HostRunner, Runner};
use toml_edit::DocumentMut;

use super::Lab;
use super::fleet::{Fleet, Template};
use super::install_run::{InstallRun, disk};
use super::readme::{self, Built, READ_AND_WRITE, WRITE_FILE};
use super::services_snapshots::{self, MEMORY, VIP};
use super::snapshots::{self, NODES};
use crate::machine::has_kvm;
use crate::phases::Phases;
use crate::site::{self, SYSTEM};
use crate::terminal::final_screen;

const NAME: &str = "demo";

/// What an administrator looks at.
const STATUS: &str = "cias status && df -h /mnt/mfs";

/// Runs the demo, and prints what a user would see.
pub fn demo(lab: &Lab) -> Result<()> {
    let built = readme::follow_readme(lab, &lab.directory.join(NAME))?;
    println!("{}", final_screen(&built.screen));

    open_iso_to_lab(lab, &built)?;
    let template = install(lab, built)?;
    let fleet = Fleet::new(lab, NAME, &template, NODES.len())?;
    let mut guests = fleet.start(0..NODES.len())?;
    services_snapshots::up(&fleet, &mut guests, &NODES, &mut Phases::begin())?;

    let [master, others @ ..] = NODES;
    snapshots::holds(
        &fleet,
        &mut guests,
        master,
        "cias status | grep -q '3 of 3 voter'",
        "vote of all nodes",
    )?;
    snapshots::holds(
        &fleet,
        &mut guests,
        master,
        WRITE_FILE,
        "file with two copies",
    )?;
    for address in others {
        snapshots::holds(
            &fleet,
            &mut guests,
            address,
            "cias check-master",
            "node that could take over",
        )?;
    }
    println!(
        "{}\n\nThe Master loses power.\n",
        fleet.node(master).ask(STATUS)?
    );
    drop(guests.remove(fleet.at(master)?));

    for address in others {
        snapshots::holds(
            &fleet,
            &mut guests,
            address,
            READ_AND_WRITE,
            "node that reads and writes again",
        )?;
    }
    println!("{}", fleet.node(others[0]).ask(STATUS)?);
    println!("\nAnother node answers at {VIP}, and the file on /mnt/mfs is whole.");
    Ok(())
}

/// Puts the site with the lab's changes on the ISO. That must precede the installation, which is
/// what gives root its ssh keys.
fn open_iso_to_lab(lab: &Lab, built: &Built) -> Result<()> {
    let file = &built.site.file;
    let mut site: DocumentMut = std::fs::read_to_string(file)?.parse()?;
    site::open_to_lab(&mut site, &built.site.key)?;
    files::write(file, site.to_string(), 0o600)?;

    let shown = |path: &Path| path.display().to_string();
    let customize = Command::new(shown(&lab.programs.builder));
    HostRunner::unrestricted().run(&customize.args([
        "customize",
        &shown(&built.iso),
        "--site",
        &shown(file),
    ]))?;
    Ok(())
}

/// Installs one server that has two blank disks. To save time, all three nodes boot copies of its
/// system disk.
fn install(lab: &Lab, built: Built) -> Result<Template> {
    let directory = lab.directory.join(NAME);
    let disks = vec![
        disk(&directory, "LARGE", 40, false)?,
        disk(&directory, SYSTEM, 8, true)?,
    ];
    let mut run = InstallRun::of_iso(lab, NAME, built.site, built.iso, disks)?;
    run.machine.uses_kvm = has_kvm();
    eprintln!(
        "lab: the servers run {}",
        if run.machine.uses_kvm {
            "with KVM"
        } else {
            "under emulation: there is no KVM"
        }
    );
    run.install()?;

    let system_disk = run.disk(SYSTEM)?;
    let template =
        Template::of_disk(lab, system_disk.to_owned(), run.site.key.clone()).with_memory(MEMORY);
    Ok(if run.machine.uses_kvm {
        template.with_kvm()
    } else {
        template.in_slow_motion()
    })
}
