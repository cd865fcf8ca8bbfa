//! What `ci/demo` shows: the README's commands, an unattended installation, a cluster of three, and
//! the death of its Master.

use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::{Command, HostRunner, Runner};
use toml_edit::DocumentMut;

use super::readme::{self, READ_AND_WRITE, ReadmeResult, WRITE_FILE};
use crate::backends::qemu::hardware::has_kvm;
use crate::context::Lab;
use crate::harness::fleet::{DiskTemplate, Fleet};
use crate::harness::install_run::{InstallRun, disk};
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::harness::service_cluster::{SERVICES_MEMORY_MIB, VIP};
use crate::harness::{saved_clusters, service_cluster};
use crate::phases::PhaseTimes;
use crate::site::{self, SYSTEM_DISK_SERIAL};
use crate::terminal::final_screen;

const NAME: &str = "demo";

/// What an administrator looks at.
const SHOW_STATUS: &str = "cias status && df -h /mnt/mfs";

/// Runs the demo, and prints what a user would see.
pub fn demo(lab: &Lab) -> Result<()> {
    let built = readme::follow_readme(lab, &lab.directory.join(NAME))?;
    println!("{}", final_screen(&built.screen));

    open_iso_to_lab(lab, &built)?;
    let template = install(lab, built)?;
    let fleet = Fleet::new(lab, NAME, &template, NODE_ADDRESSES.len())?;
    let mut guests = fleet.start(0..NODE_ADDRESSES.len())?;
    service_cluster::wait_until_services_up(
        &fleet,
        &mut guests,
        &NODE_ADDRESSES,
        &mut PhaseTimes::begin(),
    )?;

    let [master, others @ ..] = NODE_ADDRESSES;
    saved_clusters::wait_for_condition(
        &fleet,
        &mut guests,
        master,
        "cias status | grep -q '3 of 3 voter'",
        "vote of all nodes",
    )?;
    saved_clusters::wait_for_condition(
        &fleet,
        &mut guests,
        master,
        WRITE_FILE,
        "file with two copies",
    )?;
    for address in others {
        saved_clusters::wait_for_condition(
            &fleet,
            &mut guests,
            address,
            "cias check-master",
            "node that could take over",
        )?;
    }
    println!(
        "{}\n\nThe Master loses power.\n",
        fleet.node(master).run(SHOW_STATUS)?
    );
    drop(guests.remove(fleet.index_of(master)?));

    for address in others {
        saved_clusters::wait_for_condition(
            &fleet,
            &mut guests,
            address,
            READ_AND_WRITE,
            "node that reads and writes again",
        )?;
    }
    println!("{}", fleet.node(others[0]).run(SHOW_STATUS)?);
    println!("\nAnother node answers at {VIP}, and the file on /mnt/mfs is whole.");
    Ok(())
}

/// Puts the site with the lab's changes on the ISO. That must precede the installation, which is
/// what gives root its ssh keys.
fn open_iso_to_lab(lab: &Lab, built: &ReadmeResult) -> Result<()> {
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
fn install(lab: &Lab, built: ReadmeResult) -> Result<DiskTemplate> {
    let directory = lab.directory.join(NAME);
    let disks = vec![
        disk(&directory, "LARGE", 40, false)?,
        disk(&directory, SYSTEM_DISK_SERIAL, 8, true)?,
    ];
    let mut run = InstallRun::from_iso(lab, NAME, built.site, built.iso, disks)?;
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

    let system_disk = run.disk_image(SYSTEM_DISK_SERIAL)?;
    let template = DiskTemplate::from_disk(lab, system_disk.to_owned(), run.site.key.clone())
        .with_memory(SERVICES_MEMORY_MIB);
    Ok(if run.machine.uses_kvm {
        template.with_kvm()
    } else {
        template.in_slow_motion()
    })
}
