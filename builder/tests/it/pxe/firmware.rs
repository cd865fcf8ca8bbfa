//! A server in QEMU boots through its firmware and the boot check, up to the installer's files.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cias_host::{needs_program, needs_root};
use serde_json::Value;

use super::network::{CLIENT_MAC, Namespace, Process, SERVER_ADDRESS, eventually};
use crate::bench::TestBench;

const QEMU: &str = "qemu-system-x86_64";
/// `mov al, 0x21; out 0xf4, al; hlt`: makes QEMU exit with [`BOOT_SECTOR_EXIT_CODE`].
const BOOT_SECTOR_CODE: [u8; 5] = [0xb0, 0x21, 0xe6, 0xf4, 0xf4];
const BOOT_SECTOR_EXIT_CODE: i32 = 0x43;

/// QEMU keeps a processor busy, and firmware gives up if the boot server answers too late. So only
/// one test runs it at a time.
static QEMU_LOCK: Mutex<()> = Mutex::new(());

/// The ends of the lines of `serve` for the installer's menu, and for the last file that it names.
const GOT_MENU: &str = " installs\n";
const GOT_SITE_DATA: &str = " HTTP GET /site.cpio\n";

/// The network's router, which knows nothing of network boot. It advertises IPv6, because the
/// firmware's iPXE would wait 15 seconds for that.
struct Router {
    _dnsmasq: Process,
    _namespace: Namespace,
}

impl Router {
    /// Starts the router on a port of the bridge `lan` of `boot_server`.
    fn start(boot_server: &Namespace, leases_addresses: bool) -> Self {
        let namespace = Namespace::new();
        boot_server.connect("router", &namespace);
        boot_server.ip("link set router master lan up");
        namespace.ip("address add 10.9.0.2/24 dev eth0");
        namespace.ip("address add fe80::2/64 dev eth0 nodad");
        namespace.ip("address add fd00::2/64 dev eth0 nodad");
        namespace.ip("link set eth0 up");

        let mut command = namespace.command("dnsmasq");
        command
            .args(["--no-daemon", "--conf-file=/dev/null", "--port=0"])
            .args(["--leasefile-ro", "--dhcp-range=fd00::,ra-only"]);
        if leases_addresses {
            command.args(["--no-ping", "--dhcp-range=10.9.0.10,10.9.0.20"]);
        }
        let mut dnsmasq = Process::spawn(command);
        dnsmasq.wait_for("router advertisement");
        Self {
            _dnsmasq: dnsmasq,
            _namespace: namespace,
        }
    }
}

/// `pxe serve` on a bridge, and a server that boots from it.
struct NetworkBoot {
    qemu: Process,
    serve: Process,
    _router: Router,
    _namespace: Namespace,
    _qemu_lock: MutexGuard<'static, ()>,
}

impl NetworkBoot {
    /// The NIC that boots comes after those of `qemu_args`. Unless `serve_args` has `--dhcp`, the
    /// router leases the addresses.
    fn start(bench: &TestBench, serve_args: &[&str], qemu_args: &str) -> Self {
        let namespace = Namespace::new();
        namespace.ip("link add lan address 52:54:00:ca:00:fe type bridge");
        namespace.ip("tuntap add tap mode tap");
        namespace.ip("link set tap master lan up");
        namespace.ip(&format!("address add {SERVER_ADDRESS}/24 dev lan"));
        namespace.ip("link set lan up");

        let router = Router::start(&namespace, !serve_args.contains(&"--dhcp"));
        let own_args = ["--allow", CLIENT_MAC];
        let serve = namespace.serve(bench, &[&own_args, serve_args].concat());

        let qemu_lock = QEMU_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let mut qemu = namespace.command(QEMU);
        // Only pxelinux may restart the server: it has a race of its own, and recovers in this way.
        if !serve_args.contains(&"--pxelinux") {
            qemu.arg("-no-reboot");
        }
        qemu.arg("-nographic")
            .args(qemu_args.split(' '))
            .args(["-netdev", "tap,id=lan,ifname=tap,script=no,downscript=no"])
            .args([
                "-device",
                &format!("e1000,netdev=lan,mac={CLIENT_MAC},bootindex=0"),
            ])
            .current_dir(bench.path());
        Self {
            qemu: Process::spawn(qemu),
            serve,
            _router: router,
            _namespace: namespace,
            _qemu_lock: qemu_lock,
        }
    }

    /// Waits until `goal` is shown, or the server gives up or starts its disk. Returns what `serve`
    /// and the server's screen have shown.
    fn wait_for_outcome(&mut self, goal: &str) -> String {
        let mut shown = String::new();
        eventually(|| {
            let has_exited = self.qemu.has_exited();
            shown = self.serve.output() + &self.qemu.output();
            let endings = [goal, "can't load here", "The next device", "No bootable"];
            has_exited || endings.iter().any(|ending| shown.contains(ending))
        });
        shown
    }
}

