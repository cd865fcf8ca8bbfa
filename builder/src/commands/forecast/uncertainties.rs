//! What can't be known before a server boots from the install media. Pure.

use cias_machine::data_disks::{DiskVerdict, PlannedDisk};
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::{Signature, SignatureKind};
use cias_machine::install::survey::Survey;
use cias_machine::install::survey::forecast::ChosenDisks;
use cias_platform::installer::Installer;
use cias_site::DiskFilter;

/// A sentence for each reason why the installation may differ from the forecast.
pub(crate) fn list(
    installer: &Installer,
    survey: &Survey,
    filter: &DiskFilter,
    system: Option<&ChosenDisks>,
    data: &[PlannedDisk],
    reinstall: bool,
) -> Vec<String> {
    let mut sentences = Vec::new();
    let hardware = &survey.report.facts.hardware;
    let kernel = hardware.kernel.as_deref().unwrap_or("unknown");
    if let Some(installer_kernel) = installer.kernel_version
        && !kernel.starts_with(installer_kernel)
    {
        sentences.push(format!(
            "the facts come from the kernel {kernel}, and the installer has {installer_kernel}: it may \
             name disks and ports otherwise, and have no driver for newer hardware"
        ));
    }
    if survey.installer.by_uefi && !installer.boots_by_uefi {
        sentences.push(
            "the machine was started by UEFI, and the ISO starts by BIOS only: its firmware has \
             to allow that (legacy, CSM)"
                .into(),
        );
    }

    for path in filter.paths() {
        sentences.push(format!(
            "install.disk.path wants {path}, and such a name may mean another disk at each boot: \
             install.disk.serial does not"
        ));
    }

    for disk in &survey.report.disks {
        sentences.extend(in_use_note(disk));
        if let Some(why) = &disk.udev_error {
            sentences.push(format!(
                "udev said nothing about {} ({why}), so its serial number may be missing here: \
                 gather the facts where udev runs",
                disk.path.display()
            ));
        }
    }

    let has_array = survey
        .report
        .disks
        .iter()
        .flat_map(Disk::signatures)
        .any(|signature| signature.kind == SignatureKind::MdRaid);
    if has_array && survey.installer.physical_volumes.is_none() {
        sentences.push(
            "LVM could not be asked where the facts come from, so volume groups on arrays are \
             not known"
                .into(),
        );
    }

    if !reinstall && let Some(system) = system {
        for (name, content) in &survey.installer.inspections {
            let is_chosen = system.disks.iter().any(|disk| disk.name == *name);
            if !is_chosen && !content.installations.is_empty() {
                sentences.push(format!(
                    "/dev/{name} carries {}: an ISO of that very build refuses to install again",
                    content.describe().unwrap_or_default()
                ));
            }
        }
    }

    for item in data {
        if item.verdict == DiskVerdict::Format && item.disk.signatures().any(Signature::is_member) {
            sentences.push(format!(
                "{} is formatted unless its array or volume group runs by then",
                item.disk.path.display()
            ));
        }
    }
    sentences
}

/// A sentence if the forecast treats a disk as free although it is in use now.
fn in_use_note(disk: &Disk) -> Option<String> {
    let points = disk.mounts.join(", ");
    let how = match (points.is_empty(), disk.swap) {
        (false, _) => format!("is mounted at {points}"),
        (true, true) => "is used as swap space".to_owned(),
        (true, false) => return None,
    };
    Some(format!(
        "{} {how} where the facts come from, and counts as free, as it is after a boot from the \
         install media",
        disk.path.display()
    ))
}
