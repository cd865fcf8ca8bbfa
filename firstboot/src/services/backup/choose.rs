//! Chooses among archives by their names. Pure functions.

use std::time::SystemTime;

use crate::services::guests::own::Kind;
use crate::services::storage::schedule::GATEWAY;

/// How many digits each part of the time has, and what follows it: `2014_03_10-02_00_01`.
const TIME: [(usize, &str); 6] = [(4, "_"), (2, "_"), (2, "-"), (2, "_"), (2, "_"), (2, "")];

/// The gateway's newest archive. Only uncompressed ones count, as the schedule makes them.
pub fn newest(names: &[String]) -> Option<&str> {
    finished(names, Kind::Machine, GATEWAY)
        .into_iter()
        .find(|name| name.rsplit('.').next() == Some("vma"))
}

/// A guest's finished archives, the newest first. A `.dat` or `.tmp` with the same time means that the backup is still
/// running or was cut off (docs/facts.md 19).
pub fn finished(names: &[String], kind: Kind, id: u32) -> Vec<&str> {
    let (prefix, endings) = match kind {
        Kind::Machine => (
            format!("vzdump-qemu-{id}-"),
            &["vma", "vma.gz", "vma.lzo"][..],
        ),
        Kind::Container => (
            format!("vzdump-openvz-{id}-"),
            &["tar", "tar.gz", "tar.lzo", "tgz"][..],
        ),
    };
    let is_open = |time: &str| {
        ["dat", "tmp"]
            .iter()
            .any(|end| names.contains(&format!("{prefix}{time}.{end}")))
    };
    let is_finished = |name: &&str| {
        let parts = name
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once('.'));
        parts.is_some_and(|(time, ending)| {
            is_time(time) && endings.contains(&ending) && !is_open(time)
        })
    };

    // All times have the same width, so that they sort as text.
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

fn is_time(text: &str) -> bool {
    let rest = TIME.iter().try_fold(text, |rest, (digits, end)| {
        let (number, more) = rest.split_at_checked(*digits)?;
        more.strip_prefix(end)
            .filter(|_| number.bytes().all(|byte| byte.is_ascii_digit()))
    });
    rest == Some("")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(names: &str) -> Option<String> {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        newest(&names).map(str::to_owned)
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
            assert_eq!(of(&names).as_deref(), wanted, "{names}");
        }
    }
}
