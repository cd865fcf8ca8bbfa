//! Interprets the names of vzdump archives. Does no I/O.

use std::time::SystemTime;

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::guests::GuestKind;

/// Stands between the time and the extension of an archive that vzdump must not prune, where
/// Proxmox VE has no protected backups. It still lists and restores such an archive.
pub const KEPT_INFIX: &str = "kept.";

/// The gateway VM's newest finished archive. Only uncompressed ones count, because the schedule
/// makes no others.
pub(crate) fn newest_gateway_archive(names: &[String]) -> Option<&str> {
    finished_archives(names, GuestKind::Vm, GATEWAY_VM_ID)
        .into_iter()
        .find(|name| name.rsplit('.').next() == Some("vma"))
}

/// A guest's finished archives, newest first. A `.dat` or `.tmp` file with the same timestamp means
/// that the backup is still running or was interrupted (docs/dev/facts.md 19).
pub fn finished_archives(names: &[String], kind: GuestKind, id: u32) -> Vec<&str> {
    let (prefix, extensions) = match kind {
        GuestKind::Vm => (
            format!("vzdump-qemu-{id}-"),
            &["vma", "vma.gz", "vma.lzo", "vma.zst"][..],
        ),
        GuestKind::OpenVz => (
            format!("vzdump-openvz-{id}-"),
            &["tar", "tar.gz", "tar.lzo", "tgz"][..],
        ),
        GuestKind::Lxc => (
            format!("vzdump-lxc-{id}-"),
            &["tar", "tar.gz", "tar.lzo", "tar.zst", "tgz"][..],
        ),
    };

    let is_in_progress = |time: &str| {
        ["dat", "tmp"]
            .iter()
            .any(|extension| names.contains(&format!("{prefix}{time}.{extension}")))
    };
    let is_finished = |name: &&str| {
        let parts = name
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once('.'));
        parts.is_some_and(|(time, extension)| {
            let extension = extension.strip_prefix(KEPT_INFIX).unwrap_or(extension);
            is_timestamp(time) && extensions.contains(&extension) && !is_in_progress(time)
        })
    };

    // All timestamps have the same width, so they sort as text.
    let mut archives: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .filter(is_finished)
        .collect();
    archives.sort_by(|one, other| other.cmp(one));
    archives
}

/// The time in the name or path of an archive, read as if the node's time zone were UTC.
pub fn time_as_utc(archive: &str) -> Option<SystemTime> {
    let stem = archive.rsplit('/').next()?.split('.').next()?;
    let mut parts = stem.rsplit('-');
    let time = parts.next()?;
    let date = parts.next()?;
    humantime::parse_rfc3339(&format!(
        "{}T{}Z",
        date.replace('_', "-"),
        time.replace('_', ":")
    ))
    .ok()
}

fn is_timestamp(text: &str) -> bool {
    let shape = text.replace(|c: char| c.is_ascii_digit(), "0");
    shape == "0000_00_00-00_00_00"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newest_of(names: &str) -> Option<String> {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        newest_gateway_archive(&names).map(str::to_owned)
    }

    #[test]
    fn archives_of_proxmox_ve_9_are_found() {
        let names = [
            "vzdump-qemu-110-2026_01_01-02_00_00.vma.gz",
            "vzdump-qemu-110-2026_01_02-02_00_00.vma.zst",
            "vzdump-qemu-110-2026_01_03-02_00_00.vma.dat",
            "vzdump-lxc-110-2026_01_04-02_00_00.tar.zst",
            "vzdump-lxc-110-2026_01_04-02_00_00.tar.zst.notes",
        ]
        .map(str::to_owned);
        assert_eq!(
            finished_archives(&names, GuestKind::Vm, 110),
            [&names[1], &names[0]]
        );
        assert_eq!(finished_archives(&names, GuestKind::Lxc, 110), [&names[3]]);
    }

    #[test]
    fn the_newest_that_is_finished_is_taken() {
        let old = "vzdump-qemu-100-2014_03_03-02_00_01.vma";
        let new = "vzdump-qemu-100-2014_03_10-02_00_01.vma";
        let stem = "vzdump-qemu-100-2014_03_10-02_00_01";
        for (names, wanted) in [
            (format!("{new} {old}"), Some(new)),
            (format!("{old} {new} {stem}.log"), Some(new)),
            (format!("{old} {stem}.dat"), Some(old)),
            (format!("{old} {new} {stem}.dat"), Some(old)),
            (format!("{old} {new} {stem}.tmp"), Some(old)),
            (format!("{stem}.vma.gz {stem}.log"), None),
            (old.replace("-100-", "-1001-"), None),
            (old.replace("2014", "14"), None),
            (old.replace(".vma", "-x.vma"), None),
            (old.replace("2014", "2O14"), None),
            (String::new(), None),
        ] {
            assert_eq!(newest_of(&names).as_deref(), wanted, "{names}");
        }
    }
}
