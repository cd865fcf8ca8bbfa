//! `cias install` on Proxmox VE 9: the built program on loop devices, around a stand-in for
//! Proxmox's automated installer.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use cias_host::needs_root;

use crate::support::auto_installer::{BootedServer, EFIVARS, ROOT_VOLUME_OFFSET, SYSTEM_DISK};
use crate::support::installer::BUILD;
use crate::support::loop_devices::{put, put_signature};
use crate::support::program;

const FAILED: i32 = 1;
const BAD_INPUT: i32 = 3;
const REFUSED: i32 = 5;

const DONE: &str = "cias: installation done";
const STARTING: &str = "cias: starting the installed system on /dev/nvme7n1";
const REINSTALL: &str = "proxmox-cias-auto proxmox-cias-reinstall";
const OTHER_BUILD: &str = "fedcba9876543210";

fn marker() -> String {
    format!("cias-installed-{BUILD}")
}

fn installed_server(sector_size: u32) -> BootedServer {
    let server = BootedServer::new(sector_size);
    server.boot().assert_says(0, DONE);
    server
}

fn efi_variable(name: &str) -> String {
    format!("{EFIVARS}/{name}-8be4df61-93ca-11d2-aa0d-00e098032b8c")
}

#[test]
fn a_server_is_installed_on_nvme_with_large_sectors_beside_a_data_disk() {
    needs_root!();
    let mut server = BootedServer::new(4096);
    server.add_disk("nvme8n1", 512, |file| put_signature(file, "xfs"));
    server.set_site(BUILD, |site| {
        let locale = "[site]\ncountry = \"de\"\nkeyboard = \"de\"\ntimezone = \"Etc/UTC\"\n";
        site.replace("[site]\n", locale) + "swapsize = 2\nmaxvz = 5\n"
    });
    let data_disk = server.machine.fingerprint("nvme8n1");

    let kernel_args = format!(
        "linux26 initrd=cias.cpio console=ttyS0 proxmox-cias-auto proxmox-cias-build={BUILD}"
    );
    let boot = server.boot_with(&kernel_args, &[]);
    boot.assert_says(0, DONE);
    boot.assert_says(0, "cias:  50% packages");
    assert_eq!(server.machine.fingerprint("nvme8n1"), data_disk);

    let answer = server.read("given-answer.toml");
    assert_eq!(
        answer,
        "[global]\nkeyboard = \"de\"\ncountry = \"de\"\nfqdn = \"cias-123456.example.com\"\n\
         mailto = \"admin@example.com\"\ntimezone = \"UTC\"\nroot-password-hashed = \"*\"\n\
         [network]\nsource = \"from-answer\"\ncidr = \"169.254.52.86/16\"\ndns = \"10.0.0.254\"\n\
         gateway = \"10.0.0.254\"\nfilter.INTERFACE = \"enp1s0\"\n\
         [network.interface-name-pinning]\nenabled = true\n\
         [disk-setup]\nfilesystem = \"ext4\"\ndisk-list = [\"/dev/nvme7n1\"]\n\
         lvm.swapsize = 2\nlvm.maxvz = 5\n"
    );
    assert_eq!(server.read("run/automatic-installer-answers"), answer);

    let noted = server.read("run/proxmox-installer/run-env-info.json");
    assert!(
        noted.contains("\"console=ttyS0 proxmox-cias-auto"),
        "{noted}"
    );
    assert!(server.read("proc/cmdline").starts_with(&kernel_args));

    let on_esp = server.on_esp("mtype", &[&format!("::{}", marker())]);
    assert!(on_esp.contains(BUILD), "{on_esp}");
    server.with_root_mounted(|root| {
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
        assert_eq!(read(&format!("boot/{}", marker())), on_esp);
        assert!(read("etc/shadow").starts_with("root:$6$salt$"));
        assert!(read("etc/cias/site.toml").contains("maxvz = 5"));
        assert!(read("var/log/cias/install.log").contains("Installation done."));
    });
}

#[test]
fn the_installer_is_asked_to_power_off_and_to_make_neither_swap_nor_a_thin_pool() {
    needs_root!();
    let server = BootedServer::new(512);
    server.set_site(BUILD, |site| {
        format!("{site}power_off = true\nswapsize = 0\nmaxvz = 0\n")
    });
    server.boot().assert_says(0, DONE);

    let answer = server.read("given-answer.toml");
    for wanted in [
        "reboot-mode = \"power-off\"\n[network]\n",
        "lvm.swapsize = 0\nlvm.maxvz = 0\n",
    ] {
        assert!(answer.contains(wanted), "{answer}");
    }
}

