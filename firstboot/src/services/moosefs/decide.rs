//! Pure decisions about `MooseFS`: what the metadata server starts from, and how many copies to
//! keep.

use std::net::Ipv4Addr;

use super::metadata;
use crate::host::outcome::Class;

/// Every sign of existing metadata that the founder could collect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// Version of [`metadata::ENDED`], if there is such a file.
    pub ended: Option<u64>,
    /// Version of [`metadata::RUNNING`], if there is such a file.
    pub running: Option<u64>,
    /// Names of all files on this node that are a sign of metadata.
    pub here: Vec<String>,
    /// This node's data disks that have chunks on them.
    pub chunks: Vec<String>,
    /// This node's data disks that cannot be read, and so may have chunks.
    pub unreadable: Vec<String>,
    /// Other nodes that have metadata, such as a metalogger's copy.
    pub elsewhere: Vec<String>,
    /// Nodes that could not be asked.
    pub silent: Vec<String>,
    /// The cluster's record of who began to create a file system.
    pub record: Option<String>,
    /// This node's marker of a creation that it has not completed. Written before `record`.
    pub begun: Option<String>,
}

/// What the metadata server starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The file that the server saved at a clean stop.
    Ended,
    /// The file that the server keeps while running, left behind by a crash.
    Running,
    /// Nothing: a new file system.
    Empty,
}

/// Decides what the founder's metadata server starts from.
///
/// Chunkservers delete every chunk that the metadata does not know, so an empty start while
/// metadata exists anywhere would lose all data. Any doubt is therefore an error.
pub fn origin(known: &Known) -> anyhow::Result<Origin> {
    // A file system that this node began to create and that has no change yet has nothing to lose.
    let is_own_creation = known.begun.is_some() && known.begun == known.record;
    let is_own_and_unchanged = is_own_creation && !metadata::is_a_base(known.running);

    // An empty file counts only if this node's own creation wrote it.
    if metadata::is_a_base(known.ended) || (is_own_creation && known.ended.is_some()) {
        return Ok(Origin::Ended);
    }
    if known.ended.is_none() && known.running.is_some() && !is_own_and_unchanged {
        return Ok(Origin::Running);
    }

    let refuse = |why: String| {
        Err(Class::Refused.error(format!(
            "no metadata to start mfsmaster from: {why}; a new file system would have the \
             chunkservers delete all that is stored: restore the freshest metadata as \
             /var/lib/mfs/metadata.mfs, then `cias run` goes on (or format the disks, if nothing \
             on them is wanted)"
        )))
    };

    if !known.elsewhere.is_empty() {
        return refuse(format!("found metadata on {}", known.elsewhere.join(", ")));
    }
    if !is_own_and_unchanged && !known.here.is_empty() {
        return refuse(format!(
            "found {} in {}",
            known.here.join(", "),
            super::DATA
        ));
    }
    // Chunks prove that there was metadata once, because none is written without it.
    if !is_own_creation && !known.chunks.is_empty() {
        return refuse(format!(
            "found chunks of an earlier file system on {}",
            known.chunks.join(", ")
        ));
    }

    // Chunks on these disks would be deleted as soon as the disks can be read again.
    if !is_own_creation && !known.unreadable.is_empty() {
        return Err(Class::Refused.error(format!(
            "no metadata to start mfsmaster from: found {} unreadable or not mounted, wanted to \
             know whether chunks are on it, which a new file system would have deleted later: \
             repair it, or take out the disk and its line in /etc/fstab, then `cias run` goes on",
            known.unreadable.join(", ")
        )));
    }

    if !is_own_creation && let Some(record) = &known.record {
        return refuse(format!(
            "the cluster's file system knows that one was made ({record}), and it is not here"
        ));
    }
    if !known.silent.is_empty() {
        return Err(Class::TryLater.error(format!(
            "{} cannot be asked whether there is metadata: power on every node, or remove those \
             that are gone for good",
            known.silent.join(", ")
        )));
    }

    Ok(Origin::Empty)
}

/// A chunkserver as the metadata server knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunkserver {
    pub address: Ipv4Addr,
    pub is_connected: bool,
}

/// How many of the `wanted` copies are possible now: one for each connected chunkserver, but at
/// least one.
pub fn possible(wanted: u8, servers: &[Chunkserver]) -> u8 {
    let connected = servers.iter().filter(|server| server.is_connected).count();
    u8::try_from(connected)
        .unwrap_or(u8::MAX)
        .clamp(1, wanted.max(1))
}

/// The goal to set, or `None` if `current` can stay. The goal is lowered only in a new, empty file
/// system: a chunkserver may be down for a while, and an administrator may have raised the goal.
pub fn goal(wanted: u8, current: u8, servers: &[Chunkserver], is_new: bool) -> Option<u8> {
    let possible = possible(wanted, servers);
    let must_change = possible > current || (is_new && possible != current);
    must_change.then_some(possible)
}

