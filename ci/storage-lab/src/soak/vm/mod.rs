//! A stand-in for a VM: it uses its disk through QEMU's real block layer, and checks each read.

mod evidence;
mod mode;
mod requests;
mod workloads;

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use fastrand::Rng;

use self::evidence::WriteRecord;
use self::mode::DiskMode;
pub(super) use self::workloads::WAITING_READS;
use super::model::{Model, SECTOR_BYTES, SECTORS, WriteId, ZEROS};
use super::tally::Tally;
use super::{NODES, VMS};
use crate::guest::{check_structure, image_options};
use crate::{Cluster, Drive, Node, wait_until};

pub(super) const TEMPLATE: &str = "template.qcow2";
const TEMPLATE_WRITE: WriteId = WriteId {
    vm: u16::MAX,
    number: 1,
};
const DISK_BYTES: u64 = 128 << 20;

/// A cluster of qcow2.
const CLUSTER_SECTORS: usize = 128;
const LARGE_WRITE_SECTORS: usize = 2048;

/// A direct reader is promised another node's writes only after it has paused for 0.25 s.
const MIGRATION_PAUSE: Duration = Duration::from_millis(300);

/// The model begins shortly before the end of a raw image's first chunk.
fn offset_of(sector: usize) -> u64 {
    (62 << 20) + (sector * SECTOR_BYTES) as u64
}

/// Creates the base of the linked clones.
pub(super) fn create_template(node: &Node) -> Result<()> {
    let content = Model::filled_by(TEMPLATE_WRITE).content(0..SECTORS);
    let mut drive = Drive::create(node, &node.mount().join(TEMPLATE), DISK_BYTES)?;
    drive.write(offset_of(0), &content)?;
    drive.flush()?;
    drive.close()
}

/// A copy that has just returned may differ until the Master has compared it.
pub(super) fn compare_copies(node: &Node, file: &str) -> Result<()> {
    let compare = || node.check_copies(&node.mount().join(file));
    wait_until("equal copies", || compare().is_ok()).or_else(|_| compare())
}

pub(super) struct Vm<'a> {
    cluster: &'a Cluster,
    tally: &'a Tally,
    pub id: usize,
    pub node: usize,
    pub image: String,
    format: &'static str,
    /// QEMU starts with the first request.
    drive: Option<Drive>,
    /// How many QEMUs have ended.
    stops: usize,
    /// Whether this QEMU has completed a write since its start or its last flush.
    is_dirty: bool,
    random: Rng,
    model: Model,
    /// In the order of their numbers, which begin with 1.
    writes: Vec<WriteRecord>,
    /// The first sector of the newest cluster. It advances, so that a qcow2 image grows.
    frontier: usize,
    unflushed_discards: Vec<Range<usize>>,
    /// By the name of the file, or of the snapshot within the image.
    moosefs_snapshots: Vec<(String, Model)>,
    qcow2_snapshots: Vec<(String, Model)>,
}

/// One of the running VMs always has a raw image with `cache=none`, as `qm` creates it.
fn has_default_disk(id: usize) -> bool {
    id.is_multiple_of(VMS)
}

impl<'a> Vm<'a> {
    pub fn create(
        cluster: &'a Cluster,
        tally: &'a Tally,
        id: usize,
        mut random: Rng,
    ) -> Result<Self> {
        let linked_clone = format!("backing_fmt=qcow2,backing_file={TEMPLATE}");
        let (format, options, content) = match (has_default_disk(id), id % 5) {
            (true, _) | (_, 2 | 4) => ("raw", "preallocation=off", ZEROS),
            (_, 1) => ("qcow2", "preallocation=off", ZEROS),
            _ => ("qcow2", linked_clone.as_str(), TEMPLATE_WRITE),
        };
        let vm = Self {
            cluster,
            tally,
            id,
            node: random.usize(..NODES),
            image: format!("vm-{id}.{format}"),
            format,
            drive: None,
            stops: 0,
            is_dirty: false,
            random,
            model: Model::filled_by(content),
            writes: Vec::new(),
            frontier: LARGE_WRITE_SECTORS,
            unflushed_discards: Vec::new(),
            moosefs_snapshots: Vec::new(),
            qcow2_snapshots: Vec::new(),
        };
        let (path, size) = (vm.path(), DISK_BYTES.to_string());
        vm.host().run(
            "qemu-img",
            &[&"create", &"-f", &format, &"-o", &options, &path, &size],
        )?;
        Ok(vm)
    }

