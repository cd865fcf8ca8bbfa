//! Several servers on one segment, all from one installed disk: each has its own overlay, MAC
//! addresses and serial number.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner, Runner};
use toml_edit::DocumentMut;

use super::install_run;
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::hardware::{DiskFault, OVERLAY_FORMAT, ServerHardware, VirtualDisk};
use crate::backends::qemu::image_file::FileInImage;
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::cache;
use crate::context::Lab;
use crate::harness::ssh_node::SshNode;
use crate::net::LabNetwork;
use crate::site::{LabSite, SYSTEM_DISK_SERIAL};

/// The site's file on an installed node.
pub(crate) const SITE_FILE: &str = "/etc/cias/site.toml";

/// Serial number of the one data disk of each server, and its size in GiB.
const DATA_DISK: (&str, u32) = ("DATA1", 1);

/// Memory of a server in MiB: enough for Proxmox VE's stand-ins and corosync, but not for
/// `MooseFS`.
const DEFAULT_MEMORY_MIB: u32 = 768;

/// What the servers of a fleet and their saved states are made from, besides the installation.
const RECIPE_SOURCES: [&str; 3] = [
    include_str!("fleet.rs"),
    include_str!("saved_clusters.rs"),
    include_str!("service_cluster.rs"),
];

/// An installed system disk, from which servers are made.
#[derive(Clone, Debug)]
pub(crate) struct DiskTemplate {
    /// The disk image, which is no longer written to.
    image: PathBuf,
    /// The key for root on its nodes.
    key: PathBuf,
    /// Memory of each server in MiB.
    memory: u32,
    /// Limit on each server's processor time, in percent of one processor.
    cpu_percent: Option<u8>,
    /// How much slower than real time each server's clocks run, if they do.
    slow_motion: Option<SlowMotion>,
}

impl DiskTemplate {
    /// An installation of the lab's site, without a pinned founder.
    pub(crate) fn unpinned(lab: &Lab) -> Result<Self> {
        Self::with_site_change(lab, "unpinned", unpin_founder)
    }

    /// An installation of the lab's site whose file `change` has changed; each change needs its own
    /// `name`.
    pub(crate) fn with_site_change(
        lab: &Lab,
        name: &str,
        change: impl FnOnce(&mut DocumentMut),
    ) -> Result<Self> {
        let installed = install_run::ensure_installation(lab)?;
        let directory = lab.directory.join(name);
        let image = directory.join(format!("{SYSTEM_DISK_SERIAL}.raw"));
        let original = installed.join(format!("{SYSTEM_DISK_SERIAL}.raw"));

        let text = FileInImage::find(&original, SITE_FILE)?.read()?;
        let mut document: DocumentMut = text
            .parse()
            .with_context(|| format!("parsing {SITE_FILE}"))?;
        change(&mut document);
        let text = document.to_string();

        let mut parts = install_run::installation_inputs(lab)?;
        // Every installation has a site with new keys, so this text also tells one installation
        // from another.
        parts.push(text.clone().into_bytes());
        cache::ensure(&directory, &parts, || {
            install_run::copy_sparse(&original, &image)?;
            FileInImage::find(&image, SITE_FILE)?.write(&text)
        })?;

        let key = LabSite::in_directory(&installed).key;
        Ok(Self::from_disk(lab, image, key))
    }

    /// The installed disk `image`, on which root accepts `key`.
    fn from_disk(lab: &Lab, image: PathBuf, key: PathBuf) -> Self {
        Self {
            image,
            key,
            memory: DEFAULT_MEMORY_MIB,
            cpu_percent: lab.cpu_percent,
            slow_motion: None,
        }
    }

    /// For servers with so many MiB of memory.
    pub(crate) fn with_memory(self, memory: u32) -> Self {
        Self { memory, ..self }
    }

    /// For servers whose clocks run as slowly as this machine needs it.
    pub(crate) fn in_slow_motion(self) -> Self {
        Self {
            slow_motion: Some(SlowMotion::for_this_host()),
            ..self
        }
    }
}

/// Takes the pin out of a site.
pub(crate) fn unpin_founder(site: &mut DocumentMut) {
    if let Some(role) = site["role"].as_table_like_mut() {
        role.remove("founder");
    }
}

