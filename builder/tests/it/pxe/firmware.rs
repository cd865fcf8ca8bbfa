//! A server in QEMU boots through its firmware, the boot check and iPXE, up to the installer's menu.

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

/// `pxe serve` on a tap device, and a server that boots from it.
struct NetworkBoot {
    qemu: Process,
    serve: Process,
    _namespace: Namespace,
    _qemu_lock: MutexGuard<'static, ()>,
}

impl NetworkBoot {
    /// The NIC that boots comes after those of `qemu_args`.
    fn start(bench: &TestBench, serve_args: &[&str], qemu_args: &str) -> Self {
        let namespace = Namespace::new();
        namespace.ip("tuntap add lan mode tap");
        namespace.ip(&format!("address add {SERVER_ADDRESS}/24 dev lan"));
        namespace.ip("link set lan up");

        let own_args = ["--allow", CLIENT_MAC, "--dhcp", "10.9.0.10-10.9.0.20"];
        let mut serve = namespace.spawn_serve(bench, "net", &[&own_args, serve_args].concat());
        serve.wait_for("lan has no link");

        let qemu_lock = QEMU_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let mut qemu = namespace.command(QEMU);
        qemu.args(["-nographic", "-no-reboot"])
            .args(qemu_args.split(' '))
            .args(["-netdev", "tap,id=lan,ifname=lan,script=no,downscript=no"])
            .args([
                "-device",
                &format!("e1000,netdev=lan,mac={CLIENT_MAC},bootindex=0"),
            ])
            .current_dir(bench.path());
        Self {
            qemu: Process::spawn(qemu),
            serve,
            _namespace: namespace,
            _qemu_lock: qemu_lock,
        }
    }

    /// Waits until the server gets the installer's menu, gives up, or starts its disk. Returns what
    /// `serve` and the server's screen have shown.
    fn wait_for_outcome(&mut self) -> String {
        let mut shown = String::new();
        eventually(|| {
            let has_exited = self.qemu.has_exited();
            shown = self.serve.output() + &self.qemu.output();
            let endings = [
                " installs\n",
                "can't load here",
                "The next device",
                "No bootable",
            ];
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
        &["--without-ipxe", CLIENT_MAC],
        "-machine q35 -m 3G -netdev user,id=other,restrict=on -device e1000,netdev=other,romfile=",
    );

    let shown = boot.wait_for_outcome();
    let installs = |line: &str| line.contains(CLIENT_MAC) && line.ends_with(" installs");
    assert!(shown.lines().any(installs), "{shown}");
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

    let shown = boot.wait_for_outcome();
    assert!(boot.qemu.has_exited(), "{shown}");
    assert_eq!(
        boot.qemu.exit_code(),
        Some(BOOT_SECTOR_EXIT_CODE),
        "{shown}"
    );
    boot.serve
        .wait_for("starts its installed system; to overwrite that, run");
}