    fn host(&self) -> &'a Node {
        self.cluster.node(self.node)
    }

    fn path(&self) -> PathBuf {
        self.host().mount().join(&self.image)
    }

    /// Each QEMU of a VM has the next mode.
    fn mode(&self) -> DiskMode {
        let turn = self.id + self.stops;
        if has_default_disk(self.id) {
            DiskMode::without_cache(turn)
        } else {
            DiskMode::any(turn)
        }
    }

    pub fn is_raw_and_direct(&self) -> bool {
        self.format == "raw" && self.mode().is_direct()
    }

    pub fn describe(&self) -> String {
        format!("{} on node {} with {}", self.image, self.node, self.mode())
    }

    fn open(&self, node: usize, file: &str, options: &[&str]) -> Result<Drive> {
        let node = self.cluster.node(node);
        Drive::open_with(node, &node.mount().join(file), options)
    }

    pub fn drive(&mut self) -> Result<&mut Drive> {
        let drive = if let Some(drive) = self.drive.take() {
            drive
        } else {
            self.is_dirty = false;
            self.open(self.node, &self.image, &self.mode().options())?
        };
        Ok(self.drive.insert(drive))
    }

    fn stop(&mut self) -> Result<()> {
        let Some(drive) = self.drive.take() else {
            return Ok(());
        };
        self.stops += 1;
        drive.close()
    }

    pub fn is_full(&self) -> bool {
        self.frontier + CLUSTER_SECTORS == SECTORS
    }

    /// Checks what a crash has left, and returns the sectors that had no durable write. From now on,
    /// those too must keep what they hold.
    fn check_after_crash(&mut self) -> Result<Vec<Range<usize>>> {
        // qcow2 may reuse a discarded cluster before it has stored that the cluster is free.
        for sectors in std::mem::take(&mut self.unflushed_discards) {
            self.write(sectors)?;
        }
        let disk = self.read(0..SECTORS)?;
        self.model.accept_losses(&disk);
        self.verify(0, &disk)?;
        Ok(self.model.unflushed())
    }

    fn count_crash(&self) {
        let (format, mode) = (self.format, self.mode());
        self.tally.count(&format!("crashes: {format}, {mode}"));
    }

    /// The copies may differ where a dead mount's write was not durable, so that is written again.
    pub fn recover_from_power_cut(&mut self) -> Result<()> {
        self.count_crash();
        self.stop()?;
        let unflushed = self.check_after_crash().context("after the power cut")?;
        unflushed
            .into_iter()
            .try_for_each(|sectors| self.write(sectors))
    }

    /// Does not wait for the killed QEMU, as Proxmox does not. Half of that QEMU's last writes are
    /// overwritten and half are only read, so that either kind is noticed if it lands later.
    fn start_after_kill(&mut self, node: usize) -> Result<()> {
        self.count_crash();
        self.drive = None;
        self.stops += 1;
        self.node = node;

        let unflushed = self.check_after_crash().context("after the kill")?;
        for sectors in unflushed.into_iter().step_by(2) {
            self.write(sectors)?;
        }
        self.flush()
    }

    /// A direct read waits for its node's earlier writes to the same bytes. So no write of a killed
    /// QEMU is left on `node` when this has passed. The image must be flushed.
    pub fn check_from(&self, node: usize) -> Result<()> {
        self.check_file(node, &self.image, "--cache=none", &self.model)
    }

    pub fn flush_and_compare_copies(&mut self) -> Result<()> {
        // QEMU skips a flush if the guest has not written since the last one.
        self.write_and_flush(0..1)?;
        compare_copies(self.host(), &self.image)
    }

    /// Only a raw image with `O_DIRECT` migrates live, because `qemu-nbd` cannot be told to drop its
    /// caches.
    pub fn migrate(&mut self, node: usize, prefers_live: bool) -> Result<()> {
        if prefers_live && self.is_raw_and_direct() {
            self.migrate_live(node)?;
        } else {
            self.tally.count("migrations: offline");
            self.stop()?;
            self.node = node;
        }
        self.check(0..SECTORS)
            .with_context(|| format!("migrating {}", self.describe()))
    }

    /// The target has the image open while the source still writes.
    fn migrate_live(&mut self, node: usize) -> Result<()> {
        self.tally.count("migrations: live");
        let mut target = self.open(node, &self.image, &self.mode().options())?;
        let used = 0..self.frontier + CLUSTER_SECTORS;
        target.read(offset_of(0), used.len() * SECTOR_BYTES)?;
        for _ in 0..16 {
            self.scatter(false)?;
        }
        self.flush()?;
        std::thread::sleep(MIGRATION_PAUSE);

        let source = self.drive.replace(target);
        self.node = node;
        self.scatter(false)?;
        source.map_or(Ok(()), Drive::close)?;
        self.flush()
    }

    pub fn take_moosefs_snapshot(&mut self) -> Result<()> {
        let name = format!("snapshot-{}-{}", self.writes.len(), self.image);
        self.host().run(
            "mfsmakesnapshot",
            &[&self.path(), &self.host().mount().join(&name)],
        )?;
        self.moosefs_snapshots.push((name, self.model.clone()));
        self.tally.count("snapshots: MooseFS");
        Ok(())
    }

    /// A raw image gets a snapshot of MooseFS instead.
    pub fn take_qcow2_snapshot(&mut self) -> Result<()> {
        if self.format == "raw" {
            return self.take_moosefs_snapshot();
        }
        self.stop()?;
        let name = format!("snapshot-{}", self.writes.len());
        let image = image_options(&self.path());
        self.host().run(
            "qemu-img",
            &[&"snapshot", &"-c", &name, &"--image-opts", &image],
        )?;
        self.qcow2_snapshots.push((name, self.model.clone()));
        self.tally.count("snapshots: qcow2");
        Ok(())
    }

    /// Checks every sector of the image and of its snapshots from another node, and compares all copies.
    pub fn check_and_destroy(&mut self) -> Result<()> {
        self.flush_and_compare_copies()?;
        self.stop()?;
        self.node = (self.node + 1) % NODES;
        for (name, model) in &self.qcow2_snapshots {
            let option = format!("--load-snapshot={name}");
            self.check_file(self.node, &self.image, &option, model)?;
        }
        let cache = ["--cache=none", "--cache=writeback"][self.stops % 2];
        let current = (self.image.clone(), self.model.clone());
        for (file, model) in self.moosefs_snapshots.iter().chain([&current]) {
            self.check_file(self.node, file, cache, model)?;
            compare_copies(self.host(), file)?;
            let path = self.host().mount().join(file);
            check_structure(self.host(), &path)?;
            std::fs::remove_file(path)?;
        }
        Ok(())
    }

    fn check_file(&self, node: usize, file: &str, option: &str, model: &Model) -> Result<()> {
        let mut drive = self.open(node, file, &["--read-only", option])?;
        let data = drive.read(offset_of(0), SECTORS * SECTOR_BYTES)?;
        self.compare(model, file, &mut drive, 0, &data)
            .with_context(|| format!("checking {file} on node {node} with {option}"))?;
        drive.close()
    }
}
