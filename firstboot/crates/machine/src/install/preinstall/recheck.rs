//! Checks that a decision still holds after the countdown. Only what a person had time to read and
//! cancel may be done.

use std::iter::zip;

use cias_host::outcome::ErrorClass;

use super::{InstallDecision, join_paths};
use crate::facts::disks::{Disk, format_gigabytes};

/// Refuses if `now`, decided again after the countdown, differs from `before`. Other disks may
/// change as long as the choice stays the same; `now` has already passed the preconditions.
pub(crate) fn ensure_unchanged(
    before: &InstallDecision,
    now: &InstallDecision,
) -> anyhow::Result<()> {
    match decision_difference(before, now) {
        Some(difference) => {
            Err(ErrorClass::Refused
                .error(format!("{difference}: nothing was written; start again")))
        }
        None => Ok(()),
    }
}

fn decision_difference(before: &InstallDecision, now: &InstallDecision) -> Option<String> {
    let shown = join_paths(&before.disks);
    let shown_now = join_paths(&now.disks);
    if shown != shown_now {
        let was = if before.disks.len() == 1 {
            "was"
        } else {
            "were"
        };
        return Some(format!(
            "{shown} {was} chosen, and now {shown_now} would be"
        ));
    }
    for (before, now) in before.disks.iter().zip(&now.disks) {
        if let Some(difference) = disk_difference(before, now) {
            return Some(format!(
                "{} is no longer as it was when it was chosen: {difference}",
                before.path.display()
            ));
        }
    }

    if before.volume_groups != now.volume_groups {
        Some(format!(
            "the volume groups on {shown} are no longer as they were when it was chosen"
        ))
    } else if before.old_installations != now.old_installations {
        Some(format!(
            "the installations on {shown} are no longer as they were when it was chosen"
        ))
    } else if before.answers != now.answers {
        Some("the answers for the installer are no longer as they were".to_owned())
    } else {
        None
    }
}

/// The first difference between two states of one disk, in words.
pub(crate) fn disk_difference(before: &Disk, now: &Disk) -> Option<String> {
    for ((what, was), (_, is)) in zip(labelled_properties(before), labelled_properties(now)) {
        if was != is {
            return Some(format!("its {what}: found {is}, before it was {was}"));
        }
    }
    (before != now).then(|| "a flag of it, or where something on it lies".into())
}

/// The properties of a disk that a message can name, each with its label.
fn labelled_properties(disk: &Disk) -> Vec<(&'static str, String)> {
    let or_unknown = |value: &Option<String>| value.clone().unwrap_or_else(|| "unknown".into());
    let list = |list: Vec<String>| {
        if list.is_empty() {
            "nothing".to_owned()
        } else {
            list.join(", ")
        }
    };

    let partitions = disk
        .partitions
        .iter()
        .map(|part| format!("{} of {}", part.name, format_gigabytes(part.size)));
    let content = disk.signatures().map(|found| match &found.uuid {
        Some(uuid) => format!("{found} ({uuid})"),
        None => found.to_string(),
    });
    let users = disk.mounts.iter().chain(&disk.holders).cloned();

    vec![
        ("device number", disk.device_number.clone()),
        ("size in bytes", disk.size.to_string()),
        ("serial number", or_unknown(&disk.serial)),
        ("model", or_unknown(&disk.model)),
        ("partitions", list(partitions.collect())),
        ("content", list(content.collect())),
        ("users", list(users.collect())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::disks::DiskSignatures;
    use crate::facts::disks::testing::{disk, partition, signature};
    use crate::facts::signatures::SignatureKind;

    #[test]
    fn every_fact_of_a_disk_counts() {
        let base = disk("sda", 10);
        assert_eq!(disk_difference(&base, &base.clone()), None);
        let with = |kind| DiskSignatures::Read(vec![signature(kind)]);
        for (now, wanted) in [
            (
                Disk {
                    device_number: "8:16".into(),
                    ..base.clone()
                },
                "its device number: found 8:16, before it was 8:0",
            ),
            (
                Disk {
                    size: 512,
                    ..base.clone()
                },
                "its size in bytes: found 512, before it was 10737418240",
            ),
            (
                Disk {
                    serial: Some("A".into()),
                    ..base.clone()
                },
                "its serial number: found A, before it was unknown",
            ),
            (
                Disk {
                    contents: with(SignatureKind::Xfs),
                    ..base.clone()
                },
                "its content: found xfs, before it was nothing",
            ),
            (
                Disk {
                    partitions: vec![partition("sda1", Vec::new())],
                    ..base.clone()
                },
                "its partitions: found sda1 of 1.0 GB, before it was nothing",
            ),
            (
                Disk {
                    holders: vec!["md0".into()],
                    ..base.clone()
                },
                "its users: found md0, before it was nothing",
            ),
            (
                Disk {
                    swap: true,
                    ..base.clone()
                },
                "a flag of it, or where something on it lies",
            ),
            (
                Disk {
                    read_only: true,
                    ..base.clone()
                },
                "a flag of it, or where something on it lies",
            ),
        ] {
            assert_eq!(disk_difference(&base, &now).as_deref(), Some(wanted));
        }
    }
}