#[test]
fn a_large_server_installs_through_the_second_nic_that_it_booted_from() {
    needs_root!();
    needs_program!(QEMU);
    let bench = super::made();
    // An ISO of 1 GiB needs this much. The first range of this server's memory has only 2 GiB.
    let mut description: Value = serde_json::from_slice(&bench.bytes("net/pxe.json")).unwrap();
    description["memory_mib"] = 2304.into();
    fs::write(bench.path().join("net/pxe.json"), description.to_string()).unwrap();

    // The first NIC is in a closed network that has a DHCP server of its own.
    let mut boot = NetworkBoot::start(
        &bench,
        &[
            "--without-ipxe",
            CLIENT_MAC,
            "--dhcp",
            "10.9.0.10-10.9.0.20",
        ],
        "-machine q35 -m 3G -netdev user,id=other,restrict=on -device e1000,netdev=other,romfile=",
    );

    let shown = boot.wait_for_outcome(GOT_MENU);
    let installs = |line: &str| line.contains(CLIENT_MAC) && line.ends_with(" installs");
    assert!(shown.lines().any(installs), "{shown}");
}

#[test]
fn a_new_server_with_ipxe_in_its_firmware_checks_its_disks_and_loads_every_file() {
    needs_root!();
    needs_program!(QEMU);
    let bench = super::made();

    let shown = NetworkBoot::start(&bench, &[], "-m 768").wait_for_outcome(GOT_SITE_DATA);

    for wanted in ["TFTP cias.0\n", "has 100% of the image", GOT_SITE_DATA] {
        assert!(shown.contains(wanted), "wanted {wanted:?} in {shown}");
    }
}

#[test]
fn a_server_can_load_every_file_with_pxelinux() {
    needs_root!();
    needs_program!(QEMU);
    let bench = super::made();

    let mut boot = NetworkBoot::start(&bench, &["--pxelinux", CLIENT_MAC], "-m 768");

    let shown = boot.wait_for_outcome(GOT_SITE_DATA);
    for wanted in ["TFTP lpxelinux.0\n", "has 100% of the image", GOT_SITE_DATA] {
        assert!(shown.contains(wanted), "wanted {wanted:?} in {shown}");
    }
}

#[test]
fn pxelinux_tries_again_after_a_crash_and_after_a_failed_download() {
    needs_root!();
    needs_program!(QEMU);
    let bench = super::made();
    let rename = |from, to| fs::rename(bench.path().join(from), bench.path().join(to)).unwrap();
    let (menu, kernel) = ("net/menus/pxelinux.cfg", "net/served/kernel");
    rename(menu, "menu");
    // With neither a default nor a prompt, pxelinux ends in the same routine as after a crash.
    fs::write(bench.path().join(menu), "noescape 1\n").unwrap();

    let mut boot = NetworkBoot::start(&bench, &["--pxelinux", CLIENT_MAC], "-m 768");
    boot.serve.wait_for(GOT_MENU);

    rename(kernel, "kernel");
    rename("menu", menu);
    boot.serve.wait_for("HTTP GET /kernel: 500");

    rename("kernel", kernel);
    let shown = boot.wait_for_outcome(GOT_SITE_DATA);
    assert!(shown.contains(GOT_SITE_DATA), "{shown}");
    assert!(shown.matches("TFTP cias.0\n").count() > 1, "{shown}");
}

/// Writes `disk.img`, which another build has installed.
fn write_installed_disk(bench: &TestBench) {
    let boot_partition = bench.path().join("boot");
    fs::create_dir(&boot_partition).unwrap();
    fs::write(boot_partition.join("cias-installed-0123456789abcdef"), "{}").unwrap();
    let mut mkfs = Command::new("mkfs.ext2");
    mkfs.args(["-q", "-d", "boot", "disk.img", "4M"])
        .current_dir(bench.path());
    assert!(mkfs.output().unwrap().status.success());

    let disk = fs::File::options()
        .write(true)
        .open(bench.path().join("disk.img"))
        .unwrap();
    disk.write_all_at(&BOOT_SECTOR_CODE, 0).unwrap();
    disk.write_all_at(&[0x55, 0xaa], 510).unwrap();
}

#[test]
fn a_node_of_another_build_starts_its_disk_although_the_list_takes_it_for_new() {
    needs_root!();
    needs_program!(QEMU);
    let bench = super::made();
    write_installed_disk(&bench);

    let mut boot = NetworkBoot::start(
        &bench,
        &[],
        "-m 768 -drive file=disk.img,format=raw -device isa-debug-exit,iobase=0xf4",
    );

    let shown = boot.wait_for_outcome(GOT_MENU);
    assert!(boot.qemu.has_exited(), "{shown}");
    assert_eq!(
        boot.qemu.exit_code(),
        Some(BOOT_SECTOR_EXIT_CODE),
        "{shown}"
    );
    boot.serve
        .wait_for("starts its installed system; to overwrite that, run");
}
