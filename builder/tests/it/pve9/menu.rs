//! Our menu, run by GRUB's emulator on the built ISO and on files that stand for disks.
//!
//! The emulator can start nothing, so the commands that would are replaced by ones that print
//! their arguments. The lab boots the menu on real firmware.

use std::fs;

use super::{bench, shell, stdout_of};
use crate::bench::{TestBench, read};
use crate::common;

const MARKER: &str = "cias-installed-0123456789abcdef";
const SHIM: &str = "EFI/proxmox/shimx64.efi";
const GRUB: &str = "EFI/proxmox/grubx64.efi";

/// A function for each replaced command. `chainloader` fails for the file in `$refused`.
const STAND_INS: &str = r#"
function fake_linux { echo "<linux $*>"; }
function fake_initrd { echo "<initrd $*>"; reboot; }
function fake_chainloader { echo "<chainloader $root $1>"; [ "$1" != "$refused" ]; }
function fake_configfile { echo "<configfile $1>"; reboot; }
"#;

/// A built ISO in a server with two more disks.
struct Server {
    bench: TestBench,
    menu: String,
    /// What our entries give the kernel for an installation.
    install_line: String,
}

impl Server {
    fn new() -> Self {
        let bench = bench();
        let built = bench.built();
        let text = |path: &str| String::from_utf8(read(&built, path)).unwrap();

        let mut menu = text("/boot/grub/grub.cfg");
        for command in ["linux", "initrd", "chainloader", "configfile"] {
            menu = menu.replace(&format!(" {command} "), &format!(" fake_{command} "));
        }
        // A floppy stands for the logical volume.
        let menu = menu
            .replace("then boot;", "then reboot;")
            .replace("(lvm/pve-root)", "(fd0)");

        let id = text("/cias/build.cfg").replace("set build=", "");
        let install_line = format!(
            "linux /boot/linux26 ro ramdisk_size=16777216 rw quiet proxmox-start-auto-installer \
             proxmox-cias-auto proxmox-cias-build={}",
            id.trim()
        );
        let server = Self {
            bench,
            menu,
            install_line,
        };
        server.make_disk("data.img", &["photos/a"]);
        server.make_disk("system.img", &[]);
        server.make_file_system("root.img", &[]);
        server
    }

    /// Makes a FAT file system of 1 MiB with these files.
    fn make_file_system(&self, name: &str, files: &[&str]) {
        shell(
            &self.bench,
            &format!("rm -rf files {name}; mformat -C -T 2048 -i {name} ::"),
        );
        for file in files {
            common::put(&self.bench.path().join("files"), file, 0o644, b"x");
        }
        if !files.is_empty() {
            shell(&self.bench, &format!("mcopy -s -i {name} files/* ::"));
        }
    }

    /// Makes a disk whose second partition has these files.
    fn make_disk(&self, name: &str, files: &[&str]) {
        self.make_file_system(name, files);
        let mut mbr = vec![0; 512];
        // Type, first sector and number of sectors.
        (mbr[466], mbr[470], mbr[475]) = (0xEF, 1, 8);
        mbr[510..].copy_from_slice(&[0x55, 0xAA]);
        let disk = [mbr, self.bench.bytes(name)].concat();
        fs::write(self.bench.path().join(name), disk).unwrap();
    }

    /// What GRUB starts by itself, or after a person has chosen the entry with the index `choice`.
    fn boot(&self, settings: &str, choice: Option<u32>) -> Vec<String> {
        let choice = choice.map_or(String::new(), |index| format!("set default={index}\n"));
        self.run(
            "hd0",
            &format!("{settings}\n{}{choice}set timeout=0\n", self.menu),
        )
    }

