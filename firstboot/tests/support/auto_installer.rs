//! A server that has booted our ISO of Proxmox VE 9, as a directory for `cias --root`. Its `NVMe`
//! disks are loop devices, and its console is a pseudo terminal. Needs root.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cias_host::hex;
use cias_site::region::{self, RegionPayload};
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};
use sha2::{Digest, Sha256};

use super::installer::{BUILD, GIB, MIB};
use super::loop_devices::{Machine, put_signature};
use super::terminal::open_pty;
use super::{program, standins};

pub const SYSTEM_DISK: &str = "nvme7n1";
pub const EFIVARS: &str = "sys/firmware/efi/efivars";

/// Where the root volume of the fixture `lvm_root` begins in its partition.
pub const ROOT_VOLUME_OFFSET: u64 = 9 * MIB;

/// The files of the installer's root that are the same in each test.
const INSTALLER_FILES: [(&str, &str); 8] = [
    ("usr/bin/proxmox-low-level-installer", ""),
    ("run/automatic-installer-answers", "\n"),
    ("run/proxmox-installer/run-env-info.json", "{\"stale\": 1}"),
    (
        "var/lib/proxmox-installer/locale-info.json",
        r#"{"country": {"de": {}, "us": {}}, "kmap": {"de": {}, "en-us": {}}, "cczones": {"de": {"Europe/Berlin": 1}}}"#,
    ),
    ("cdrom/cias/manifest.json", MANIFEST),
    ("sys/class/net/enp1s0/address", "52:54:00:12:34:56"),
    ("sys/class/net/enp1s0/type", "1"),
    ("sys/class/net/enp1s0/device/vendor", ""),
];

const MANIFEST: &str = r#"{"files": [], "moved": []}"#;

/// What the stand-in of Proxmox's installer puts into the root volume.
const NEW_SYSTEM_FILES: [(&str, &str); 7] = [
    ("boot/grub/grub.cfg", ""),
    ("boot/vmlinuz-7.0.2-1-pve", ""),
    ("boot/initrd.img-7.0.2-1-pve", ""),
    ("etc/shadow", "root:*:1::::::\n"),
    ("usr/lib/systemd/system/pve-cluster.service", ""),
    ("var/lib/pve-cluster/config.db", ""),
    (
        "var/lib/dpkg/status",
        "Package: pve-cluster\nStatus: install ok installed\n\n\
         Package: pve-manager\nStatus: install ok installed\n\n\
         Package: cias-firstboot\nStatus: install ok installed\n",
    ),
];

