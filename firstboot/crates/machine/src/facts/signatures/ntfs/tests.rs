//! Tests with file systems that mkntfs and ntfs-3g wrote, and with damaged ones.

use std::io::Cursor;

use super::super::tests::{damage, fixture};
use super::*;

#[test]
fn the_top_folder_of_a_real_file_system_is_read_also_where_its_index_left_the_record() {
    let (image, _) = fixture("ntfs_windows");
    let found = top(&mut Cursor::new(image)).unwrap();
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
    let (mut image, _) = fixture("ntfs_windows");
    let failed = damage(&mut image, 2000, |image| {
        top(&mut Cursor::new(image)).is_err()
    });
    assert!(failed > 0, "nothing was damaged");
    assert!(top(&mut Cursor::new(vec![0; 4096])).is_err());
}