#[test]
fn the_image_of_a_template_is_copied_from_the_media() {
    needs_root!();
    let server = BootedServer::new(512);
    server.write("cdrom/cias/cias-image-deb.raw", "a disk");
    server.set_site(BUILD, |site| {
        format!("{site}[[template]]\nname = 'deb'\nvmid = 9000\nfile = 'images/cloud.raw'\n")
    });
    server.boot().assert_says(0, DONE);

    let read = |root: &std::path::Path| fs::read(root.join("var/lib/vz/import/cias-image-deb.raw"));
    assert_eq!(server.with_root_mounted(read).unwrap(), b"a disk");
}

#[test]
fn an_older_installer_is_not_asked_to_pin_names_and_a_bios_needs_no_efi_variables() {
    needs_root!();
    let server = BootedServer::new(512);
    fs::remove_dir_all(server.path("sys/firmware")).unwrap();
    let boot = server.boot_with("proxmox-cias-auto", &[("INTERFACE_FIELDS", "")]);
    boot.assert_says(0, DONE);
    assert!(!server.read("given-answer.toml").contains("pinning"));

    let before = server.machine.fingerprints();
    let boot = server.boot();
    boot.assert_says(REFUSED, "a BIOS cannot be told which disk to boot next");
    boot.assert_says(REFUSED, "choose \"Install again\" in the boot menu");
    assert!(!boot.has_restarted());
    assert_eq!(server.machine.fingerprints(), before);
}

#[test]
fn an_installed_server_boots_its_own_system_and_never_loops() {
    needs_root!();
    let server = installed_server(4096);
    let before = server.machine.fingerprints();
    let boot = server.boot();
    boot.assert_says(0, STARTING);
    assert!(boot.has_restarted());

    let next = fs::read(server.path(&efi_variable("BootNext"))).unwrap();
    assert_eq!(next, [7, 0, 0, 0, 0xa5, 0xc1]);
    let entry = fs::read(server.path(&efi_variable("BootC1A5"))).unwrap();
    assert!(entry.ends_with(&device_path_of_shim(&server)), "{entry:x?}");

    // The firmware has ignored BootNext.
    let boot = server.boot();
    boot.assert_says(REFUSED, "already told to boot it, and it has not run since");
    assert!(!boot.has_restarted());
    server.boot().assert_says(0, STARTING);
    assert_eq!(server.machine.fingerprints(), before);

    // This time the system has run. The entry that starts it is used again.
    server.with_root_mounted(|_| ());
    fs::rename(
        server.path(&efi_variable("BootC1A5")),
        server.path(&efi_variable("Boot0003")),
    )
    .unwrap();
    server.boot().assert_says(0, STARTING);
    let next = fs::read(server.path(&efi_variable("BootNext"))).unwrap();
    assert_eq!(next, [7, 0, 0, 0, 3, 0]);
}

/// `HD(2,GPT,GUID,0x100,0x20000)/\EFI\proxmox\shimx64.efi`, with the GUID as sgdisk reads it.
fn device_path_of_shim(server: &BootedServer) -> Vec<u8> {
    let mut sgdisk = Command::new("sgdisk");
    sgdisk.args(["-i2", server.machine.device(SYSTEM_DISK)]);
    let info = String::from_utf8(sgdisk.output().unwrap().stdout).unwrap();
    let (_, rest) = info.split_once("Partition unique GUID: ").unwrap();
    let number = u128::from_str_radix(&rest[..36].replace('-', ""), 16).unwrap();
    let mut guid = number.to_be_bytes();
    for little_endian_field in [0..4, 4..6, 6..8] {
        guid[little_endian_field].reverse();
    }

    let mut path = vec![4, 1, 42, 0, 2, 0, 0, 0];
    path.extend(0x100_u64.to_le_bytes());
    path.extend(0x20000_u64.to_le_bytes());
    path.extend(guid);
    path.extend([2, 2, 4, 4, 54, 0]);
    let file = "\\EFI\\proxmox\\shimx64.efi\0".encode_utf16();
    path.extend(file.flat_map(u16::to_le_bytes));
    path.extend([0x7f, 0xff, 4, 0]);
    path
}

