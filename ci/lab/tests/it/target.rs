//! Checks the target's scripts against their table of programs.

use std::collections::BTreeSet;

use cias_host::runner::Command;
use cias_host::runner::table::check_command;
use cias_platform::programs::script_programs;

use crate::shell;

/// The programs of CIAS and of Proxmox's installer, which the table does not list.
const UNLISTED_PROGRAMS: [&str; 3] = ["cias-firstboot", "xinit.vendor", "proxinstall"];

#[test]
fn scripts_of_the_target_start_just_what_the_table_lists() {
    let table = script_programs();
    let mut called = BTreeSet::from(["bash".to_owned()]);
    for script in shell::target_scripts() {
        for argv in shell::commands_in_file(&script) {
            let (program, arguments) = argv.split_first().unwrap();
            let call = Command::new(program.clone()).args(arguments.to_vec());
            if shell::DASH_BUILTINS.contains(&program.as_str())
                || UNLISTED_PROGRAMS.contains(&call.program())
            {
                continue;
            }
            check_command(&table, &call).unwrap_or_else(|error| panic!("{script}: {error}"));
            called.insert(call.program().to_owned());
        }
    }

    let listed: BTreeSet<String> = table.iter().map(|row| row.program.to_owned()).collect();
    assert_eq!(called, listed);
}