/// The trash time in seconds, rounded up to the dialect's `unit`.
pub fn trash_time(wanted: u32, unit: u32) -> u32 {
    wanted.div_ceil(unit).saturating_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    fn an_empty_one_is_made_only_where_nothing_is_known_anywhere() {
        let text_of = |text: &str| Some(text.to_owned());
        let names = |text: &str| vec![text.to_owned()];
        let none = Known::default;
        let own_creation = || Known {
            record: text_of("a"),
            begun: text_of("a"),
            ..none()
        };
        let refused = |part: &'static str| Err((Class::Refused, part));
        for (known, wanted) in [
            (none(), Ok(Origin::Empty)),
            (
                Known {
                    ended: Some(9),
                    running: Some(7),
                    here: names("x"),
                    ..none()
                },
                Ok(Origin::Ended),
            ),
            (
                Known {
                    ended: Some(0),
                    ..own_creation()
                },
                Ok(Origin::Ended),
            ),
            // Made by hand, as 1.6.27's own error message suggests.
            (
                Known {
                    ended: Some(0),
                    here: names("metadata.mfs"),
                    ..none()
                },
                refused("found metadata.mfs in"),
            ),
            (
                Known {
                    ended: Some(0),
                    running: Some(9),
                    here: names("metadata.mfs"),
                    ..none()
                },
                refused("found metadata.mfs in"),
            ),
            (
                Known {
                    running: Some(7),
                    here: names("x"),
                    record: text_of("a"),
                    ..none()
                },
                Ok(Origin::Running),
            ),
            (
                Known {
                    running: Some(0),
                    here: names("x"),
                    record: text_of("a"),
                    ..none()
                },
                Ok(Origin::Running),
            ),
            (
                Known {
                    here: names("changelog.0.mfs"),
                    ..none()
                },
                refused("found changelog.0.mfs in"),
            ),
            (
                Known {
                    chunks: names("/data/disk1"),
                    ..none()
                },
                refused("found chunks of an earlier file system on /data/disk1"),
            ),
            (
                Known {
                    chunks: names("/data/disk1"),
                    ended: Some(9),
                    ..none()
                },
                Ok(Origin::Ended),
            ),
            (
                Known {
                    chunks: names("/data/disk1"),
                    ..own_creation()
                },
                Ok(Origin::Empty),
            ),
            (
                Known {
                    unreadable: names("/data/disk1"),
                    ..none()
                },
                refused("found /data/disk1 unreadable"),
            ),
            (
                Known {
                    unreadable: names("/data/disk1"),
                    ended: Some(9),
                    ..none()
                },
                Ok(Origin::Ended),
            ),
            (
                Known {
                    unreadable: names("/data/disk1"),
                    ..own_creation()
                },
                Ok(Origin::Empty),
            ),
            (
                Known {
                    elsewhere: names("n2"),
                    ..none()
                },
                refused("metadata on n2"),
            ),
            (
                Known {
                    elsewhere: names("n2"),
                    ..own_creation()
                },
                refused("metadata on n2"),
            ),
            (
                Known {
                    record: text_of("a"),
                    ..none()
                },
                refused("one was made (a)"),
            ),
            (
                Known {
                    record: text_of("a"),
                    begun: text_of("b"),
                    ..none()
                },
                refused("one was made (a)"),
            ),
            (
                Known {
                    silent: names("n3"),
                    ..none()
                },
                Err((Class::TryLater, "n3 cannot be asked")),
            ),
            // The power failed between the marker, the record, the file and its first change.
            (
                Known {
                    begun: text_of("a"),
                    ..none()
                },
                Ok(Origin::Empty),
            ),
            (own_creation(), Ok(Origin::Empty)),
            (
                Known {
                    running: Some(0),
                    here: names("changelog.0.mfs"),
                    ..own_creation()
                },
                Ok(Origin::Empty),
            ),
            (
                Known {
                    running: Some(2),
                    here: names("changelog.0.mfs"),
                    ..own_creation()
                },
                Ok(Origin::Running),
            ),
        ] {
            let found = origin(&known).map_err(|error| (Class::of(&error), error.to_string()));
            match (&found, wanted) {
                (Ok(found), Ok(wanted)) => assert_eq!(*found, wanted, "{known:?}"),
                (Err((class, message)), Err((wanted, part))) => {
                    assert!(
                        *class == wanted && message.contains(part),
                        "{known:?}: {message}"
                    );
                }
                _ => panic!("{known:?}: {found:?}"),
            }
        }
    }

    #[test]
    fn copies_are_raised_when_there_is_room_and_lowered_only_at_first() {
        let servers = |connected: u8, away: u8| {
            let server = |is_connected| Chunkserver {
                address: Ipv4Addr::LOCALHOST,
                is_connected,
            };
            let there = (0..connected).map(|_| server(true));
            there
                .chain((0..away).map(|_| server(false)))
                .collect::<Vec<_>>()
        };
        for (wanted, now, (connected, away), is_first, set) in [
            (2, 1, (1, 0), false, None),
            (2, 1, (2, 0), false, Some(2)),
            (2, 1, (1, 1), false, None),
            (2, 2, (1, 1), false, None),
            (2, 2, (0, 2), false, None),
            (2, 3, (4, 0), false, None),
            (3, 1, (2, 0), false, Some(2)),
            (3, 2, (4, 0), false, Some(3)),
            (1, 1, (4, 0), false, None),
            // A new file system of 3.0 has 2 copies.
            (2, 2, (1, 0), true, Some(1)),
            (2, 2, (0, 0), true, Some(1)),
            (2, 2, (2, 0), true, None),
        ] {
            let found = goal(wanted, now, &servers(connected, away), is_first);
            assert_eq!(
                found, set,
                "{wanted} wanted, {now} now, {connected} there, {away} away"
            );
        }
    }

    #[test]
    fn a_trash_time_is_told_in_the_dialects_unit() {
        for (wanted, unit, told) in [
            (86400, 3600, 86400),
            (5400, 3600, 7200),
            (5400, 1, 5400),
            (0, 3600, 0),
        ] {
            assert_eq!(trash_time(wanted, unit), told, "{wanted} {unit}");
        }
    }
}
