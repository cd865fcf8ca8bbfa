//! A hole in an ISO, as an incomplete download leaves it, is found wherever it is.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use cias_builder::formats::deb::{DebPackage, FileContent};
use cias_builder::formats::iso9660::{BLOCK_BYTES, IsoImage};
use md5::{Digest, Md5};

use crate::bench::{TestBench, assert_refused};
use crate::common;

/// Reproducible pseudo-random hexadecimal digits, which compress to half their length.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u32;
    let next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        b"0123456789abcdef"[usize::try_from(state >> 28).unwrap()]
    };
    std::iter::repeat_with(next).take(length).collect()
}

/// A file's line in dpkg's md5sums.
fn md5sums_line(path: &str, bytes: &[u8]) -> String {
    format!("{}  {path}\n", cias_host::hex::encode(Md5::digest(bytes)))
}

/// Appends large files to the base system at `path`.
fn enlarge(path: &Path) {
    let old = fs::read(path).unwrap();
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |name: &str, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, bytes).unwrap();
    };

    for entry in tar::Archive::new(&old[..]).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        add(&format!("./{}", entry.path().unwrap().display()), &bytes);
    }

    let large = noise(200_000);
    add("./lib/large.so", &large);
    add("./lib/zeros", &vec![0; 100_000]);
    add(
        "./var/lib/dpkg/info/large.md5sums",
        md5sums_line("lib/large.so", &large).as_bytes(),
    );
    fs::write(path, archive.into_inner().unwrap()).unwrap();
}

/// A kernel that ends with its CRC, as Proxmox's does.
fn kernel() -> Vec<u8> {
    let mut bytes = common::kernel(common::KERNEL);
    bytes.extend(noise(200_000));
    // The header gives the size after the first 5 sectors, in units of 16 bytes.
    bytes.resize((bytes.len() + 4).next_multiple_of(16) - 4, 0);
    let paragraphs = u32::try_from((bytes.len() + 4 - 5 * 512) / 16).unwrap();
    bytes[0x1f4..0x1f8].copy_from_slice(&paragraphs.to_le_bytes());
    let crc = !crc32fast::hash(&bytes);
    bytes.extend(crc.to_le_bytes());
    bytes
}

/// An ISO whose files are large enough for a hole. Some of them rightly contain zeros.
fn bench() -> TestBench {
    let bench = TestBench::new();
    let tree = bench.path().join("tree");
    let mut package = DebPackage::new(
        0,
        &[
            ("Package", "large"),
            ("Version", "1"),
            ("Architecture", "all"),
            ("Maintainer", "a"),
        ],
    );
    package.add(
        "/usr/share/noise",
        0o644,
        FileContent::Bytes(noise(400_000)),
    );
    common::put(
        &tree,
        "proxmox/packages/large_1_all.deb",
        0o644,
        &package.to_bytes().unwrap(),
    );
    enlarge(&tree.join("proxmox/pve-base.tar"));
    common::put(&tree, "boot/isolinux/linux26", 0o644, &kernel());
    common::put(&tree, "usr/share/noise", 0o644, &noise(400_000));
    common::put(&tree, "lib/noise.so", 0o644, &noise(200_000));
    common::put(
        &tree,
        "var/lib/dpkg/info/noise.md5sums",
        0o644,
        md5sums_line("lib/noise.so", &noise(200_000)).as_bytes(),
    );

    for name in 'a'..='p' {
        common::put(&tree, &format!("opt/{name}"), 0o644, &noise(3000));
    }
    for name in ["faillog", "lastlog"] {
        common::put(&tree, &format!("var/log/{name}"), 0o644, &vec![0; 40_000]);
    }
    fs::remove_file(bench.path().join("in.iso")).unwrap();
    common::master(bench.path(), &tree);
    bench
}

#[test]
fn a_hole_is_found_in_every_kind_of_file_but_legitimate_zeros_pass() {
    let bench = bench();
    bench.built();
    fs::remove_file(bench.path().join("out.iso")).unwrap();
    let whole = bench.bytes("in.iso");
    let image = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    assert!(image.get("/usr/share/noise").unwrap().zisofs.is_some());

    for (path, from, bytes) in [
        ("/proxmox/packages/large_1_all.deb", 64 << 10, 32 << 10),
        ("/boot/isolinux/linux26", 64 << 10, 32 << 10),
        ("/usr/share/noise", 64 << 10, 32 << 10),
        ("/lib/noise.so", 64 << 10, 32 << 10),
        // Inside a file of the base system, and over the header of the next one.
        ("/proxmox/pve-base.tar", 64 << 10, 32 << 10),
        ("/proxmox/pve-base.tar", 180 << 10, 64 << 10),
        // Across several small files.
        ("/opt/b", 0, 32 << 10),
    ] {
        let at = u64::from(image.get(path).unwrap().extents[0].block) * BLOCK_BYTES + from;
        fs::write(bench.path().join("in.iso"), &whole).unwrap();
        let file = File::options()
            .write(true)
            .open(bench.path().join("in.iso"))
            .unwrap();
        file.write_all_at(&vec![0; bytes], at).unwrap();
        let before = bench.names();
        let wanted = format!("{path} on the image ");

        assert_refused(&bench, &bench.build("out.iso", &[]), 3, &wanted, &before);
        let inspected = bench.run(&["inspect", "in.iso"]);
        let text = String::from_utf8(inspected.stdout).unwrap();
        assert_eq!(inspected.status.code(), Some(3), "{path} at {from}: {text}");
        assert!(
            text.contains(&wanted) && text.contains("get it again"),
            "{path} at {from}: {text}"
        );
    }
}