/// A server of a fleet.
#[derive(Clone, Debug)]
pub(crate) struct FleetServer {
    /// The server's hardware.
    pub(crate) machine: ServerHardware,
    /// The saved state that it resumes from, if any.
    state: Option<PathBuf>,
}

/// Servers on one segment.
pub(crate) struct Fleet {
    /// Directory of this scenario.
    pub(crate) directory: PathBuf,
    /// The key for root on every node.
    pub(crate) key: PathBuf,
    /// The servers.
    pub(crate) servers: Vec<FleetServer>,
    /// The segment.
    pub(crate) net: LabNetwork,
}

impl Fleet {
    /// `count` servers that were installed and never started.
    pub(crate) fn new(
        lab: &Lab,
        name: &str,
        template: &DiskTemplate,
        count: usize,
    ) -> Result<Self> {
        let directory = lab.directory.join(name);
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))?;
        let mut fleet = Self {
            directory,
            key: template.key.clone(),
            servers: Vec::new(),
            net: LabNetwork::new()?,
        };
        for _ in 0..count {
            fleet.add(template)?;
        }
        Ok(fleet)
    }

    /// One more server that was installed and never started.
    pub(crate) fn add(&mut self, template: &DiskTemplate) -> Result<()> {
        let number = self.servers.len() + 1;
        let name = server_name(number);
        let machine = ServerHardware {
            serial: format!("LAB-{}", name.to_uppercase()),
            memory_mib: template.memory,
            disks: [(SYSTEM_DISK_SERIAL, true), (DATA_DISK.0, false)]
                .map(|(serial, boot)| self.disk(&name, serial, boot))
                .into(),
            nics: (1..=2)
                .map(|nic| format!("52:54:00:cb:{number:02x}:{nic:02x}"))
                .collect(),
            name,
            has_video: false,
            has_link: true,
            cpu_percent: template.cpu_percent,
            clock: None,
            slow_motion: template.slow_motion,
            uses_kvm: false,
            modern_board: None,
        };
        self.servers.push(FleetServer {
            machine,
            state: None,
        });
        self.reinstall(number - 1, template)
    }

    /// Resets a server to a fresh installation with a blank data disk.
    pub(crate) fn reinstall(&self, index: usize, template: &DiskTemplate) -> Result<()> {
        for disk in &self.servers[index].machine.disks {
            match disk.serial.as_str() {
                SYSTEM_DISK_SERIAL => create_overlay(&template.image, "raw", &disk.image)?,
                _ => create_qcow2(&disk.image, &[], &format!("{}G", DATA_DISK.1))?,
            }
        }
        Ok(())
    }

    fn disk(&self, name: &str, serial: &str, boot: bool) -> VirtualDisk {
        let image = self
            .directory
            .join(format!("{name}-{serial}.{OVERLAY_FORMAT}"));
        VirtualDisk {
            image,
            serial: serial.to_owned(),
            is_bootable: boot,
            fault: DiskFault::None,
        }
    }

    /// Powers servers on together; saved ones resume where they were.
    pub(crate) fn start(&self, which: Range<usize>) -> Result<Vec<QemuGuest<'_>>> {
        let servers = &self.servers[which];
        let mut guests = Vec::new();
        for server in servers {
            let boot_source = server
                .state
                .as_deref()
                .map_or(BootSource::Disk, BootSource::SavedState);
            guests.push(QemuGuest::start(
                &self.net,
                &server.machine,
                boot_source,
                &self.directory.join("boot"),
            )?);
        }

        let saved: Vec<usize> = (0..servers.len())
            .filter(|index| servers[*index].state.is_some())
            .collect();
        for index in &saved {
            guests[*index].wait_until_loaded()?;
        }
        // Resume them in quick succession: a pause between them would look like a dead node.
        for index in &saved {
            guests[*index].set_running(true)?;
        }

        Ok(guests)
    }

    /// Powers one server on, from its disks.
    pub(crate) fn boot(&self, index: usize) -> Result<QemuGuest<'_>> {
        QemuGuest::start(
            &self.net,
            &self.servers[index].machine,
            BootSource::Disk,
            &self.directory.join("boot"),
        )
    }

    /// The index of the server that has this address.
    pub(crate) fn index_of(&self, address: &str) -> Result<usize> {
        let serial = self
            .node(address)
            .run("cat /sys/class/dmi/id/product_serial")?;
        let found = self
            .servers
            .iter()
            .position(|server| server.machine.serial == serial);
        found.with_context(|| {
            format!("{address}: found the serial number {serial:?}, wanted one of the fleet's")
        })
    }

    /// The node at an address, over ssh.
    pub(crate) fn node<'a>(&'a self, address: &'a str) -> SshNode<'a> {
        SshNode {
            net: &self.net,
            key: &self.key,
            address,
        }
    }

    /// Servers in the state that `form` brings them to. The state is saved and reused while the
    /// programs are the same; each scenario resumes it with overlays of its own.
    pub(crate) fn from_saved_state(
        lab: &Lab,
        template: &DiskTemplate,
        name: &str,
        (state, count): (&str, usize),
        form: impl FnOnce(&Fleet, &mut Vec<QemuGuest<'_>>) -> Result<()>,
    ) -> Result<Self> {
        let directory = lab.directory.join(state);
        cache::ensure(
            &directory,
            &saved_state_inputs(lab, template, count)?,
            || {
                let fleet = Self::new(lab, state, template, count)?;
                let mut guests = fleet.start(0..count)?;
                form(&fleet, &mut guests)?;
                fleet.save(guests)
            },
        )?;

        let mut fleet = Self::new(lab, name, template, count)?;
        for server in &mut fleet.servers {
            for disk in &server.machine.disks {
                let file = disk.image.file_name().context("finding a disk")?;
                create_overlay(&directory.join(file), OVERLAY_FORMAT, &disk.image)?;
            }
            server.state = Some(state_file(&directory, &server.machine.name));
        }
        Ok(fleet)
    }

    /// Pauses all servers, saves their states and ends them; their disks must not change after
    /// that.
    fn save(&self, mut guests: Vec<QemuGuest<'_>>) -> Result<()> {
        guests
            .iter()
            .try_for_each(|guest| guest.set_running(false))?;
        guests.iter_mut().try_for_each(|guest| {
            let file = state_file(&self.directory, guest.name());
            guest.save(&file)
        })
    }
}

