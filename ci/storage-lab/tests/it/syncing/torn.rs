//! The power fails while changes wait for their sync. Each test then decides what reached the disk.

use std::fs;
use std::ops::Range;

use anyhow::Result;
use storage_lab::{Daemon::Chunkserver, wait_until};

use super::peers::{BLOCK, Master, WHOLE, Writer, read};
use super::{
    CHECKSUMS, DATA, NEVER_ENDS, file_of, noise, old_data, quiet_nodes, restart_with_fault,
    start_with_chunks, wait_for_syncs,
};

const CRC_ERROR: &str = "status 29";

#[derive(Clone, Copy, Debug)]
enum Change {
    Write { offset: usize, length: usize },
    Discard { offset: usize, length: usize },
    Truncate(usize),
}

const PART: Change = Change::Write {
    offset: 4000,
    length: 5000,
};
const FULL: Change = Change::Write {
    offset: 0,
    length: BLOCK,
};
const APPEND: Change = Change::Write {
    offset: 4 * BLOCK,
    length: 5000,
};

const DISCARD_PART: Change = Change::Discard {
    offset: 4000,
    length: 9000,
};
const DISCARD_FULL: Change = Change::Discard {
    offset: 0,
    length: BLOCK,
};

/// What has reached the disk.
#[derive(Clone, Copy, Debug)]
enum Stored {
    Data,
    Checksums,
    OddSectors,
    ChecksumsAndOddSectors,
    Length(usize),
    /// The data, in which this byte has then decayed.
    Decay(usize),
    /// Everything, but the file has then lost its second block.
    Shortened,
}

const TORN: [Stored; 4] = [
    Stored::Data,
    Stored::Checksums,
    Stored::OddSectors,
    Stored::ChecksumsAndOddSectors,
];

impl Stored {
    fn file(self, old: &[u8], new: &[u8]) -> Vec<u8> {
        let mut padded = old.to_vec();
        padded.resize(new.len(), 0);
        let mut file = new.to_vec();
        let mut lose = |range: Range<usize>| file[range.clone()].copy_from_slice(&padded[range]);
        if !matches!(self, Self::ChecksumsAndOddSectors | Self::Shortened) {
            lose(CHECKSUMS..DATA);
        }
        match self {
            Self::Data => {}
            Self::Checksums => file = [&new[..DATA], &old[DATA..]].concat(),
            Self::OddSectors | Self::ChecksumsAndOddSectors => {
                for start in (DATA..new.len()).step_by(1024) {
                    lose(start..start + 512);
                }
            }
            Self::Length(length) => file.truncate(DATA + length),
            Self::Decay(offset) => file[DATA + offset] ^= 1,
            Self::Shortened => file.truncate(DATA + BLOCK),
        }
        file
    }
}

#[test]
fn torn_chunks_are_repaired_and_decayed_ones_are_not() -> Result<()> {
    let mut cases = vec![
        (APPEND, Stored::Length(4 * BLOCK + 4096)),
        (Change::Truncate(1000), Stored::Data),
        (Change::Truncate(1000), Stored::OddSectors),
        (Change::Truncate(1000), Stored::Length(1000)),
        (Change::Truncate(4 * BLOCK), Stored::Data),
        (Change::Truncate(1000), Stored::Decay(999)),
        (PART, Stored::Decay(3999)),
        (PART, Stored::Decay(6000)),
        (PART, Stored::Decay(30000)),
        (PART, Stored::Decay(BLOCK)),
        (FULL, Stored::Decay(6000)),
        (APPEND, Stored::Decay(3 * BLOCK)),
        (APPEND, Stored::Shortened),
    ];
    for stored in TORN {
        cases.extend([PART, FULL, APPEND].map(|change| (change, stored)));
    }
    check_after_power_cut(cases)
}

#[test]
fn torn_discards_are_repaired_and_cover_up_no_decay() -> Result<()> {
    let mut cases = vec![
        (DISCARD_PART, Stored::Decay(6000)),
        (DISCARD_PART, Stored::Decay(30000)),
    ];
    for stored in TORN {
        cases.extend([DISCARD_PART, DISCARD_FULL].map(|change| (change, stored)));
    }
    check_after_power_cut(cases)
}

/// Interrupts each change in a chunk of its own. The intent log has room for 32 of them.
fn check_after_power_cut(cases: Vec<(Change, Stored)>) -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext3")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, cases.len())?;
    let files = node.chunk_files();
    let mut master = restart_with_fault(node, NEVER_ENDS, &files)?;

    let mut contents = Vec::new();
    let mut writers = Vec::new();
    for (chunk, (change, stored)) in (1..).zip(&cases) {
        let old = fs::read(file_of(node, chunk, 1))?;
        match *change {
            Change::Write { offset, length } => writers.push(Writer::send(
                &[node],
                chunk,
                &[(offset, &noise(1, length))],
            )?),
            Change::Discard { offset, length } => {
                let mut writer = Writer::send(&[node], chunk, &[])?;
                writer.discard(offset, length)?;
                writers.push(writer);
            }
            Change::Truncate(length) => master.request(chunk, 1, None, length)?,
        }
        wait_for_syncs(node, chunk)?;
        contents.push(stored.file(&old, &fs::read(file_of(node, chunk, 1))?));
    }
    assert!(writers[0].keep_alive_comes_first()?);
    cluster.cut_power(&[0])?;
    for (file, content) in files.iter().zip(&contents) {
        fs::write(file, content)?;
    }
    node.sync()?;

    // The repair has to survive the next power cut.
    Master::start(node, &[])?;
    cluster.cut_power(&[0])?;
    Master::start(node, &[])?;
    for ((chunk, case), mut content) in (1..).zip(cases).zip(contents) {
        content.resize(DATA + 5 * BLOCK, 0);
        let found = read(node, chunk, 1, 5 * BLOCK).map(|data| data == content[DATA..]);
        let wanted = match case.1 {
            Stored::Decay(_) | Stored::Shortened => Err(CRC_ERROR.to_owned()),
            _ => Ok(true),
        };
        assert_eq!(found.map_err(|error| error.to_string()), wanted, "{case:?}");
    }
    Ok(())
}

