//! The program in the guests of `lab exercise` finds the blocks that it has written, and no others.

use std::fmt::Write as _;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::shell::run_with_stdin;

/// More than the program reads at once.
const BLOCKS: u64 = 300;

fn ask(disk: &Path, requests: &str) -> String {
    let args = ["serve", disk.to_str().unwrap()];
    let output = run_with_stdin(env!("CARGO_BIN_EXE_exercise-guest"), &args, requests);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_count_ends_at_the_first_wrong_block() {
    // The tmpfs of an older kernel refuses `O_DIRECT`.
    let disk = tempfile::NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = disk.path();
    let mut requests = String::from("a line that a boot has cut\n7 force 9101\n");
    for number in 0..BLOCKS {
        let verb = if number % 2 == 0 { "flush" } else { "force" };
        writeln!(requests, "{number} {verb} 9101 {number}").unwrap();
    }

    let answers = ask(disk, &requests);
    assert_eq!(answers.lines().count() as u64, BLOCKS);
    assert!(answers.ends_with("answer 299 299 end\n"), "{answers}");
    assert_eq!(ask(disk, "1 count 9101 0\n"), "answer 1 300 end\n");
    assert_eq!(ask(disk, "1 count 9102 0\n"), "answer 1 0 end\n");

    let file = File::options().write(true).open(disk).unwrap();
    file.write_all_at(b"x", 280 * 4096 + 4095).unwrap();
    assert_eq!(ask(disk, "1 count 9101 0\n"), "answer 1 280 end\n");
}