#[test]
fn either_marker_protects_a_node_also_from_another_build() {
    needs_root!();
    let server = installed_server(512);
    let assert_is_started = |wanted: &str| {
        fs::remove_dir_all(server.path(EFIVARS)).unwrap();
        fs::create_dir(server.path(EFIVARS)).unwrap();
        let before = server.machine.fingerprints();
        let boot = server.boot();
        boot.assert_says(0, wanted);
        boot.assert_says(0, STARTING);
        assert_eq!(server.machine.fingerprints(), before);
    };

    server.set_site(OTHER_BUILD, |site| site);
    server.with_root_mounted(|root| fs::remove_file(root.join("boot").join(marker())).unwrap());
    assert_is_started(&format!(
        "the finished installation of the build {BUILD} of"
    ));

    server.on_esp("mdel", &[&format!("::{}", marker())]);
    server.with_root_mounted(|root| fs::write(root.join("boot").join(marker()), "").unwrap());
    assert_is_started(&format!("the finished installation of the build {BUILD}:"));

    // The root volume cannot be read, so the marker may be there.
    let volume = fs::File::options().write(true).open(server.partition(3));
    let group_descriptors = ROOT_VOLUME_OFFSET + 4096;
    volume
        .unwrap()
        .write_all_at(&[0; 4096], group_descriptors)
        .unwrap();
    let boot = server.boot();
    boot.assert_says(REFUSED, "it may carry a finished installation");

    server.boot_with(REINSTALL, &[]).assert_says(0, DONE);
    let markers = server.on_esp("mdir", &["-b", "::cias*"]);
    assert_eq!(markers, format!("::/cias-installed-{OTHER_BUILD}\n"));
}

#[test]
fn an_installer_that_dies_and_reports_success_leaves_no_marker() {
    needs_root!();
    let server = BootedServer::new(512);
    for (step, wanted) in [
        ("start", "/dev/nvme7n1 has no volume group pve"),
        ("partitions", "/dev/nvme7n1 has no volume group pve"),
        ("volumes", "/dev/nvme7n1 has no boot loader"),
        ("packages", "/dev/nvme7n1 has no boot loader"),
    ] {
        let boot = server.boot_with("proxmox-cias-auto", &[("DIES_AFTER", step)]);
        boot.assert_says(FAILED, &format!("reported success, but {wanted}"));
    }

    server.write("new-system/usr/sbin/policy-rc.d", "");
    server
        .boot()
        .assert_says(FAILED, "still has /usr/sbin/policy-rc.d");
    fs::remove_file(server.path("new-system/usr/sbin/policy-rc.d")).unwrap();

    let status = server.read("new-system/var/lib/dpkg/status");
    let broken = status.replacen("ok installed", "ok half-configured", 1);
    server.write("new-system/var/lib/dpkg/status", broken);
    server
        .boot()
        .assert_says(FAILED, "the package pve-cluster is not installed");

    server.write("new-system/var/lib/dpkg/status", status);
    server.boot().assert_says(0, DONE);
}

#[test]
fn what_would_fail_after_the_wipe_is_refused_before_any_write() {
    needs_root!();
    let mut server = BootedServer::new(4096);
    let assert_stops = |server: &BootedServer, args: &str, variables: &[_], code, wanted: &str| {
        let before = server.machine.fingerprints();
        let boot = server.boot_with(args, variables);
        boot.assert_says(code, wanted);
        assert!(!boot.calls.contains("blockdev"), "{boot:#?}");
        assert!(!server.path("given-answer.toml").exists());
        assert_eq!(server.machine.fingerprints(), before);
    };
    let auto = "proxmox-cias-auto";

    let stock_entry = "proxmox-start-auto-installer";
    assert_stops(
        &server,
        stock_entry,
        &[],
        REFUSED,
        "lacks proxmox-cias-auto",
    );
    let other_media = format!("{auto} proxmox-cias-build={OTHER_BUILD}");
    assert_stops(
        &server,
        &other_media,
        &[],
        REFUSED,
        "remove all other install media",
    );
    let offered = [("OFFERED_DISK", "sda")];
    assert_stops(
        &server,
        auto,
        &offered,
        REFUSED,
        "does not offer /dev/nvme7n1",
    );

    server.set_site(BUILD, |site| {
        site.replace("[site]\n", "[site]\nkeyboard = \"fr\"\n")
    });
    assert_stops(&server, auto, &[], BAD_INPUT, "site.keyboard: found \"fr\"");
    fs::remove_file(server.path("cdrom/cias/site.bin")).unwrap();
    assert_stops(
        &server,
        auto,
        &[],
        REFUSED,
        "were not built by cias-builder",
    );
    server.set_site(BUILD, |site| {
        site + "[install.disk]\nserial = \"nvme7n1\"\n"
    });

    // The start of a label as OpenZFS writes it: version, name, and the first uberblock.
    server.add_disk("nvme8n1", 512, |file| {
        let list = b"\x01\x01\0\0\0\0\0\0\0\0\0\x01\
            \0\0\0\x24\0\0\0\x20\0\0\0\x07version\0\0\0\0\x08\0\0\0\x01\0\0\0\0\0\0\x13\x88\
            \0\0\0\x24\0\0\0\x20\0\0\0\x04name\0\0\0\x09\0\0\0\x01\0\0\0\x05rpool\0\0\0";
        put(file, 16 << 10, list);
        put(file, 128 << 10, &[0x0c, 0xb1, 0xba]);
    });
    assert_stops(
        &server,
        auto,
        &[],
        REFUSED,
        "/dev/nvme8n1 belongs to the ZFS pool \"rpool\"",
    );
    server.add_disk("nvme9n1", 512, |file| put_signature(file, "lvm_root"));
    assert_stops(
        &server,
        auto,
        &[],
        REFUSED,
        "/dev/nvme9n1 carries LVM physical volume of \"pve\"",
    );

    fs::remove_dir_all(server.path("sys/firmware")).unwrap();
    assert_stops(
        &server,
        auto,
        &[],
        REFUSED,
        "its sectors have 4096 bytes, and a BIOS",
    );
}

