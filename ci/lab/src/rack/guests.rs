//! Guests that write numbered blocks to all their disks, and record each in a trace on their node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_platform::Platform;

use super::Rack;
use super::trace::{Block, TraceEvent, TraceRecord};

/// The trace of all guests on a node since its boot. `ci/pve-standins/src/guests/kvm/traced.rs`
/// describes its lines.
pub(crate) const GUEST_TRACE: &str = "/run/guest-trace";

/// Where a guest has its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GuestDisks {
    /// One on the storage `local`.
    Local,
    /// One on MooseFS.
    Shared,
    /// The first on `local`, the second on MooseFS.
    Mixed,
}

impl GuestDisks {
    /// The storage of each disk, and the directory of that storage's images.
    fn storages(self) -> &'static [(&'static str, &'static str)] {
        const LOCAL: (&str, &str) = ("local", "/var/lib/vz/images");
        const SHARED: (&str, &str) = ("a_mfs", "/mnt/mfs/a/images");
        match self {
            Self::Local => &[LOCAL],
            Self::Shared => &[SHARED],
            Self::Mixed => &[LOCAL, SHARED],
        }
    }
}

/// The traces by server and boot. An open trace stays readable after its server has lost power.
#[derive(Default)]
pub(crate) struct GuestTraces(RefCell<BTreeMap<(usize, u32), File>>);

impl GuestTraces {
    /// Keeps the traces of the servers' current boots.
    pub(crate) fn open_current(&self, rack: &Rack) {
        let mut traces = self.0.borrow_mut();
        for (index, server) in rack.servers.iter().enumerate() {
            // A server has no trace until its first guest starts.
            if let Some(Ok(file)) = server.path(GUEST_TRACE).map(File::open) {
                traces.insert((index, server.boot_count()), file);
            }
        }
    }

    /// What a guest has recorded, by time: in the servers' current boots, and in those that an
    /// earlier call has seen.
    pub(crate) fn read(&self, rack: &Rack, id: u32) -> Result<Vec<TraceRecord>> {
        self.open_current(rack);
        let mut records = Vec::new();
        for ((index, _), file) in self.0.borrow_mut().iter_mut() {
            file.rewind()?;
            let text = io::read_to_string(file)?;
            let (whole_lines, _) = text.rsplit_once('\n').unwrap_or_default();
            for line in whole_lines.lines() {
                records.push(TraceRecord::parse(*index, line)?);
            }
        }
        records.retain(|record| record.guest == id);
        records.sort_by_key(|record| record.time);
        Ok(records)
    }

    /// Fails if a guest has had an I/O error, has run twice, or has opened a disk that lacks one of
    /// its blocks. Returns the longest time between two of its writes.
    pub(crate) fn check_continuity(&self, rack: &Rack, id: u32) -> Result<Duration> {
        let mut newest_run = 0;
        let mut blocks = Vec::new();
        let mut write_times = Vec::new();
        for record in self.read(rack, id)? {
            ensure!(
                record.run >= newest_run,
                "guest {id} has run twice: {record:?}"
            );
            newest_run = record.run;
            match record.event {
                TraceEvent::Alive => {}
                TraceEvent::Failed(why) => bail!("guest {id} has failed: {why}"),
                TraceEvent::Wrote { disk, number } => {
                    blocks.push(Block {
                        guest: id,
                        disk,
                        number,
                        run: record.run,
                    });
                    write_times.push(record.time);
                }
                TraceEvent::Opened { disk, writers, .. } => {
                    for block in blocks.iter().filter(|block| block.disk == disk) {
                        ensure!(
                            writers.get(block.number) == Some(&block.run),
                            "{block:?} is lost"
                        );
                    }
                }
            }
        }
        let longest = write_times.windows(2).map(|pair| pair[1] - pair[0]).max();
        longest
            .map(Duration::from_millis)
            .with_context(|| format!("guest {id} has not written"))
    }
}

