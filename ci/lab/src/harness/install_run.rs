//! One installation: a server boots the image in its drive, installs itself, and boots from its
//! disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner, Runner};
use toml_edit::DocumentMut;

use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::hardware::{BootMedia, DiskFault, ServerHardware, VirtualDisk};
use crate::cache;
use crate::context::Lab;
use crate::harness::ssh_node::SshNode;
use crate::net::LabNetwork;
use crate::phases::PhaseTimes;
use crate::site::{self, FOUNDER_SERIAL, LabSite, SYSTEM_DISK_SERIAL};

/// The founder's address, by the address plan.
pub(crate) const FOUNDER_ADDRESS: &str = "10.254.0.1";

/// The file in a scenario's directory that records how long each phase took.
pub(crate) const PHASES_FILE: &str = "phases.json";

/// Five times the longest that an installation takes on a quick machine.
pub(crate) const INSTALL_TIMEOUT: Duration = Duration::from_mins(12);

/// Five times the longest that a boot takes on a quick machine.
pub(crate) const BOOT_TIMEOUT: Duration = Duration::from_mins(6);

const GIB: u64 = 1 << 30;

/// The remastered image in a scenario's directory.
const ISO_FILE: &str = "cluster.iso";

/// The disks of a server in the order of the bus, with their sizes in GiB.
const DISK_LAYOUT: [(&str, u64); 4] = [
    ("DATA1", 2),
    (SYSTEM_DISK_SERIAL, 8),
    ("DATA2", 3),
    ("FOREIGN", 2),
];

/// An empty disk of `gib` GiB in `directory`; `boot` makes the firmware start from it.
pub(crate) fn disk(directory: &Path, serial: &str, gib: u64, boot: bool) -> Result<VirtualDisk> {
    let image = directory.join(format!("{serial}.raw"));
    crate::cache::remove(&image)?;
    File::create(&image)
        .and_then(|file| file.set_len(gib * GIB))
        .context("making a disk")?;
    Ok(VirtualDisk {
        image,
        serial: serial.to_owned(),
        is_bootable: boot,
        fault: DiskFault::None,
    })
}

/// What the disks of an installed server are made from, besides the programs and the image.
const RECIPE_SOURCES: [&str; 4] = [
    include_str!("install_run.rs"),
    include_str!("../site.rs"),
    include_str!("../backends/qemu/hardware.rs"),
    include_str!("../backends/qemu/guest.rs"),
];

/// The directory with the site, the image and the disks of a server that was installed and never
/// started.
pub fn ensure_installation(lab: &Lab) -> Result<PathBuf> {
    let directory = lab.directory.join("installed");
    cache::ensure(&directory, &installation_inputs(lab)?, || {
        let run = InstallRun::prepare(lab, "installed", FOUNDER_SERIAL, |_| ())?;
        run.put_foreign_data()?;
        let mut phases = PhaseTimes::begin();
        run.install()?;
        phases.note("installed (one server, alone)");
        phases.print_and_save(&directory.join(PHASES_FILE))
    })?;
    Ok(directory)
}

/// What an installation is made from.
pub(crate) fn installation_inputs(lab: &Lab) -> Result<Vec<Vec<u8>>> {
    let read =
        |path: &Path| std::fs::read(path).with_context(|| format!("reading {}", path.display()));
    let mut parts = vec![read(&lab.programs.builder)?, read(&lab.programs.firstboot)?];
    // The names of these two contain the keys of their inputs.
    parts.push(lab.base.iso.display().to_string().into_bytes());
    parts.extend(
        lab.base
            .package_options()
            .into_iter()
            .map(String::into_bytes),
    );
    parts.extend(RECIPE_SOURCES.map(|text| text.as_bytes().to_vec()));
    Ok(parts)
}

/// Copies a disk image, and keeps it sparse.
pub(crate) fn copy_sparse(from: &Path, to: &Path) -> Result<()> {
    let call = Command::new("cp").args(["--sparse=always", "--reflink=auto", "--"]);
    let call = call.args([from, to].map(|path| path.display().to_string()));
    HostRunner::unrestricted().run(&call.timeout(crate::wait::scaled(INSTALL_TIMEOUT)))?;
    Ok(())
}

/// A server with two NICs.
fn server_hardware(serial: &str, disks: Vec<VirtualDisk>) -> ServerHardware {
    ServerHardware {
        name: "node".into(),
        serial: serial.into(),
        memory_mib: 1024,
        disks,
        nics: vec!["52:54:00:ca:00:01".into(), "52:54:00:ca:00:02".into()],
        has_video: true,
        has_link: true,
        clock: None,
        slow_motion: None,
        modern_board: None,
    }
}

/// A site, its image, and a server that can be powered on.
pub(crate) struct InstallRun {
    /// Directory of this scenario.
    pub(crate) directory: PathBuf,
    /// The site.
    pub(crate) site: LabSite,
    /// The remastered image.
    pub(crate) iso: PathBuf,
    /// The server.
    pub(crate) machine: ServerHardware,
    /// The network.
    pub(crate) net: LabNetwork,
}

impl InstallRun {
    /// Makes the site and its image, and a server with two NICs, two blank data disks and one with
    /// foreign data; the disk that becomes the system's is the second one.
    pub(crate) fn prepare(
        lab: &Lab,
        name: &str,
        serial: &str,
        change: impl FnOnce(&mut DocumentMut),
    ) -> Result<Self> {
        Self::from_site(
            lab,
            name,
            serial,
            site::make(&lab.programs, &lab.directory.join(name), change)?,
        )
    }