/// The next boot has no `proxmox-cias-reinstall`, as nobody is there to choose that entry.
#[test]
fn after_a_power_cut_the_server_is_installed_or_boots_a_whole_system() {
    needs_root!();
    let server = installed_server(512);
    let write = |path: &str, when: &str| format!("write {} {when}", server.path(path).display());
    let in_boot = format!("target/boot/{}", marker());

    for (failpoint, wanted) in [
        ("wipe /dev/nvme7n1 before".to_owned(), STARTING),
        ("wipe /dev/nvme7n1 at 0".to_owned(), DONE),
        ("wipe /dev/nvme7n1p3 after".to_owned(), DONE),
        ("command proxmox-auto-installer after".to_owned(), DONE),
        (write(&in_boot, "before"), DONE),
        (write(&in_boot, "after"), STARTING),
    ] {
        let boot = server.boot_with(REINSTALL, &[("CIAS_FAILPOINT", &failpoint)]);
        assert_eq!(boot.exit_code, None, "{failpoint}: {boot:#?}");
        server.power_on_again();

        server.boot().assert_says(0, wanted);
        server.with_root_mounted(|root| assert!(root.join("etc/cias/site.toml").exists()));
    }
}

#[test]
fn the_system_volume_is_created_blank_and_only_where_it_fits() {
    needs_root!();
    let server = BootedServer::new(512);
    let set_volume = |gib: u32| {
        let sizes = "swapsize = 0\nmaxroot = 2\nminfree = 0\nmaxvz = 0";
        server.set_site(BUILD, |site| {
            format!("{site}{sizes}\n[disks]\nsystem_volume_gib = {gib}\n")
        });
    };
    let blank = server.machine.fingerprints();
    set_volume(5);
    server
        .boot()
        .assert_says(REFUSED, "wants 5 GiB, and only 4 fit");
    assert_eq!(server.machine.fingerprints(), blank);

    // If lvcreate fails, nothing is cleared and no marker keeps the next boot from installing.
    set_volume(4);
    server.write("dev/pve/ciasdata", "chunks");
    server.boot().assert_says(FAILED, "creating the volume");
    assert_eq!(server.read("dev/pve/ciasdata"), "chunks");
    fs::remove_file(server.path("dev/pve/ciasdata")).unwrap();

    let boot = server.boot();
    boot.assert_says(0, DONE);
    assert!(
        server
            .read("given-answer.toml")
            .contains("lvm.minfree = 5\n")
    );
    assert!(boot.calls.contains("lvcreate -Z n -L 4G -n ciasdata pve\n"));
    assert!(
        server
            .read("dev/pve/ciasdata")
            .bytes()
            .all(|byte| byte == 0)
    );
}

#[test]
fn chunks_on_the_system_disk_are_erased_only_on_request_even_without_a_marker() {
    needs_root!();
    let server = BootedServer::new(512);
    // The fixture's swap volume, at 1 MiB, gets the system volume's name and ext's magic.
    let mut group = fs::read(server.path("physical-volume")).unwrap();
    let at = group
        .windows(11)
        .rposition(|text| text == b"swap {\nid =")
        .unwrap();
    group[at..][..11].copy_from_slice(b"ciasdata {\n");
    group[(1 << 20) + 0x438..][..2].copy_from_slice(&[0x53, 0xef]);
    server.write("physical-volume", group);
    let without_marker = server.boot_with("proxmox-cias-auto", &[("DIES_AFTER", "packages")]);
    without_marker.assert_says(FAILED, "not complete");

    let before = server.machine.fingerprints();
    server
        .boot()
        .assert_says(REFUSED, "carries a volume of shared storage");
    assert_eq!(server.machine.fingerprints(), before);
    server
        .boot_with(REINSTALL, &[])
        .assert_says(0, "It holds Proxmox VE and A PART OF THE SHARED STORAGE");
}

