//! What nobody can tell before a machine boots from the medium. Pure.

use cias_firstboot::facts::disks::Disk;
use cias_firstboot::facts::signatures::{Kind, Signature};
use cias_firstboot::install::survey::Survey;
use cias_firstboot::install::survey::foresee::Chosen;
use cias_firstboot::services::disks::{Item, Verdict};
use cias_firstboot::site::DiskFilter;

/// The installer's kernel, without its build (docs/facts.md, sources).
const KERNEL: &str = "2.6.32";

/// A sentence for each reason why it may turn out otherwise.
pub fn list(
    survey: &Survey,
    filter: &DiskFilter,
    system: Option<&Chosen>,
    data: &[Item],
    reinstall: bool,
) -> Vec<String> {
    let mut list = Vec::new();
    let hardware = &survey.report.facts.hardware;
    let kernel = hardware.kernel.as_deref().unwrap_or("unknown");
    if !kernel.starts_with(KERNEL) {
        list.push(format!(
            "the facts come from the kernel {kernel}, and the installer has {KERNEL}: it may name disks and ports otherwise, and \
             have no driver for newer hardware"
        ));
    }
    if survey.installer.by_uefi {
        list.push(
            "the machine was started by UEFI, and the ISO starts by BIOS only: its firmware has to allow that (legacy, CSM)".into(),
        );
    }
    if let Some(path) = &filter.path {
        list.push(format!(
            "install.disk.path wants {path}, and such a name may mean another disk at each boot: install.disk.serial does not"
        ));
    }
    for disk in &survey.report.disks {
        list.extend(used(disk));
        if let Some(why) = &disk.unasked {
            list.push(format!(
                "udev said nothing about {} ({why}), so its serial number may be missing here: gather the facts where udev runs",
                disk.path.display()
            ));
        }
    }
    let has_array = survey
        .report
        .disks
        .iter()
        .flat_map(Disk::signatures)
        .any(|it| it.kind == Kind::MdRaid);
    if has_array && survey.installer.groups.is_none() {
        list.push(
            "LVM could not be asked where the facts come from, so volume groups on arrays are not known"
                .into(),
        );
    }
    if let Some(system) = system.filter(|_| !reinstall) {
        let others = survey
            .installer
            .looks
            .iter()
            .filter(|(name, _)| **name != system.disk.name);
        list.extend(others.filter(|(_, look)| !look.installed.is_empty()).map(|(name, look)| {
            format!(
                "/dev/{name} carries {}: an ISO of that very build refuses to install again",
                look.describe().unwrap_or_default()
            )
        }));
    }
    let formatted = data.iter().filter(|item| item.verdict == Verdict::Format);
    list.extend(
        formatted
            .filter(|item| item.disk.signatures().any(Signature::is_member))
            .map(|item| {
                format!(
                    "{} is formatted unless its array or volume group runs by then",
                    item.disk.path.display()
                )
            }),
    );
    list
}

/// Says that a disk counts as free although it is in use.
fn used(disk: &Disk) -> Option<String> {
    let points = disk.mounts.join(", ");
    let how = match (points.is_empty(), disk.swap) {
        (false, _) => format!("is mounted at {points}"),
        (true, true) => "is used as swap space".to_owned(),
        (true, false) => return None,
    };
    Some(format!(
        "{} {how} where the facts come from, and counts as free, as it is after a boot from the medium",
        disk.path.display()
    ))
}
