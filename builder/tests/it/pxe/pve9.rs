//! The network boot of Proxmox VE 9, which also serves UEFI.

use std::fs;

use cias_host::needs_root;
use serde_json::Value;

use super::network::{CLIENT_MAC, SERVER_ADDRESS, TestNetwork};
use crate::bench::{TestBench, read};
use crate::common::pve9;
use crate::mirror_bench::{assert_success, text};

/// PXE's numbers for a 64-bit PC with UEFI, and for one that boots by HTTP.
const UEFI: u8 = 7;
const UEFI_BY_HTTP: u8 = 16;
/// The DHCP option by which iPXE identifies itself.
const IPXE_OPTION: [u8; 5] = [175, 3, 19, 1, 1];

/// A build directory with a built ISO, and the netboot directory `net`.
fn made() -> TestBench {
    let bench = TestBench::with_iso(pve9::iso);
    assert_success(&bench.build("out.iso", &["--kernel-arg", "nomodeset"]));
    let output = super::pxe(&bench, &["out.iso", "--out", "net"]);
    assert!(assert_success(&output).contains("1280 MiB of memory"));
    assert!(text(&output.stderr).contains("turn Secure Boot off"));
    bench
}

#[test]
fn both_initrds_are_served_aligned_and_the_kernel_line_would_not_harm_the_installed_system() {
    let bench = made();
    let built =
        cias_builder::formats::iso9660::IsoImage::open(&bench.path().join("out.iso")).unwrap();
    assert!(bench.bytes("net/served/kernel") == read(&built, "/boot/linux26"));
    for (name, path) in [
        ("initrd-1", "/boot/initrd.img"),
        ("initrd-2", "/cias/initrd.cpio"),
    ] {
        let mut wanted = read(&built, path);
        wanted.resize(wanted.len().next_multiple_of(4), 0);
        assert!(
            bench.bytes(&format!("net/served/{name}")) == wanted,
            "{name}"
        );
    }

    let menu = text(&bench.bytes("net/menus/boot.ipxe"));
    for wanted in [
        "efi && set initrds initrd=initrd-1 initrd=initrd-2 initrd=image.cpio initrd=site.cpio ||\n",
        "kernel --name proxmox-kernel http://@SERVER@/kernel ro ramdisk_size=16777216 rw quiet \
         proxmox-start-auto-installer nomodeset proxmox-cias-auto ${initrds} || goto no\n",
    ] {
        assert!(menu.contains(wanted), "{menu}");
    }
}

#[test]
fn uefi_firmware_gets_ipxe_and_ipxe_gets_the_boot_check_and_the_menu() {
    needs_root!();
    let bench = made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);

    let dhcp = lan.dhcp_socket();
    assert_eq!(dhcp.request_boot_file(UEFI, &[]), "ipxe.efi");
    assert_eq!(
        dhcp.request_boot_file(UEFI, &IPXE_OPTION),
        format!("http://{SERVER_ADDRESS}/uefi.ipxe")
    );
    dhcp.send_discover(CLIENT_MAC, Some(UEFI));
    serve.wait_for("its UEFI firmware asks for an address");
    dhcp.send_discover("52:54:00:ca:00:0b", Some(UEFI_BY_HTTP));
    serve.wait_for("choose PXE over IPv4");

    for program in ["ipxe.efi", "cias.efi"] {
        assert!(
            lan.tftp_get(program).unwrap().starts_with(b"MZ"),
            "{program}"
        );
    }
    let check = format!("tftp://{SERVER_ADDRESS}/cias.efi");
    assert!(lan.http_text("uefi.ipxe").contains(&check));
    assert!(!lan.http_text("looked.ipxe?memory=").contains("reinstall"));
    assert_eq!(
        lan.http_get("initrd-2"),
        Some(bench.bytes("net/served/initrd-2"))
    );

    assert_success(&bench.run(&["pxe", "allow", "net", "--reinstall", CLIENT_MAC]));
    assert!(!lan.http_text("uefi.ipxe").contains(&check));
    let menu = lan.http_text("looked.ipxe?memory=");
    assert!(
        menu.contains(" proxmox-cias-auto proxmox-cias-reinstall "),
        "{menu}"
    );
}

#[test]
fn as_the_dhcp_server_serve_names_ipxe_in_its_offer_to_uefi_firmware() {
    needs_root!();
    let bench = made();
    let lan = TestNetwork::new();
    let _serve = lan.server.serve(&bench, &["--dhcp", "10.9.0.10-10.9.0.20"]);

    let dhcp = lan.dhcp_socket();
    dhcp.send_discover(CLIENT_MAC, Some(UEFI));
    assert_eq!(dhcp.offered_boot_file(), "ipxe.efi");
}

#[test]
fn a_description_without_firmwares_opens_only_in_the_format_of_earlier_releases() {
    let bench = made();
    let mut description: Value = serde_json::from_slice(&bench.bytes("net/pxe.json")).unwrap();
    description
        .as_object_mut()
        .unwrap()
        .remove("firmwares")
        .unwrap();

    for (format, code) in [(2, 3), (1, 0)] {
        description["format"] = format.into();
        fs::write(bench.path().join("net/pxe.json"), description.to_string()).unwrap();
        let output = bench.run(&["pxe", "allow", "net", CLIENT_MAC]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}