#[test]
fn damaged_install_media_cost_no_disk_whether_the_countdown_or_their_check_ends_first() {
    needs_root!();
    for seconds in [0, 600] {
        let server = BootedServer::new(512);
        server.write("cdrom/cias/manifest.json", "damaged");
        let before = server.machine.fingerprints();

        let boot = server.boot_with(
            &format!("proxmox-cias-auto proxmox-cias-countdown={seconds}"),
            &[],
        );
        boot.assert_says(REFUSED, "is not what was built: no disk was touched");
        assert!(!boot.console.contains("   1 s"), "{boot:#?}");
        assert_eq!(server.machine.fingerprints(), before);
    }
}

/// A server whose installer begins with the lines `start`.
fn server_whose_installer_first_runs(start: &str) -> BootedServer {
    let server = BootedServer::new(512);
    let usual = include_str!("../support/auto_installer.sh");
    let script = format!("#!/bin/sh\nPATH=/usr/sbin:/usr/bin:/sbin:/bin\n{start}\n{usual}");
    program::write(
        &server.path("usr/bin/proxmox-auto-installer.vendor"),
        script,
    );
    server
}

/// The errors are those of proxmox-auto-installer 9.2.7.
#[test]
fn an_answer_that_the_installer_rejects_costs_no_disk() {
    needs_root!();
    for (error, wanted) in [
        (
            "Autoinstaller setup error: TOML parse error at line 2, column 1\n  |\nunknown field `keyboard`",
            "| unknown field `keyboard`): nothing was written",
        ),
        (
            "Installation failed: One of `global.root-password` or `global.root-password-hashed` must be set",
            "must be set): nothing was written",
        ),
    ] {
        let start = format!("grep -q ^keyboard && echo 'ERROR: {error}' >&2; exit 1");
        let server = server_whose_installer_first_runs(&start);
        let boot = server.boot();
        boot.assert_says(REFUSED, "Proxmox's installer rejects the answers");
        boot.assert_says(REFUSED, wanted);
        assert!(!boot.console.contains("ALL DATA ON"), "{boot:#?}");
        assert!(!boot.calls.contains("blockdev"), "{boot:#?}");
    }
}

#[test]
fn the_rehearsal_has_neither_disks_nor_privileges_and_leaves_nothing_behind() {
    needs_root!();
    let server = server_whose_installer_first_runs(
        r#"if [ ! -e "$ROOT/tmp/cias" ]; then
             echo 'ERROR: failed to create a flag-file' >&2
             touch "$ROOT/tmp/left" "$ROOT/run/left"
             [ "$(id -G)" = 65534 ] && [ ! -e "$LOOP" ] && [ $$ = 1 ] &&
               echo config | "$ROOT/usr/bin/proxmox-low-level-installer" start-session
             exit
           fi"#,
    );
    let boot = server.boot();
    boot.assert_says(0, "Proxmox's installer accepts the answers");
    boot.assert_says(0, DONE);
    assert!(!server.path("tmp/left").exists() && !server.path("run/left").exists());
    assert_eq!(server.read("usr/bin/proxmox-low-level-installer"), "");
}

#[test]
fn a_rehearsal_that_fails_by_itself_does_not_stop_the_installation() {
    needs_root!();
    let needs_disk = r#"[ -w "$LOOP" ] || { echo 'ERROR: no disk found' >&2; exit 1; }"#;
    let boot = server_whose_installer_first_runs(needs_disk).boot();
    boot.assert_says(0, "may fail again after the disk is erased: no disk found");
    boot.assert_says(0, DONE);

    // The stub cannot be mounted over a directory.
    let server = BootedServer::new(512);
    let low_level = server.path("usr/bin/proxmox-low-level-installer");
    fs::remove_file(&low_level).unwrap();
    fs::create_dir(&low_level).unwrap();
    server.boot().assert_says(0, DONE);
}

#[test]
fn no_disk_is_erased_in_the_place_of_one_that_the_firmware_hides() {
    needs_root!();
    let server = BootedServer::new(512);
    server.write("sys/bus/pci/devices/0000:00:17.0/remapped_nvme", "1\n");
    let boot = server.boot();
    boot.assert_says(REFUSED, "set the firmware's SATA mode to AHCI");
    assert!(!boot.calls.contains("blockdev"), "{boot:#?}");
}