fn state_file(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.state"))
}

/// The inputs of a saved state. QEMU's version is one: another version may not be able to load the
/// state.
fn saved_state_inputs(lab: &Lab, template: &DiskTemplate, count: usize) -> Result<Vec<Vec<u8>>> {
    let qemu = HostRunner::unrestricted()
        .run(&Command::new("qemu-system-x86_64").arg("--version"))?
        .stdout;
    let mut parts = install_run::installation_inputs(lab)?;
    // Every installation has a site with new keys.
    let site = LabSite::in_directory(&install_run::ensure_installation(lab)?).file;
    parts.push(std::fs::read(&site).with_context(|| format!("reading {}", site.display()))?);
    parts.extend(RECIPE_SOURCES.map(|text| text.as_bytes().to_vec()));
    // A kernel measures its processor against the clocks once, when it boots.
    let clocks = format!("{:?}", template.slow_motion);
    parts.extend([qemu, count.to_string(), clocks].map(String::into_bytes));
    Ok(parts)
}

/// Makes an empty overlay over an image that does not change any more.
fn create_overlay(over: &Path, format: &str, image: &Path) -> Result<()> {
    create_qcow2(
        image,
        &["-F", format, "-b", &over.display().to_string()],
        "",
    )
}

fn create_qcow2(image: &Path, options: &[&str], size: &str) -> Result<()> {
    let call = Command::new("qemu-img")
        .args(["create", "-q", "-f", OVERLAY_FORMAT])
        .args(options.iter().copied());
    let call = call
        .arg(image.display().to_string())
        .args(Some(size).filter(|size| !size.is_empty()));
    HostRunner::unrestricted().run(&call)?;
    Ok(())
}

/// `a`, `b`, `c`: short, because the names of tap devices begin with it.
fn server_name(number: usize) -> String {
    let letter = u8::try_from(number)
        .ok()
        .and_then(|number| b'a'.checked_add(number - 1));
    letter.map_or_else(
        || number.to_string(),
        |letter| char::from(letter).to_string(),
    )
}
