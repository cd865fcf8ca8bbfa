//! The content of a built ISO.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cias_builder::formats::iso9660::{BLOCK_BYTES, IsoImage};
use cias_builder::formats::mbr;
use cias_site::region;

use crate::bench::{ARGS, HASH, TestBench, read};
use crate::common;

#[test]
fn the_built_iso_has_our_files_and_keeps_the_stock_ones() {
    let bench = TestBench::new();
    let source = bench.bytes("in.iso");
    let before = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    let image = bench.built();
    assert_eq!(bench.bytes("in.iso"), source, "the source was written to");

    let mode = fs::metadata(bench.path().join("out.iso"))
        .unwrap()
        .permissions()
        .mode()
        & 0o777;
    assert_eq!(mode, 0o600);

    for path in [
        "/cias/cias-firstboot",
        "/cias/perl/Gtk3.pm",
        "/cias/manifest.json",
        concat!(
            "/proxmox/packages/cias-firstboot_",
            env!("CARGO_PKG_VERSION"),
            "_amd64.deb"
        ),
    ] {
        assert!(image.get(path).is_some(), "{path}");
    }

    for path in [
        "/usr/bin/xinit",
        "/etc/network/interfaces",
        "/boot/isolinux/isolinux.cfg",
    ] {
        let old = before.get(path).unwrap();
        let moved = image.get(&format!("{path}.vendor")).unwrap();
        assert_eq!(
            old.extents, moved.extents,
            "{path}: the stock blocks were copied instead of kept"
        );
        assert_eq!(read(&before, path), read(&image, &format!("{path}.vendor")));
    }

    for path in [
        "/usr/bin/proxinstall",
        "/sbin/unconfigured.sh",
        "/usr/share/large",
    ] {
        assert_eq!(
            before.get(path).unwrap().extents,
            image.get(path).unwrap().extents,
            "{path}"
        );
    }

    let payload = region::decode(&read(&image, region::REGION_PATH)).unwrap();
    assert_eq!(
        payload.site_toml,
        String::from_utf8(bench.bytes("site.toml")).unwrap()
    );
    assert_eq!(image.get(region::REGION_PATH).unwrap().mode & 0o777, 0o600);
}

#[test]
fn the_menu_starts_the_installation_and_keeps_the_stock_labels() {
    let image = TestBench::new().built();
    let menu = String::from_utf8(read(&image, "/boot/isolinux/isolinux.cfg")).unwrap();
    assert!(menu.contains("default cias\n"), "{menu}");
    assert!(menu.contains("cias.auto"), "{menu}");

    let payload = region::decode(&read(&image, region::REGION_PATH)).unwrap();
    let boot_check = read(&image, "/boot/isolinux/cias.lnx");
    assert_eq!(
        boot_check[0x202..0x206],
        *b"HdrS",
        "isolinux takes the boot check for a kernel"
    );
    assert_eq!(
        read(&image, "/cias/build.cfg"),
        format!("set build={}\n", payload.build_id).as_bytes()
    );
    assert!(
        image
            .children("/cias")
            .any(|entry| entry.name().starts_with("medium-"))
    );

    let stock_labels = common::ISOLINUX_CFG.split_once("label linux").unwrap().1;
    assert!(
        menu.contains(stock_labels),
        "the stock labels were changed: {menu}"
    );
}

#[test]
fn only_the_saved_sectors_of_the_stock_iso_are_overwritten() {
    let bench = TestBench::new();
    let source = bench.bytes("in.iso");
    let image = bench.built();
    let made = bench.bytes("out.iso");
    let manifest: serde_json::Value =
        serde_json::from_slice(&read(&image, "/cias/manifest.json")).unwrap();
    assert!(!manifest.to_string().contains("$6$"));

    let kept = read(&image, "/cias/vendor-sectors.bin");
    let head = usize::try_from(32 * BLOCK_BYTES).unwrap();
    assert_eq!(
        kept[..head],
        source[..head],
        "the sectors for a reset are not the source's"
    );

    let end = usize::try_from(
        u64::from(
            IsoImage::open(&bench.path().join("in.iso"))
                .unwrap()
                .volume()
                .blocks,
        ) * BLOCK_BYTES,
    )
    .unwrap();

    assert!(
        source[head..end] == made[head..end],
        "a byte between the head and the end of the volume was changed"
    );

    let mut reset = made[..source.len()].to_vec();
    reset[..head].copy_from_slice(&kept[..head]);
    reset[end..].copy_from_slice(&kept[head..]);
    assert!(
        reset == source,
        "the source cannot be had back from the image"
    );
}