impl Rack<'_> {
    /// Creates and starts a VM that also starts at boot. Waits until it writes, and all nodes know
    /// that it runs.
    ///
    /// The disks are named as Proxmox VE names them: `vm-ID-disk-1.raw` on each storage.
    pub(crate) fn create_guest(&self, index: usize, id: u32, disks: GuestDisks) -> Result<()> {
        self.create_named_guest(index, id, &format!("guest-{id}"), disks)
    }

    /// Like [`Self::create_guest`], with this name.
    pub(crate) fn create_named_guest(
        &self,
        index: usize,
        id: u32,
        name: &str,
        disks: GuestDisks,
    ) -> Result<()> {
        let [_, _, high, low] = id.to_be_bytes();
        let mut config = vec![
            format!("name: {name}"),
            "memory: 32".to_owned(),
            "onboot: 1".to_owned(),
            format!("net0: virtio=52:54:00:CE:{high:02X}:{low:02X},bridge=vmbr0"),
            format!("args: -trace {GUEST_TRACE}"),
        ];
        for (slot, (storage, images)) in disks.storages().iter().enumerate() {
            // A disk has its size from the start, like a real one, so that a write changes no
            // metadata of MooseFS.
            let file = format!("{id}/vm-{id}-disk-1.raw");
            self.servers[index].run(&format!(
                "mkdir -p {images}/{id} && dd if=/dev/zero of={images}/{file} bs=512K count=1 conv=fsync"
            ))?;
            config.push(format!("virtio{slot}: {storage}:{file},size=512K"));
        }

        let config = config.join("\n");
        self.wait_on(
            index,
            &format!("echo '{config}' >/etc/pve/local/qemu-server/{id}.conf"),
        )?;
        self.servers[index].run(&format!("qm start {id}"))?;
        self.wait_for_guest_writes(index, id)?;
        self.wait_until_guest_known(id)?;
        // The warning about its local disk would keep the page from ever being green.
        if disks == GuestDisks::Mixed {
            self.wait_on(index, &format!("cias doctor --acknowledge failover:{id}"))?;
        }
        self.sync_disks()
    }

    /// The name that Proxmox VE gives to a guest's first disk on a storage.
    pub(crate) fn first_disk_name(&self, id: u32) -> String {
        match self.platform {
            Platform::Pve3 => format!("vm-{id}-disk-1.raw"),
            Platform::Pve9 => format!("vm-{id}-disk-0.raw"),
        }
    }

    /// Waits until every node has received a heartbeat that lists this guest, of whatever class.
    pub(crate) fn wait_until_guest_known(&self, id: u32) -> Result<()> {
        self.wait_on_each(&format!(
            "grep -E '\"(guests|local|pinned)\":\\[([0-9]+,)*{id}[],]' /run/cias/guard.json"
        ))
    }

    /// Waits until a guest on shared storage would be restarted if its node died.
    pub(crate) fn wait_until_guest_protected(&self, id: u32) -> Result<()> {
        match self.platform {
            Platform::Pve3 => self.wait_until_guest_known(id),
            Platform::Pve9 => {
                self.wait_on_each(&format!("ha-manager status | grep 'vm:{id} .*started'"))
            }
        }
    }

    /// How many blocks a guest of [`Self::create_guest`] has written on this server since the
    /// server's boot.
    pub(crate) fn blocks_written(&self, index: usize, id: u32) -> Result<usize> {
        let line =
            format!("cat {GUEST_TRACE} 2>/dev/null | grep -E '^[0-9]+ {id} [0-9]+ wrote ' | wc -l");
        Ok(self.servers[index].run(&line)?.parse()?)
    }

    /// Waits until such a guest writes more blocks on this server: it runs there, is not frozen,
    /// and its disks work.
    pub(crate) fn wait_for_guest_writes(&self, index: usize, id: u32) -> Result<()> {
        let before = self.retry(|| self.blocks_written(index, id))?;
        self.retry(|| {
            // A round has a block for each disk, so three blocks show that all disks work.
            ensure!(
                self.blocks_written(index, id)? >= before + 3,
                "guest {id} does not write on server {index}"
            );
            Ok(())
        })
    }

    /// Waits until such a guest writes on another server than `former`, and returns that one's index.
    pub(crate) fn wait_for_guest_elsewhere(&self, former: usize, id: u32) -> Result<usize> {
        let host = self.retry(|| {
            (0..self.servers.len())
                .filter(|index| *index != former)
                .find(|index| self.blocks_written(*index, id).is_ok_and(|count| count > 0))
                .with_context(|| {
                    format!("guest {id} has not written on another server than {former}")
                })
        })?;
        self.wait_for_guest_writes(host, id)?;
        Ok(host)
    }
}
