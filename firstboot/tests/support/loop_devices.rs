//! Loop devices that stand in for disks, below a root directory that shows no others. Needs root.
//!
//! The disks are called `eda`, `edb` and so on: Proxmox's installer accepts these names, and no
//! current machine has them. The runner translates them to the loop devices.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Barrier, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_machine::facts::disks::DiskSource;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::{Whence, lseek};
use sha2::{Digest, Sha256};

pub fn run(program: &str, args: &[&str]) -> String {
    let output = std::process::Command::new(program)
        .args(args)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{program} {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The kernel's name of the system volume.
pub const SYSTEM_VOLUME: &str = "dm-9";

/// A change to the machine that a test triggers in the middle of an operation.
pub type Event = Box<dyn FnOnce() + Send>;

/// The world wide name that udev reports for a test disk.
pub fn wwn(name: &str) -> String {
    name.bytes().fold("0x5000c5".to_owned(), |text, byte| {
        format!("{text}{byte:02x}")
    })
}

/// Whether the device is mounted nowhere, not even in another test's mount namespace.
fn is_released(device: &str) -> bool {
    let opened = File::options()
        .read(true)
        .custom_flags(OFlag::O_EXCL.bits())
        .open(device);
    opened.err().and_then(|error| error.raw_os_error()) != Some(Errno::EBUSY as i32)
}

struct LoopDevice {
    device: String,
    image: PathBuf,
    /// The device belongs to the parent process, which detaches it.
    lent: bool,
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if !self.lent {
            let _ = std::process::Command::new("losetup")
                .args(["-d", &self.device])
                .status();
        }
    }
}

/// A machine whose disks are loop devices. Dropping it removes its mounts, devices and files.
pub struct Machine {
    /// Commands that are answered instead of run: command prefix, exit code and output.
    pub answers: Vec<(String, i32, String)>,
    /// Commands that fail to run: command prefix and error class.
    pub errors: Vec<(String, ErrorClass)>,
    /// Commands with this prefix wait for each other at the barrier.
    pub together: Option<(String, Barrier)>,
    /// An event that happens once, before the first command with this prefix.
    pub pending_event: Mutex<Option<(String, Event)>>,
    /// The command lines of all calls so far.
    pub calls: Mutex<Vec<String>>,
    /// The simulated clock, which only `sleep` advances.
    clock: Mutex<Duration>,
    loops: BTreeMap<String, LoopDevice>,
    root: PathBuf,
    /// `None` if the parent process owns the directory.
    owned_dir: Option<tempfile::TempDir>,
}

impl Machine {
    /// A machine without a disk.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        for path in ["sys/block", "proc", "dev", "etc", "var/lib/cias", "images"] {
            fs::create_dir_all(root.join(path)).unwrap();
        }
        for name in ["self", "swaps"] {
            symlink(Path::new("/proc").join(name), root.join("proc").join(name)).unwrap();
        }
        Self::at(root.to_owned(), BTreeMap::new(), Some(dir))
    }

    /// The machine that the parent process has created at `root`, and will clean up.
    pub fn lent(root: &Path) -> Self {
        let entries = fs::read_dir(root.join("images")).unwrap();
        let lent = |image: PathBuf| {
            let name = image.file_name().unwrap().to_str().unwrap().to_owned();
            let device = fs::read_link(root.join("dev").join(&name))
                .unwrap()
                .to_str()
                .unwrap()
                .to_owned();
            (
                name,
                LoopDevice {
                    device,
                    image,
                    lent: true,
                },
            )
        };
        Self::at(
            root.to_owned(),
            entries.map(|entry| lent(entry.unwrap().path())).collect(),
            None,
        )
    }

    fn at(
        root: PathBuf,
        loops: BTreeMap<String, LoopDevice>,
        owned_dir: Option<tempfile::TempDir>,
    ) -> Self {
        Self {
            answers: Vec::new(),
            errors: Vec::new(),
            together: None,
            pending_event: Mutex::default(),
            calls: Mutex::default(),
            clock: Mutex::default(),
            loops,
            root,
            owned_dir,
        }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Adds a disk of `size` bytes; `prepare` writes to its image first.
    pub fn add(&mut self, name: &str, size: u64, prepare: impl FnOnce(&mut File)) {
        self.attach(name, size, prepare, &["-P"]);
    }

    /// As [`Self::add`], with logical sectors of `sector_size` bytes.
    pub fn add_with_sector_size(
        &mut self,
        name: &str,
        size: u64,
        sector_size: u32,
        prepare: impl FnOnce(&mut File),
    ) {
        self.attach(name, size, prepare, &["-P", "-b", &sector_size.to_string()]);
    }

    pub fn add_read_only(&mut self, name: &str, size: u64) {
        self.attach(name, size, |_| (), &["-r"]);
    }

    fn attach(&mut self, name: &str, size: u64, prepare: impl FnOnce(&mut File), options: &[&str]) {
        let image = self.root().join("images").join(name);
        let mut file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&image)
            .unwrap();
        file.set_len(size).unwrap();
        prepare(&mut file);
        drop(file);

        let device = run(
            "losetup",
            &[&["-f", "--show"], options, &[image.to_str().unwrap()]].concat(),
        );
        let kernel_name = device.strip_prefix("/dev/").unwrap();
        symlink(
            Path::new("/sys/block").join(kernel_name),
            self.root().join("sys/block").join(name),
        )
        .unwrap();
        symlink(&device, self.root().join("dev").join(name)).unwrap();
        for part in 1..=4 {
            let part = format!("{kernel_name}p{part}");
            symlink(
                Path::new("/dev").join(&part),
                self.root().join("dev").join(&part),
            )
            .unwrap();
        }

        self.loops.insert(
            name.to_owned(),
            LoopDevice {
                device,
                image,
                lent: false,
            },
        );
    }

    /// Makes sysfs show `device`, with the attributes `files`, as a holder of `disks`. The kernel
    /// knows nothing of that device.
    pub fn hold(&self, device: &str, files: &[(&str, &str)], disks: &[&str]) {
        let block = self.root().join("sys/block");
        for (file, text) in files {
            let path = block.join(device).join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        for disk in disks {
            let entry = block.join(disk);
            let slave = block.join(device).join("slaves").join(disk);
            fs::create_dir_all(slave).unwrap();
            if let Ok(kernel) = fs::read_link(&entry) {
                fs::remove_file(&entry).unwrap();
                fs::create_dir(&entry).unwrap();
                for found in fs::read_dir(&kernel)
                    .unwrap()
                    .map(|found| found.unwrap().file_name())
                {
                    if found != "holders" {
                        symlink(kernel.join(&found), entry.join(&found)).unwrap();
                    }
                }
            }
            fs::create_dir_all(entry.join("holders").join(device)).unwrap();
        }
    }

    /// A stand-in for the system volume on `disk`, because the kernel may lack the device mapper.
    pub fn add_system_volume(&mut self, disk: &str, size: u64) {
        // Without `-P` it refuses to read partitions, as a logical volume does.
        self.attach(SYSTEM_VOLUME, size, |_| (), &[]);
        let entry = self.root().join("sys/block").join(SYSTEM_VOLUME);
        let [number, sectors] =
            ["dev", "size"].map(|name| fs::read_to_string(entry.join(name)).unwrap());
        fs::remove_file(entry).unwrap();
        let files = [
            ("dm/name", "pve-ciasdata"),
            ("dev", &number),
            ("size", &sectors),
        ];
        self.hold(SYSTEM_VOLUME, &files, &[disk]);
        fs::create_dir(self.root().join("dev/pve")).unwrap();
        symlink(
            self.device(SYSTEM_VOLUME),
            self.root().join("dev/pve/ciasdata"),
        )
        .unwrap();
    }

    /// The path of a disk's loop device.
    pub fn device(&self, name: &str) -> &str {
        &self.loops[name].device
    }

    pub fn source(&self) -> DiskSource<'_> {
        DiskSource {
            extra_devices: self.names(),
            ..DiskSource::of_this_server(self).with_root(&Sysroot::new(self.root()))
        }
    }

    pub fn names(&self) -> Vec<String> {
        let disks = self.loops.keys().filter(|name| *name != SYSTEM_VOLUME);
        disks.cloned().collect()
    }

    pub fn system(&self) -> System<'_> {
        System::new(Sysroot::new(self.root()), self)
    }

    /// Tells the kernel of the partition from [`put_table`], as some kernels read no tables.
    pub fn add_partition(&self, name: &str, sectors: u32) -> String {
        let partition = format!("{}p1", self.device(name));
        if !Path::new(&partition).exists() {
            run(
                "addpart",
                &[self.device(name), "1", "2048", &sectors.to_string()],
            );
        }
        partition
    }

    /// A hash of the disk's content. Holes are skipped, which makes large sparse disks cheap.
    pub fn fingerprint(&self, name: &str) -> String {
        const BLOCK: usize = 1 << 16;
        File::open(self.device(name)).unwrap().sync_all().unwrap();
        let mut file = File::open(&self.loops[name].image).unwrap();
        let size = file.metadata().unwrap().len();
        let mut at = 0;
        let mut hash = Sha256::new();

        // Blocks of zeroes count as holes, so the hash does not depend on the allocation.
        while let Ok(data) = lseek(&file, at, Whence::SeekData) {
            let block = u64::try_from(data).unwrap() / BLOCK as u64 * BLOCK as u64;
            let length = usize::try_from((size - block).min(BLOCK as u64)).unwrap();
            let mut bytes = vec![0; length];
            file.seek(SeekFrom::Start(block)).unwrap();
            file.read_exact(&mut bytes).unwrap();
            if bytes != vec![0; length] {
                hash.update(block.to_le_bytes());
                hash.update(&bytes);
            }
            at = i64::try_from(block + length as u64).unwrap();
        }
        hex::encode(hash.finalize())
    }

    pub fn fingerprints(&self) -> Vec<String> {
        self.loops
            .keys()
            .map(|name| self.fingerprint(name))
            .collect()
    }

    /// Reads through the loop device, not from the image file.
    pub fn bytes(&self, name: &str, at: u64, length: usize) -> Vec<u8> {
        let mut file = File::open(self.device(name)).unwrap();
        file.seek(SeekFrom::Start(at)).unwrap();
        let mut bytes = vec![0; length];
        file.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Device and mount point of each mount below the machine's root, the innermost last.
    fn mounts(&self) -> Vec<(String, String)> {
        let text = fs::read_to_string("/proc/mounts").unwrap();
        let mounts = text.lines().filter_map(|line| line.split_once(' '));
        let mounts = mounts.map(|(device, rest)| {
            (
                device.to_owned(),
                rest.split(' ').next().unwrap().to_owned(),
            )
        });
        mounts
            .filter(|(_, point)| Path::new(point).starts_with(self.root()))
            .collect()
    }

    /// Unmounts everything, as a shutdown does.
    pub fn unmount_all(&self) {
        assert!(self.try_unmount_all(), "busy: {:?}", self.mounts());
    }

    /// Retries, because a child that another test has just forked holds our open files until it
    /// calls `exec`. Then waits until each device can be opened exclusively, because another test's
    /// mount namespace may still have it mounted.
    fn try_unmount_all(&self) -> bool {
        let end = Instant::now() + Duration::from_secs(30);
        let until = |holds: &dyn Fn() -> bool| {
            while !holds() {
                if Instant::now() > end {
                    return false;
                }
                std::thread::yield_now();
            }
            true
        };

        self.mounts().iter().rev().all(|(device, point)| {
            let unmount = || {
                let mut umount = std::process::Command::new("umount");
                umount
                    .arg(point)
                    .stderr(Stdio::null())
                    .status()
                    .is_ok_and(|status| status.success())
            };
            until(&unmount) && until(&|| is_released(device))
        })
    }
}

