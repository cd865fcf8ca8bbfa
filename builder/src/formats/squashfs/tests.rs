//! Reads what mksquashfs writes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use backhand::compression::CompressionAction;

use super::*;

const SQUASHFS: &str = "/a.squashfs";

/// Text, noise and zeros, so that blocks are packed, stored and left out.
fn mixed_content() -> Vec<u8> {
    let mut state = 1_u64;
    let noise = (0..10_000).map(|_| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        state.to_be_bytes()[0]
    });
    let text = b"Package: a\n".repeat(1000);
    [text, noise.collect(), vec![0; 10_000], b"end".to_vec()].concat()
}

fn run(command: &mut Command) {
    let output = command.output().expect("installed by ci/setup");
    assert!(output.status.success(), "{output:?}");
}

/// The bytes of an ISO with a squashfs that has `many` files in /many.
fn iso_with_squashfs(directory: &Path, many: usize, options: &[&str]) -> Vec<u8> {
    let tree = directory.join("tree");
    for name in ["usr/sbin", "many", "empty"] {
        fs::create_dir_all(tree.join(name)).unwrap();
    }
    fs::write(tree.join("usr/sbin/mixed"), mixed_content()).unwrap();
    fs::write(tree.join("nothing"), "").unwrap();
    for number in 0..many {
        let name = format!("many/a-rather-long-name-{number:04}");
        fs::write(tree.join(name), format!("{number:04}").repeat(600)).unwrap();
    }
    for (link, target) in [
        ("sbin", "usr/sbin"),
        ("usr/absolute", "/sbin/mixed"),
        ("usr/up", "../../sbin/./mixed"),
        ("loop", "loop"),
    ] {
        symlink(target, tree.join(link)).unwrap();
    }

    let (squashfs, iso) = (directory.join("a.squashfs"), directory.join("a.iso"));
    run(Command::new("mksquashfs")
        .args([&tree, &squashfs])
        .args(["-quiet", "-b", "4096"])
        .args(options));
    run(Command::new("xorriso")
        .args(["-as", "mkisofs", "-R", "-no-pad", "-o"])
        .args([&iso, &squashfs]));
    fs::read(iso).unwrap()
}

fn image_of(many: usize, options: &[&str]) -> IsoImage {
    let directory = tempfile::tempdir().unwrap();
    IsoImage::from_source(Box::new(iso_with_squashfs(directory.path(), many, options))).unwrap()
}

#[test]
fn files_links_and_directories_are_read_with_each_compressor() {
    // So many files need several blocks of inodes, of entries and of fragments.
    for (many, options) in [
        (600, &["-comp", "gzip"][..]),
        (3, &["-comp", "xz", "-always-use-fragments"]),
        (3, &["-comp", "zstd", "-no-fragments"]),
        (3, &["-comp", "gzip", "-noI", "-noD", "-noF"]),
    ] {
        let image = image_of(many, options);
        let squashfs = Squashfs::on_iso(&image, SQUASHFS).unwrap();
        let read = |path: &str| squashfs.read(path, 1 << 20).unwrap();
        assert_eq!(squashfs.compressor(), options[1]);

        for path in ["/usr/sbin/mixed", "/sbin/mixed", "/usr/absolute", "/usr/up"] {
            assert!(read(path) == Some(mixed_content()), "{options:?} {path}");
        }
        assert_eq!(read("/nothing"), Some(Vec::new()));
        for path in ["/missing", "/loop", "/usr", "/nothing/below"] {
            assert_eq!(read(path), None, "{path}");
        }

        let names = squashfs.list("/many");
        assert_eq!(names.len(), many);
        let last = read(&format!("/many/{}", names[many - 1])).unwrap();
        assert_eq!(last, format!("{:04}", many - 1).repeat(600).into_bytes());
        assert_eq!(squashfs.list("/sbin"), ["mixed"]);
        assert_eq!(squashfs.list("/empty"), [""; 0]);
        assert_eq!(squashfs.kind("/sbin"), Some(NodeKind::Directory));
        assert_eq!(squashfs.kind("/usr/up"), Some(NodeKind::File));

        let error = squashfs.read("/sbin/mixed", 100).unwrap_err();
        assert!(error.to_string().contains("more than the 100"), "{error}");
    }
}

