//! Tests with file systems that mkntfs and ntfs-3g wrote, and with damaged ones.

use std::io::Cursor;

use super::super::tests::{count_failures_when_damaged, load_fixture};
use super::*;

#[test]
fn a_real_root_directory_is_read_even_if_its_index_outgrew_the_record() {
    let (image, _) = load_fixture("ntfs_windows");
    let found = list_root_directory(&mut Cursor::new(image)).unwrap();
    for wanted in [
        "$MFT",
        "Program Files",
        "Users",
        "Windows",
        "a-file-of-somebody-with-a-long-name-40",
    ] {
        assert!(
            found.iter().any(|name| name == wanted),
            "{wanted}: {found:?}"
        );
    }
}

/// However it is damaged, reading it ends, and never in a panic.
#[test]
fn damaged_file_systems_are_read_to_an_end() {
    let (mut image, _) = load_fixture("ntfs_windows");
    let failed = count_failures_when_damaged(&mut image, 2000, |image| {
        list_root_directory(&mut Cursor::new(image)).is_err()
    });
    assert!(failed > 0, "nothing was damaged");
    assert!(list_root_directory(&mut Cursor::new(vec![0; 4096])).is_err());
}