    /// The replaced commands that `script` calls, with the ISO in the drive `media`.
    fn run(&self, media: &str, script: &str) -> Vec<String> {
        let config = format!("{STAND_INS}set root={media}\n{script}");
        let devices =
            format!("({media}) out.iso\n(hd1) data.img\n(hd2) system.img\n(fd0) root.img\n");
        common::put(self.bench.path(), "grub.cfg", 0o644, config.as_bytes());
        common::put(self.bench.path(), "device.map", 0o644, devices.as_bytes());

        let emulator = "timeout 60 grub-emu -m device.map -r host -d \"$PWD\" </dev/null";
        let screen = shell(&self.bench, emulator);
        let calls = screen
            .split('<')
            .skip(1)
            .filter_map(|rest| rest.split_once('>'));
        calls
            .map(|(call, _)| call.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    }
}

const INITRD_LINE: &str = "initrd /boot/initrd.img /cias/initrd.cpio";
const UEFI: &str = "set grub_platform=efi";
const BIOS: &str = "set grub_platform=pc";

#[test]
fn without_a_marker_the_default_installs_and_no_entry_has_a_word_that_would_be_inherited() {
    let server = Server::new();
    let install = &server.install_line;

    // A half-installed disk has a boot loader, but no marker.
    server.make_disk("system.img", &[SHIM]);
    server.make_file_system("root.img", &["boot/grub/grub.cfg"]);
    for firmware in [UEFI, BIOS] {
        assert_eq!(server.boot(firmware, None), [install, INITRD_LINE]);
    }

    let again = format!("{install} proxmox-cias-reinstall");
    assert_eq!(server.boot(UEFI, Some(1)), [&again, INITRD_LINE]);
    assert!(server.menu.ends_with("set timeout=3\n"), "{}", server.menu);
}

#[test]
fn with_a_marker_the_default_starts_that_disk_and_never_reinstalls() {
    let server = Server::new();
    let esp = "(hd2,msdos2)";
    // shim looks for GRUB on the device that is the root.
    let chainloads = |loader: &str| format!("chainloader hd2,msdos2 {esp}/{loader}");

    server.make_disk("system.img", &[MARKER, SHIM, GRUB]);
    assert_eq!(server.boot(UEFI, None), [chainloads(SHIM)]);
    assert_eq!(server.boot(BIOS, None), ["chainloader hd2 +1"]);
    assert!(server.boot(BIOS, Some(1))[0].ends_with(" proxmox-cias-reinstall"));

    server.make_disk("system.img", &[MARKER, GRUB]);
    assert_eq!(server.boot(UEFI, None), [chainloads(GRUB)]);

    // If no loader starts, the installer takes over, and may not overwrite the system.
    let refusing = format!("{UEFI}; set refused='{esp}/{GRUB}'");
    let wanted = [&chainloads(GRUB), &server.install_line, INITRD_LINE];
    assert_eq!(server.boot(&refusing, None), wanted);

    // The power failed between the two markers.
    server.make_disk("system.img", &[SHIM]);
    server.make_file_system("root.img", &[&format!("boot/{MARKER}")]);
    assert_eq!(
        server.boot(UEFI, None),
        ["configfile (fd0)/boot/grub/grub.cfg"]
    );
}

#[test]
fn the_user_s_kernel_arguments_stay_text_and_the_build_says_that_they_are_inherited() {
    let bench = bench();
    let output = bench.build("out.iso", &["--kernel-arg", "x=$y;'z"]);
    let notes = String::from_utf8_lossy(&output.stderr).into_owned();
    stdout_of(output);
    assert!(
        notes.contains("installed system the arguments of --kernel-arg: x="),
        "{notes}"
    );

    shell(
        &bench,
        "xorriso -osirrox on -indev out.iso -extract /boot/grub/grub.cfg menu",
    );
    shell(&bench, "grub-script-check menu");
    let menu = String::from_utf8(bench.bytes("menu")).unwrap();
    assert!(
        menu.contains(r" 'x=$y;'\''z' 'proxmox-cias-auto' "),
        "{menu}"
    );

    let output = bench.build("long.iso", &["--kernel-arg", &"x".repeat(2000)]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(3) && error.contains("at most 1900"),
        "{error}"
    );
}

/// The boot check for a network boot, from its template, up to where it asks for an installation.
fn network_boot_check(template: &str) -> String {
    let (check, _) = template
        .split_once("# A kernel without")
        .unwrap_or((template, ""));
    let values = serde_json::json!({
        "marker": "cias-installed-", "build_id": "1", "serial": null, "server": "", "installed_signal_file": "",
    });
    let script = cias_host::render::render("check", check, values).unwrap();
    script
        .replace(" chainloader ", " fake_chainloader ")
        .replace(" boot", " reboot")
        .replace(" source ", " true ")
        + "\nreboot\n"
}

#[test]
fn either_half_of_a_mirror_is_started_from_cd_usb_and_the_network() {
    let server = Server::new();
    let menu = |firmware: &str| format!("{firmware}\n{}set timeout=0\n", server.menu);
    let pxe_uefi = network_boot_check(include_str!(
        "../../../../overlay/templates/pxe-check-uefi.cfg.j2"
    ));
    let pxe_bios = network_boot_check(include_str!(
        "../../../../overlay/templates/pxe-guard.cfg.j2"
    ));

    let loader = "EFI/BOOT/BOOTX64.EFI";
    let marked: &[&str] = &[MARKER, loader];
    let replaced: &[&str] = &[loader];
    let blank: &[&str] = &[];
    for (first, second, disk) in [
        (marked, blank, "hd1"),
        (blank, marked, "hd2"),
        (replaced, marked, "hd2"),
    ] {
        server.make_disk("data.img", first);
        server.make_disk("system.img", second);
        let by_uefi = format!("chainloader {disk},msdos2 ({disk},msdos2)/{loader}");
        let by_bios = format!("chainloader {disk} +1");

        for media in ["cd0", "hd0"] {
            assert_eq!(server.run(media, &menu(UEFI)), [&*by_uefi]);
            assert_eq!(server.run(media, &menu(BIOS)), [&*by_bios]);
        }
        assert_eq!(server.run("cd0", &pxe_uefi), [by_uefi]);
        assert_eq!(server.run("cd0", &pxe_bios), [by_bios]);
    }
}
