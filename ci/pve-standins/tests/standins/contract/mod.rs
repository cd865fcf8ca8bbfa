//! The contract of the stand-ins: in the recorded state, each recorded command gives the recorded
//! exit code, stdout and stderr. tests/transcripts/README.md describes the recordings.

mod cluster;
mod guests;
mod normalize;
mod replay;
mod single;
#[path = "../../transcripts/reader.rs"]
mod transcripts;

use replay::ReplayLog;

use crate::support::needs_fuse;

/// The nodes of the recordings.
const FOUNDER: (&str, &str) = ("pve-rack-a-0-1", "10.254.0.1");
const SECOND: (&str, &str) = ("pve-rack-a-1-1", "10.254.1.1");
const THIRD: (&str, &str) = ("pve-rack-a-1-2", "10.254.1.2");

const GHOST_MEMBER: &str =
    "corosync 1.4 kept a dead pmxcfs as a member of its group; the stand-ins have no such groups";

/// The records that are not replayed: file, line and reason.
const NOT_REPLAYED: [(&str, usize, &str); 6] = [
    ("init-scripts", 33, "rgmanager has no stand-in"),
    ("pmxcfs-files", 299, GHOST_MEMBER),
    ("pmxcfs-files", 316, GHOST_MEMBER),
    ("pvecm", 264, GHOST_MEMBER),
    (
        "vzdump",
        1,
        "the product wrote this schedule, and its own test compares it",
    ),
    (
        "vzdump",
        12,
        "pvesh has no stand-in, because the product does not call it",
    ),
];

#[test]
fn each_recorded_command_is_replayed_or_listed() {
    needs_fuse!();
    let ledger = ReplayLog::new();
    std::thread::scope(|scope| {
        for session in [
            single::founder,
            single::without_quorum,
            cluster::three_nodes,
        ] {
            let ledger = &ledger;
            scope.spawn(move || session(ledger));
        }
    });

    let mut problems = ledger.differences();
    for record in &ledger.records {
        let file = &record.file;
        let line = record.line;
        let listed = NOT_REPLAYED
            .iter()
            .find(|entry| (entry.0, entry.1) == (file, line));
        match (ledger.was_replayed(record), listed) {
            (false, None) => {
                problems.push(format!(
                    "{file}.txt:{line} is neither replayed nor in NOT_REPLAYED"
                ));
            }
            (true, Some((.., why))) => {
                problems.push(format!("{file}.txt:{line} is replayed, but listed: {why}"));
            }
            _ => {}
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n\n"));
    assert_eq!(
        ledger.records.len(),
        141,
        "the number of records in README.md"
    );
}