#[test]
fn an_interrupted_version_change_or_duplicate_leaves_only_whole_chunks() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 3)?;
    let files = [
        file_of(node, 1, 1),
        file_of(node, 2, 1),
        file_of(node, 4, 0),
    ];
    let mut master = restart_with_fault(node, NEVER_ENDS, &files)?;
    let with_old_header = fs::read(&files[1])?;

    master.request(1, 2, None, WHOLE)?;
    master.request(2, 2, None, WHOLE)?;
    master.request(3, 1, Some(4), WHOLE)?;
    wait_for_syncs(node, 3)?;
    node.sync()?;
    cluster.cut_power(&[0])?;
    // Chunk 1 has only the new header, and chunk 2 only the new name.
    fs::remove_file(&files[1])?;
    fs::write(file_of(node, 2, 2), with_old_header)?;

    Master::start(node, &[])?;
    assert!(read(node, 1, 1, 2 * BLOCK)? == old_data());
    assert!(read(node, 2, 2, 2 * BLOCK)? == old_data());
    assert_eq!(node.chunk_files().len(), 3);
    Ok(())
}

#[test]
fn what_a_killed_chunkserver_left_in_memory_is_synced_before_it_is_served() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    let _master = restart_with_fault(node, "error=EIO:signal=KILL", &node.chunk_files())?;
    let _open = Writer::send(&[node], 1, &[(0, b"new")])?;
    wait_until("the kill", || {
        node.processes().is_ok_and(|all| all.is_empty())
    })?;

    Master::start(node, &[])?;
    assert_eq!(read(node, 1, 1, 3)?, b"new");
    cluster.cut_power(&[0])?;
    Master::start(node, &[])?;
    assert_eq!(read(node, 1, 1, 3)?, b"new");
    Ok(())
}

#[test]
fn overlapping_writes_of_one_batch_are_repaired() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    let file = file_of(node, 1, 1);
    let old = fs::read(&file)?;
    let _master = restart_with_fault(node, &format!("{NEVER_ENDS}:when=2"), &node.chunk_files())?;

    // The first write waits for the disk, so that the others form the second batch.
    node.freeze_data_disk()?;
    let mut writer = Writer::send(&[node], 1, &[(0, &old[DATA..][..1])])?;
    assert!(writer.keep_alive_comes_first()?);
    writer.send_more(&[
        (500, &noise(1, 1100)),
        (600, b"inside"),
        (1590, &noise(2, 20)),
        (9000, b"apart"),
    ])?;
    assert!(writer.keep_alive_comes_first()?);
    node.thaw_data_disk()?;
    wait_for_syncs(node, 2)?;
    let torn = Stored::OddSectors.file(&old, &fs::read(&file)?);
    cluster.cut_power(&[0])?;
    fs::write(&file, &torn)?;

    Master::start(node, &[])?;
    assert!(read(node, 1, 1, 2 * BLOCK)? == torn[DATA..]);
    Ok(())
}

#[test]
fn neither_a_finished_write_nor_a_truncation_covers_up_decay() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    cluster.cut_power(&[0])?;
    // This sector held zeros before the last write, so it looks torn.
    let mut content = fs::read(file_of(node, 1, 1))?;
    content[DATA + BLOCK..][..512].fill(0);
    fs::write(file_of(node, 1, 1), content)?;

    let mut master = Master::start(node, &[])?;
    for result in [
        read(node, 1, 1, 2 * BLOCK).map(drop),
        master.change(1, 1, Some(2), BLOCK + 1000),
        master.change(1, 2, None, BLOCK + 1000),
    ] {
        assert_eq!(
            result.map_err(|error| error.to_string()),
            Err(CRC_ERROR.to_owned())
        );
    }
    Ok(())
}

#[test]
fn a_torn_write_into_a_hole_is_repaired() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?.change(1, 1, None, 4 * BLOCK)?;
    let file = file_of(node, 1, 1);
    let old = fs::read(&file)?;
    let _master = restart_with_fault(node, NEVER_ENDS, &node.chunk_files())?;

    let _open = Writer::send(&[node], 1, &[(2 * BLOCK + 600, &noise(1, 5000))])?;
    wait_for_syncs(node, 1)?;
    let torn = Stored::OddSectors.file(&old, &fs::read(&file)?);
    cluster.cut_power(&[0])?;
    fs::write(&file, &torn)?;

    Master::start(node, &[])?;
    assert!(read(node, 1, 1, 4 * BLOCK)? == torn[DATA..]);
    Ok(())
}

#[test]
fn a_disk_without_space_for_the_intent_log_serves_reads_and_takes_writes_later() -> Result<()> {
    const NO_SPACE: &str = "status 21";

    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    cluster.cut_power(&[0])?;
    fs::remove_file(node.data().join(".intents"))?;
    node.sync()?;
    let filler = node.data().join("filler");
    assert!(node.run("fallocate", &[&"--length=1T", &filler]).is_err());

    node.start(Chunkserver)?;
    wait_until("a read", || read(node, 1, 1, BLOCK).is_ok())?;
    let write = || {
        Writer::send(&[node], 1, &[(0, b"new")])?
            .acknowledged()
            .map(drop)
    };
    assert_eq!(
        write().map_err(|error| error.to_string()),
        Err(NO_SPACE.to_owned())
    );

    fs::remove_file(filler)?;
    node.sync()?;
    write()
}