#[test]
fn the_hybrid_boot_record_covers_the_whole_new_volume() {
    let bench = TestBench::new();
    let volume = u64::from(bench.built().volume().blocks) * BLOCK_BYTES;
    let made = bench.bytes("out.iso");
    let source = bench.bytes("in.iso");
    assert_eq!(made[510..512], [0x55, 0xaa]);

    let end = |image: &[u8]| {
        let number =
            |at: usize| u64::from(u32::from_le_bytes(image[at..at + 4].try_into().unwrap()));
        (number(446 + 8) + number(446 + 12)) * 512
    };

    // Only padding follows the volume.
    assert!(
        end(&made) >= volume,
        "the partition ends at {}, the volume at {volume}",
        end(&made)
    );
    assert!(
        end(&made) > end(&source),
        "the partition did not grow with the image"
    );
}

#[test]
fn inspect_prints_every_probe_and_its_json() {
    let bench = TestBench::new();
    let output = bench.run(&["inspect", "--json", "in.iso"]);
    assert_eq!(
        output.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["usable"], true);
    let text = String::from_utf8(bench.run(&["inspect", "in.iso"]).stdout).unwrap();
    for probe in [
        "  1 layout",
        "  2 compression",
        "  7 kernel",
        " 17 identity",
    ] {
        assert!(text.contains(probe), "{probe} in {text}");
    }
}

#[test]
fn an_iso_without_a_hybrid_boot_record_gets_one_and_saves_the_stock_sectors() {
    let bench = TestBench::new();
    let mut source = bench.bytes("in.iso");
    source[..512].fill(0);
    bench.replace_iso(&source);
    let probe = String::from_utf8(bench.run(&["inspect", "in.iso"]).stdout).unwrap();
    assert!(probe.contains("`build` adds one"), "{probe}");

    let image = bench.built();
    let made = bench.bytes("out.iso");
    assert!(mbr::is_hybrid(&image).unwrap());
    assert_eq!(
        (made[446], &made[510..512]),
        (0x80, &[0x55, 0xaa][..]),
        "no partition to start from"
    );

    let loader = image.get("/boot/isolinux/isolinux.bin").unwrap().extents[0].block;
    assert_eq!(
        image.volume().boot.as_ref().unwrap().images[0].block,
        loader
    );
    assert_eq!(read(&image, "/cias/vendor-sectors.bin")[..512], [0; 512]);

    // Building from the result gives the same bytes, and `--verify` covers the new boot record.
    let again = bench.run(
        &[
            &["build", "--iso", "out.iso"],
            &ARGS[3..],
            &["--out", "again.iso"],
        ]
        .concat(),
    );

    assert_eq!(
        again.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&again.stderr)
    );
    assert!(
        made == bench.bytes("again.iso"),
        "a second build gave other bytes"
    );

    let verify = |bytes: &[u8]| {
        fs::write(bench.path().join("out.iso"), bytes).unwrap();
        bench.run(&["inspect", "--verify", "out.iso"]).status.code()
    };

    assert_eq!(verify(&made), Some(0));
    for at in [100, 432] {
        let mut changed = made.clone();
        changed[at] ^= 1;
        assert_eq!(
            verify(&changed),
            Some(3),
            "a change of byte {at} was not seen"
        );
    }
}

#[test]
fn an_isolinux_that_cannot_boot_from_usb_is_reported() {
    let bench = TestBench::new();
    let mut source = bench.bytes("in.iso");
    let loader = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    let at = usize::try_from(
        u64::from(loader.volume().boot.as_ref().unwrap().images[0].block) * BLOCK_BYTES,
    )
    .unwrap();
    source[..512].fill(0);

    // Destroy the hybrid signature by swapping two words, which keeps the loader's checksum.
    let (signature, next) = source[at + 64..at + 72].split_at_mut(4);
    signature.swap_with_slice(next);
    bench.replace_iso(&source);
    let output = bench.build("out.iso", &[]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    assert!(
        printed.contains("the new ISO boots from CD alone"),
        "{printed}"
    );
    assert_eq!(bench.bytes("out.iso")[..512], [0; 512]);
}

#[test]
fn a_secrets_file_is_merged_into_the_site_on_the_iso() {
    let bench = TestBench::new();
    let args = [
        "init",
        "--force",
        "--secrets",
        "keys.toml",
        "--mail",
        "a@example.com",
        "--accept-eula",
    ];
    let output = bench.run(&[&args[..], &["--password-hash", HASH]].concat());

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let payload = region::decode(&read(&bench.built(), region::REGION_PATH)).unwrap();
    let site = payload.site().unwrap();
    assert_eq!(site.site.root_password_hash, HASH);
    let names_a_file = payload
        .site_toml
        .lines()
        .any(|line| line.starts_with("secrets_file"));
    assert!(!names_a_file, "{}", payload.site_toml);
}