#[test]
fn another_compressor_is_named() {
    let image = image_of(0, &["-comp", "lz4"]);
    let error = Squashfs::on_iso(&image, SQUASHFS).err().unwrap();
    assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
    let wanted = "the compressor lz4, which this release of CIAS cannot read";
    assert!(error.to_string().ends_with(wanted), "{error}");
}

/// Unpacks a block as `backhand` does, after `unpacked_bytes` of other blocks.
fn unpack_xz(packed: &[u8], unpacked_bytes: usize) -> Result<()> {
    let unpacker = Unpacker {
        compressor: Compressor::Xz,
        unpacked_bytes: unpacked_bytes.into(),
    };
    let xz = backhand::compression::Compressor::Xz;
    let result = unpacker.decompress(packed, &mut Vec::new(), xz);
    result.map_err(explain)
}

#[test]
fn a_filter_of_xz_is_our_limit_but_a_changed_flag_is_damage() {
    let is_our_limit = |packed: &[u8]| unpack_xz(packed, 0).unwrap_err().is::<UnsupportedFormat>();
    let mut xz = Command::new("sh");
    xz.args(["-c", "echo text | xz --check=crc32 --x86 --lzma2=dict=4k"]);
    assert!(is_our_limit(&xz.output().unwrap().stdout));

    let mut damaged = Vec::new();
    lzma_rs::xz_compress(&mut &b"text"[..], &mut damaged).unwrap();
    damaged[13] |= 1;
    assert!(!is_our_limit(&damaged));
}

#[test]
fn a_block_that_unpacks_to_too_much_is_refused() {
    let mut packed = Vec::new();
    lzma_rs::xz_compress(&mut &[0; 9000][..], &mut packed).unwrap();
    let unpack = |limit| compression::Compressor::Xz.unpack(&packed, limit);
    assert_eq!(unpack(9000).unwrap().len(), 9000);
    assert!(unpack(8999).is_err());
}

#[test]
fn a_file_system_that_unpacks_to_too_much_is_refused() {
    let mut packed = Vec::new();
    lzma_rs::xz_compress(&mut &b"text"[..], &mut packed).unwrap();
    unpack_xz(&packed, 0).unwrap();
    let error = unpack_xz(&packed, 1 << 30).unwrap_err();
    assert!(error.to_string().contains("unpacks to more"), "{error}");
}

#[test]
fn a_damaged_directory_is_not_taken_for_a_short_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut iso = iso_with_squashfs(directory.path(), 1, &["-noI"]);
    let name = iso.windows(8).position(|bytes| bytes == b"a-rather");
    // The type of an entry and the length of its name come before the name.
    iso[name.unwrap() - 4] = 0xff;

    let image = IsoImage::from_source(Box::new(iso)).unwrap();
    let error = Squashfs::on_iso(&image, SQUASHFS)
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("a directory is damaged"), "{error}");
}

#[test]
fn a_changed_byte_of_metadata_gives_an_answer_or_bad_input() {
    let directory = tempfile::tempdir().unwrap();
    let iso = iso_with_squashfs(directory.path(), 1, &["-noI"]);
    let start = iso.windows(4).position(|bytes| bytes == b"hsqs").unwrap();
    let superblock = Superblock::read(&iso[start..], u64::MAX).unwrap();
    let inode_table = u64::from_le_bytes(*iso[start + 64..].first_chunk().unwrap());

    let mut refusals = 0;
    for at in (0..96).chain(inode_table..superblock.used_bytes) {
        let mut changed = iso.clone();
        changed[start + usize::try_from(at).unwrap()] ^= 0xff;
        let image = IsoImage::from_source(Box::new(changed)).unwrap();
        let read = Squashfs::on_iso(&image, SQUASHFS)
            .and_then(|squashfs| squashfs.read("/usr/up", 1 << 20));
        if let Err(error) = read {
            assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput, "{error}");
            refusals += 1;
        }
    }
    assert!(refusals > 50, "{refusals}");
}