/// Retries, because a process that has just ended may still hold the device.
pub fn mount_read_only(device: &str, dir: &Path) {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let output = std::process::Command::new("mount")
            .args(["-r", device])
            .arg(dir)
            .output()
            .unwrap();
        if output.status.success() {
            return;
        }
        let printed = String::from_utf8_lossy(&output.stderr);
        let partitions = fs::read_to_string("/proc/partitions").unwrap_or_default();
        assert!(
            Instant::now() < end,
            "{device}: {printed}; the kernel has:\n{partitions}"
        );
        std::thread::yield_now();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.owned_dir.is_none() {
            return;
        }
        if !self.try_unmount_all() {
            eprintln!("left behind, because it is busy: {:?}", self.mounts());
        }
    }
}

impl Machine {
    /// Runs the pending event if `line` is the command that it waits for.
    fn run_pending_event(&self, line: &str) {
        let event = self
            .pending_event
            .lock()
            .unwrap()
            .take_if(|(start, _)| line.starts_with(start.as_str()));
        if let Some((_, event)) = event {
            event();
        }
    }

    /// The error that `errors` has for this command, if any.
    fn injected_error(&self, line: &str) -> Result<()> {
        for (start, class) in &self.errors {
            if line.starts_with(start) {
                return Err(class.error("it did not come to its end"));
            }
        }
        Ok(())
    }
}

