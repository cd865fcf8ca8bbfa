use std::collections::BTreeSet;

use cias_host::runner::table::check_command;
use cias_host::runner::{Command, Runner};
use cias_host::testing::sources::product_sources;

use super::*;

fn tables() -> [Vec<ProgramSpec>; 3] {
    [
        NODE_PROGRAMS.clone(),
        pve9_own_programs(),
        script_programs(),
    ]
}

#[test]
fn every_program_has_a_version_and_a_source_for_its_options() {
    for row in tables().concat() {
        assert!(!row.version.is_empty() && !row.source.is_empty(), "{row:?}");
    }
}

#[test]
fn the_tables_are_sorted_and_have_no_duplicates() {
    for table in tables() {
        assert!(
            table
                .windows(2)
                .all(|pair| pair[0].program < pair[1].program)
        );
    }
}

#[test]
fn the_sources_call_exactly_what_the_table_lists() {
    let mut called = BTreeSet::new();
    for file in product_sources() {
        let text = file.text;
        let word = "Command::new(\"";
        // The types of that name in `std::process` and in clap do not go through the runner.
        let ours = text.match_indices(word).filter(|(at, _)| {
            let before = &text[..*at];
            !before.ends_with("process::") && !before.ends_with("clap::")
        });
        for (at, _) in ours {
            let program = text[at + word.len()..].split('"').next().unwrap();
            called.insert(program.rsplit('/').next().unwrap().to_owned());
        }
    }
    let listed: BTreeSet<String> = NODE_PROGRAMS
        .iter()
        .chain(PVE9_PROGRAMS.iter())
        .map(|row| row.program.to_owned())
        .collect();
    assert_eq!(called, listed);
}

#[test]
fn only_listed_programs_and_options_pass() {
    for (call, passes) in [
        (
            Command::new("/sbin/mkfs.ext3").args(["-F", "-L", "data", "/dev/sdb"]),
            true,
        ),
        (
            Command::new("udevadm").args(["settle", "--timeout=10"]),
            true,
        ),
        (
            Command::new("udevadm").args(["monitor", "--timeout=10"]),
            false,
        ),
        (Command::new("lsblk").arg("--json"), false),
        (Command::new("ip").args(["-j", "link"]), false),
        (
            Command::new("mkfs.ext3").args(["-O", "metadata_csum"]),
            false,
        ),
        (
            Command::new("mkfs.ext3").args(["-J", "size=64", "-E", "nodiscard"]),
            true,
        ),
        (
            Command::new("mkfs.ext3").args(["-E", "nodiscard,packed_meta_blocks=1"]),
            false,
        ),
        (
            Command::new("vgs").args(["--noheadings", "-o", "vg_name,pv_name"]),
            true,
        ),
        (
            Command::new("vgs").args(["--noheadings", "-o", "vg_lock_type"]),
            false,
        ),
        (
            Command::new("udevadm").args(["info", "--query=symlink"]),
            false,
        ),
    ] {
        assert_eq!(
            check_command(&NODE_PROGRAMS, &call).is_ok(),
            passes,
            "{}",
            call.line()
        );
    }
}

#[test]
fn every_runner_refuses_a_call_outside_the_table() {
    let command = Command::new("lsblk").arg("--json");
    for result in [
        runner().run(&command),
        quiet_runner().run(&command),
        Fake::default().run(&command),
    ] {
        assert!(result.unwrap_err().to_string().contains("not in the table"));
    }
}

#[test]
fn pvesm_may_be_called_with_every_option_that_a_site_can_set() {
    use cias_site::storage::{PVE3_STORAGE_TYPES, PVE9_STORAGE_TYPES, StorageType};

    for (rows, types) in [
        (&NODE_PROGRAMS, PVE3_STORAGE_TYPES),
        (&PVE9_PROGRAMS, PVE9_STORAGE_TYPES),
    ] {
        for option in types.iter().flat_map(StorageType::options) {
            let command = crate::storage::set("nas", &[(option, "-1".to_owned())]);
            cias_host::runner::table::check_command(rows, &command).unwrap();
        }
    }
}