    /// Like [`Self::prepare`], for a site that exists already.
    pub(crate) fn from_site(lab: &Lab, name: &str, serial: &str, site: LabSite) -> Result<Self> {
        let directory = lab.directory.join(name);
        let start = Instant::now();
        let iso = directory.join(ISO_FILE);
        site::remaster(&lab.programs, &lab.base, &site, &iso)?;
        eprintln!(
            "lab: {name}: image made in {:.1} s",
            start.elapsed().as_secs_f32()
        );

        let disks = DISK_LAYOUT
            .map(|(serial, gib)| disk(&directory, serial, gib, serial == SYSTEM_DISK_SERIAL))
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        Ok(Self {
            directory,
            site,
            iso,
            machine: server_hardware(serial, disks),
            net: LabNetwork::new()?,
        })
    }

    /// A server with these `disks`, for an image that was built elsewhere from `site`.
    pub(crate) fn from_iso(
        lab: &Lab,
        name: &str,
        site: LabSite,
        iso: PathBuf,
        disks: Vec<VirtualDisk>,
    ) -> Result<Self> {
        Ok(Self {
            directory: lab.directory.join(name),
            site,
            iso,
            machine: server_hardware(FOUNDER_SERIAL, disks),
            net: LabNetwork::new()?,
        })
    }

    /// A server that was installed and never started since, with disks of its own. All scenarios
    /// that begin there share one installation.
    pub(crate) fn installed(lab: &Lab, name: &str) -> Result<Self> {
        let shared = ensure_installation(lab)?;
        let directory = lab.directory.join(name);
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))?;

        let mut disks = Vec::new();
        for (serial, _) in DISK_LAYOUT {
            let image = directory.join(format!("{serial}.raw"));
            copy_sparse(&shared.join(format!("{serial}.raw")), &image)?;
            disks.push(VirtualDisk {
                image,
                serial: serial.to_owned(),
                is_bootable: serial == SYSTEM_DISK_SERIAL,
                fault: DiskFault::None,
            });
        }

        let site = LabSite::in_directory(&shared);
        let iso = shared.join(ISO_FILE);
        Ok(Self {
            directory,
            site,
            iso,
            machine: server_hardware(FOUNDER_SERIAL, disks),
            net: LabNetwork::new()?,
        })
    }

    /// The founder, over ssh.
    pub(crate) fn node(&self) -> SshNode<'_> {
        SshNode {
            net: &self.net,
            key: &self.site.key,
            address: FOUNDER_ADDRESS,
        }
    }

    /// The image of the disk with this serial number.
    pub(crate) fn disk_image(&self, serial: &str) -> Result<&Path> {
        let found = self.machine.disks.iter().find(|disk| disk.serial == serial);
        found
            .map(|disk| disk.image.as_path())
            .with_context(|| format!("finding the disk {serial}"))
    }

    /// Writes bytes into a disk at an offset.
    pub(crate) fn write_to_disk(&self, serial: &str, offset: u64, bytes: &[u8]) -> Result<()> {
        let path = self.disk_image(serial)?;
        let file = File::options()
            .write(true)
            .open(path)
            .with_context(|| format!("opening {}", path.display()))?;
        file.write_all_at(bytes, offset)
            .with_context(|| format!("writing to {}", path.display()))
    }

    /// Somebody's data, in the middle of a disk without any table or file system.
    pub(crate) fn put_foreign_data(&self) -> Result<()> {
        self.write_to_disk("FOREIGN", 0, &[0xa5; 4096])?;
        self.write_to_disk("FOREIGN", 700 << 20, b"somebody's data")
    }

    /// Installs the server: from power-on to the stock reboot, with nobody at the keyboard.
    pub(crate) fn install(&self) -> Result<()> {
        let start = Instant::now();
        let mut guest = self.boot_image()?;
        guest.wait_for("cias: installation done", INSTALL_TIMEOUT)?;
        guest.wait_for_exit(Duration::from_mins(5))?;
        eprintln!("lab: installed in {} s", start.elapsed().as_secs());
        Ok(())
    }

    /// Powers the server on, to boot from its disk.
    pub(crate) fn start(&self) -> Result<QemuGuest<'_>> {
        QemuGuest::start(
            &self.net,
            &self.machine,
            BootSource::Disk,
            &self.directory.join("boot"),
        )
    }

    /// Boots the server from its disk up to the login prompt.
    pub(crate) fn boot(&self) -> Result<QemuGuest<'_>> {
        let start = Instant::now();
        let mut guest = self.start()?;
        guest.wait_for_login(BOOT_TIMEOUT)?;
        eprintln!("lab: login prompt after {} s", start.elapsed().as_secs());
        Ok(guest)
    }

    /// Boots the image, and leaves the rest to the scenario.
    pub(crate) fn boot_image(&self) -> Result<QemuGuest<'_>> {
        self.boot_media(BootMedia::Cd(&self.iso))
    }

    /// Boots install media that come before the disks, and leaves the rest to the scenario.
    pub(crate) fn boot_media(&self, medium: BootMedia<'_>) -> Result<QemuGuest<'_>> {
        QemuGuest::start(
            &self.net,
            &self.machine,
            BootSource::Media(medium),
            &self.directory.join("install"),
        )
    }
}