/// Stand-ins for the commands of the installer's root. The kernel may lack the device mapper and
/// FAT, so the root volume is mounted by its offset, and the ESP is written by mtools.
const COMMANDS: [(&str, &str); 12] = [
    (
        "proxmox-low-level-installer",
        r#"file=$ROOT/run/proxmox-installer/run-env-info.json
           test "$1" = dump-env -a ! -e $file || exit 0
           echo "{\"disks\": [[0, \"/dev/${OFFERED_DISK:-$DISK}\"], [1, \"/dev/nvme8n1\"]], \"kernel_cmdline\": \"$(cat $ROOT/proc/cmdline)\",
             \"network\": {\"interfaces\": {\"enp1s0\": {${INTERFACE_FIELDS-\"pinned_id\": \"0\"}}}}}" > $file"#,
    ),
    (
        "mount",
        "case $1$2 in
         --bind*) cp $3 $ROOT/real-cmdline; cp $2 $3 ;;
         -text4) test $3 = $ROOT/dev/pve/root && mount -o loop,offset=9437184 ${LOOP}p3 $4 ;;
         -tvfat) echo $3 > $ROOT/mounted-esp ;;
         esac",
    ),
    // The mount namespace of another test's rehearsal may keep the volume, and write to it later.
    (
        "umount",
        "if test $1 = -l; then mv $ROOT/real-cmdline $2
         elif test -e $ROOT/mounted-esp; then
           MTOOLS_SKIP_CHECK=1 mcopy -i $(cat $ROOT/mounted-esp) $1/* :: && rm $1/* $ROOT/mounted-esp
         else
           umount $1 && while losetup -j ${LOOP}p3 | grep -q .; do sleep 0.01; done
         fi",
    ),
    (
        "blockdev",
        "rm -f $ROOT/sys/block/${2#/dev/}/*p[0-9]; blockdev --rereadpt $ROOT$2",
    ),
    (
        "vgs",
        "test ! -e $ROOT/sys/block/$DISK/${DISK}p3 || ! head -c 1024 ${LOOP}p3 | grep -q LABELONE || echo \"  pve,/dev/${DISK}p3\"",
    ),
    // A new volume has whatever was on the disk before.
    (
        "lvcreate",
        "mkdir -p $ROOT/dev/pve; test ! -e $ROOT/dev/pve/$6 || exit 5; yes | head -c 4M > $ROOT/dev/pve/$6",
    ),
    ("vgchange", "true"),
    ("udevadm", "true"),
    ("modprobe", "true"),
    ("chattr", "true"),
    ("sync", "true"),
    ("reboot", "true"),
];

pub struct BootedServer {
    pub machine: Machine,
}

/// How one boot from the install media ended.
#[derive(Debug)]
pub struct Boot {
    /// `None` after a power cut.
    pub exit_code: Option<i32>,
    pub console: String,
    /// The command lines of all programs that were run.
    pub calls: String,
}

impl BootedServer {
    /// A server with UEFI and one blank disk of 8 GiB.
    pub fn new(sector_size: u32) -> Self {
        let mut server = Self {
            machine: Machine::new(),
        };
        for (path, text) in INSTALLER_FILES {
            server.write(path, text);
        }
        for (path, text) in NEW_SYSTEM_FILES {
            server.write(&format!("new-system/{path}"), text);
        }
        fs::create_dir_all(server.path(EFIVARS)).unwrap();
        symlink("/proc/self/mounts", server.path("proc/mounts")).unwrap();
        server.set_site(BUILD, |site| site);
        server.add_disk(SYSTEM_DISK, sector_size, |_| ());

        let mut physical_volume = File::create(server.path("physical-volume")).unwrap();
        physical_volume.set_len(10 * MIB).unwrap();
        put_signature(&mut physical_volume, "lvm_root");

        server.add_stand_ins(COMMANDS, include_str!("auto_installer.sh"));
        server
    }

    /// Adds `commands`, and makes the script `installer` Proxmox's automated installer.
    pub fn add_stand_ins<const N: usize>(&self, commands: [(&str, &str); N], installer: &str) {
        let stand_ins = commands.map(|(name, script)| {
            let script = format!("PATH=/usr/sbin:/usr/bin:/sbin:/bin\n{script}");
            (name, standins::recorded(name, &script))
        });
        program::write_all(&self.path("stand-ins"), stand_ins);
        program::write(
            &self.path("usr/bin/proxmox-auto-installer.vendor"),
            installer,
        );
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.machine.root().join(path)
    }

    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// Puts the test site, after `edit`, on the install media. It ends in `[install]`.
    pub fn set_site(&self, build: &str, edit: impl FnOnce(String) -> String) {
        // Without a status page, nothing is broadcast.
        let site = edit(include_str!("site.toml").to_owned()) + "[status_page]\nenable = false\n";
        let payload = RegionPayload {
            build_id: build.into(),
            manifest_sha256: hex::encode(Sha256::digest(MANIFEST)),
            site_toml: site,
        };
        self.write("cdrom/cias/site.bin", region::encode(&payload).unwrap());
    }

    /// Adds a disk of 8 GiB, with the hidden twin that native multipath gives it.
    pub fn add_disk(&mut self, name: &str, sector_size: u32, prepare: impl FnOnce(&mut File)) {
        self.machine
            .add_with_sector_size(name, 8 * GIB, sector_size, prepare);
        let entry = self.path("sys/block").join(name);
        let loop_entry = fs::read_link(&entry).unwrap();
        fs::remove_file(&entry).unwrap();

        let twin = name.replace("n1", "c0n1");
        for (name_in_sysfs, hidden) in [(name, "0"), (&twin, "1")] {
            let directory = format!("sys/block/{name_in_sysfs}");
            self.write(&format!("{directory}/device/serial"), name);
            self.write(&format!("{directory}/hidden"), hidden);
            for attribute in ["size", "queue"] {
                let link = self.path(&directory).join(attribute);
                symlink(loop_entry.join(attribute), link).unwrap();
            }
        }
        symlink(loop_entry.join("dev"), entry.join("dev")).unwrap();
    }

    pub fn partition(&self, number: u32) -> String {
        format!("{}p{number}", self.machine.device(SYSTEM_DISK))
    }

    /// Runs `look` while the installed system's root is mounted, as it is when that system runs.
    pub fn with_root_mounted<T>(&self, look: impl FnOnce(&Path) -> T) -> T {
        let point = self.path("mounted");
        fs::create_dir_all(&point).unwrap();
        let options = format!("loop,offset={ROOT_VOLUME_OFFSET}");
        let args = ["-o", &options, &self.partition(3), point.to_str().unwrap()];
        super::installer::tool("mount", &args);
        let result = look(&point);
        self.machine.unmount_all();
        result
    }

    /// Runs a program of mtools on the ESP, and returns its output.
    pub fn on_esp(&self, program: &str, args: &[&str]) -> String {
        let mut command = Command::new(program);
        command.env("MTOOLS_SKIP_CHECK", "1");
        let output = command.args(["-i", &self.partition(2)]).args(args).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Does what a restart does: no file system stays mounted, and the kernel forgets the partitions
    /// of a disk that has lost its table.
    pub fn power_on_again(&self) {
        self.machine.unmount_all();
        if self.machine.bytes(SYSTEM_DISK, 510, 2) == [0, 0] {
            for number in [2, 3] {
                let entry = format!("sys/block/{SYSTEM_DISK}/{SYSTEM_DISK}p{number}");
                fs::remove_file(self.path(&entry)).unwrap();
            }
        }
    }

    /// Boots the first entry of our menu.
    pub fn boot(&self) -> Boot {
        self.boot_with("proxmox-cias-auto", &[])
    }

    /// Runs `cias install` with these kernel arguments and environment variables. When it offers a
    /// shell, the person at the console gives up.
    pub fn boot_with(&self, kernel_args: &str, environment: &[(&str, &str)]) -> Boot {
        self.write(
            "proc/cmdline",
            format!("{kernel_args} proxmox-cias-countdown=0\n"),
        );
        self.write("calls", "");

        let terminal = open_pty();
        let mut settings = tcgetattr(&terminal.slave).unwrap();
        cfmakeraw(&mut settings);
        tcsetattr(&terminal.slave, SetArg::TCSANOW, &settings).unwrap();
        let _ = fs::remove_file(self.path("dev/ttyS0"));
        let name = nix::unistd::ttyname(&terminal.slave).unwrap();
        symlink(name, self.path("dev/ttyS0")).unwrap();
        let person = std::thread::spawn(move || watch_console(File::from(terminal.master)));

        let status = Command::new(env!("CARGO_BIN_EXE_cias-firstboot"))
            .arg("--root")
            .arg(self.machine.root())
            .arg("install")
            .env("PATH", self.path("stand-ins"))
            .env("ROOT", self.machine.root())
            .env("DISK", SYSTEM_DISK)
            .env("LOOP", self.machine.device(SYSTEM_DISK))
            .envs(environment.iter().copied())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        File::from(terminal.slave).write_all(b"\0").unwrap();

        Boot {
            exit_code: status.code(),
            console: person.join().unwrap(),
            calls: self.read("calls"),
        }
    }
}

/// Reads the console up to a zero byte.
fn watch_console(mut console: File) -> String {
    let mut seen = Vec::new();
    let mut byte = [0];
    loop {
        console.read_exact(&mut byte).unwrap();
        if byte == [0] {
            return String::from_utf8(seen).unwrap();
        }
        seen.extend(byte);
        if seen.ends_with(b"Press Enter for a shell") {
            console.write_all(b"r").unwrap();
        }
    }
}

impl Boot {
    #[track_caller]
    pub fn assert_says(&self, exit_code: i32, text: &str) {
        let is_as_wanted = self.exit_code == Some(exit_code) && self.console.contains(text);
        assert!(is_as_wanted, "wanted {exit_code} and {text:?}: {self:#?}");
    }

    pub fn has_restarted(&self) -> bool {
        self.calls.contains("reboot -n -f\n")
    }
}