impl Runner for Machine {
    fn now(&self) -> Duration {
        *self.clock.lock().unwrap()
    }

    /// Returns at once. `pending_event` and `errors` see the call as the command `sleep`.
    fn sleep(&self, pause: Duration) -> Result<()> {
        *self.clock.lock().unwrap() += pause;
        self.run_pending_event("sleep");
        self.injected_error("sleep")
    }

    fn output(&self, call: &Command) -> Result<Output> {
        let line = call.line();
        self.calls.lock().unwrap().push(line.clone());
        self.run_pending_event(&line);
        if let Some((start, barrier)) = &self.together
            && line.starts_with(start)
        {
            barrier.wait();
        }

        self.injected_error(&line)?;
        if let Some((_, code, text)) = self
            .answers
            .iter()
            .find(|(start, _, _)| line.starts_with(start))
        {
            return Ok(Output {
                code: *code,
                stdout: text.clone(),
                stderr: text.clone(),
            });
        }

        // The real udev knows no disk by these names.
        if let Some((_, name)) = line.split_once("udevadm info --query=property --path=/sys/block/")
        {
            return Ok(Output {
                stdout: format!("ID_WWN={}\n", wwn(name)),
                ..Output::default()
            });
        }
        if line.starts_with("modprobe ") || line.starts_with("sendmail ") {
            return Ok(Output::default());
        }

        let translate = |arg: &String| match arg.strip_prefix("/dev/") {
            Some("pve/ciasdata") => self.device(SYSTEM_VOLUME).to_owned(),
            Some(name) if self.loops.contains_key(name) => self.device(name).to_owned(),
            Some(name) => {
                let is_its_partition =
                    |disk: &LoopDevice| arg.starts_with(&format!("{}p", disk.device));
                assert!(
                    self.loops.values().any(is_its_partition),
                    "{name} is no disk of this machine: {line}"
                );
                arg.clone()
            }
            None => arg.clone(),
        };
        let args: Vec<String> = call.arguments().iter().map(translate).collect();
        let runner = cias_platform::programs::quiet_runner();
        if call.program() == "e2fsck"
            && let Some(device) = args.last()
        {
            Wait::fast(&runner, Duration::from_mins(2)).until(|| Ok(is_released(device)))?;
        }
        runner.output(&Command::new(call.program()).args(args))
    }
}

pub fn put(file: &mut File, at: u64, bytes: &[u8]) {
    file.seek(SeekFrom::Start(at)).unwrap();
    file.write_all(bytes).unwrap();
}

/// Replays what a real tool wrote to a disk, from a listing in tests/fixtures/signatures.
pub fn put_signature(file: &mut File, name: &str) {
    let path = format!(
        "{}/tests/fixtures/signatures/{name}.txt",
        env!("CARGO_MANIFEST_DIR")
    );
    for line in fs::read_to_string(path).unwrap().lines().skip(1) {
        let (offset, hex) = line.split_once(' ').unwrap();
        let bytes: Vec<u8> = (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect();
        put(file, offset.parse().unwrap(), &bytes);
    }
}

/// Writes a DOS partition table with one bootable partition of `sectors`, from sector 2048.
pub fn put_table(file: &mut File, sectors: u32) {
    let mut entry = [0; 16];
    entry[0] = 0x80;
    entry[4] = 0x83;
    entry[8..12].copy_from_slice(&2048_u32.to_le_bytes());
    entry[12..].copy_from_slice(&sectors.to_le_bytes());
    put(file, 446, &entry);
    put(file, 510, &[0x55, 0xaa]);
}
