//! Tells the administrator that the whole site has lost power, and which guests are back.
//!
//! Each node keeps a record on its disk, which a shutdown removes. A node that finds the record of an
//! earlier boot publishes its outage in `/etc/pve`. The Master reports if all nodes were off at once.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_guests::outlook::{list_guests, read_guest_name};
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_notify::event::{Event, EventKind};
use cias_platform::cluster::liveness;
use cias_platform::guests::{GuestKind, local};
use cias_platform::json_file::{JsonFile, Lenient};
use cias_platform::pmxcfs;
use cias_state::engine;
use cias_status_page::promises::HealthReading;
use cias_status_page::readings::Published;
use serde::{Deserialize, Serialize};

use crate::probes::ProbedNode;

static BOOT_FILE: JsonFile<BootRecord, Lenient> = JsonFile::local("/var/lib/cias/boot.json", 0o644);

/// Holds the monotonic second until which the collector does not write [`BOOT_FILE`] again. The pause
/// ends, because an administrator may run `cias end-services` without shutting down.
static PAUSE_FILE: JsonFile<u64, Lenient> = JsonFile::local("/run/cias/boot-record-pause", 0o644);
const PAUSE_SECONDS: u64 = 600;

/// Below `/etc/pve`: when the last power cut was reported.
static REPORTED_FILE: JsonFile<u64, Lenient> = JsonFile::shared(pmxcfs::cias::REPORTED_POWER_CUT);

/// The record is written this often, which is how exactly the beginning of an outage is known.
const RECORD_SECONDS: u64 = 60;

/// How long the report waits for nodes and guests that are not back. ha-manager may take three minutes.
const WAIT_SECONDS: u64 = 300;

/// A node forgets its outage this long after it has quorum again.
const OUTAGE_LIFETIME_SECONDS: u64 = 3600;

const MAX_LIST_BYTES: usize = 500;

/// All times are Unix times.
#[derive(Serialize, Deserialize)]
pub(crate) struct BootRecord {
    boot_id: String,
    alive_at: u64,
    running: BTreeSet<u32>,
    outage: Option<Outage>,
}

/// The time between a boot that has ended without a shutdown, and the next.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Outage {
    from: u64,
    until: u64,
    ran_before: BTreeSet<u32>,
    running: BTreeSet<u32>,
}

fn outage_file(node: &str) -> JsonFile<Outage, Lenient> {
    JsonFile::shared_at(pmxcfs::path(&format!("nodes/{node}/cias-outage.json")))
}

/// Runs `shut_down`, and records that this boot has ended cleanly.
pub fn during_shutdown(root: &Sysroot, shut_down: impl FnOnce() -> Result<()>) -> Result<()> {
    let result = shut_down();
    let end = clock::monotonic().as_secs() + PAUSE_SECONDS;
    let marked = PAUSE_FILE.write(root, &end);
    if let Err(error) = marked.and(BOOT_FILE.remove(root)) {
        log::debug!("the next boot may take this shutdown for a power cut: {error:#}");
    }
    result
}

pub(crate) struct PowerCutWatcher {
    /// If another collector has run in this boot, an old record is from before a downgrade.
    is_first_collector: bool,
    has_quorum_since: Option<u64>,
}

impl PowerCutWatcher {
    pub(crate) fn new(root: &Sysroot) -> Self {
        Self {
            is_first_collector: HealthReading::last(root).is_none(),
            has_quorum_since: None,
        }
    }

    pub(crate) fn poll(&mut self, system: &System, node: &ProbedNode, now: u64) -> Result<()> {
        let root = &system.root;
        let Some(outage) = self.update_record(root, now)? else {
            return Ok(());
        };
        if !liveness::is_writable(root) {
            return Ok(());
        }
        let since = *self.has_quorum_since.get_or_insert(now);

        outage_file(&node.identity.name).write_if_changed(root, &outage)?;

        let reported_at = REPORTED_FILE.read_or_default(root);
        if node.is_master
            && let Some(cut) = PowerCut::read(root, &node.identity.name)?
            && reported_at < cut.until
            && (cut.is_over() || now >= since + WAIT_SECONDS)
        {
            // The record comes first: if it cannot be written, each poll would send the message again.
            REPORTED_FILE.write(root, &now.max(cut.until))?;
            cias_notify::send_event(system, &node.site, cut.to_event(node));
        }
        Ok(())
    }

    /// Returns the outage before this boot, while that is recent.
    fn update_record(&self, root: &Sysroot, now: u64) -> Result<Option<Outage>> {
        let pause_end = PAUSE_FILE.read_or_default(root);
        let is_paused = clock::monotonic().as_secs() < pause_end;
        let boot_id = engine::current_boot_id(root).filter(|_| !is_paused);
        let Some(boot_id) = boot_id else {
            return Ok(None);
        };
        let running = GuestKind::ALL.map(|kind| local::guests_with_processes(root, kind));
        let running: BTreeSet<u32> = running.into_iter().flatten().collect();

        let last = BOOT_FILE.read(root);
        let is_current = last.as_ref().is_some_and(|it| {
            it.boot_id == boot_id
                && it.running == running
                && now.abs_diff(it.alive_at) < RECORD_SECONDS
        });
        let mut outage = match last {
            Some(last) if last.boot_id == boot_id => last.outage,
            Some(last) if self.is_first_collector => Some(Outage {
                from: last.alive_at,
                until: now,
                // The power may fail again before the guests are back.
                ran_before: &last.running | &last.outage.map_or_default(|it| it.ran_before),
                running: BTreeSet::new(),
            }),
            _ => None,
        };
        outage.take_if(|_| {
            self.has_quorum_since
                .is_some_and(|it| now >= it + OUTAGE_LIFETIME_SECONDS)
        });

        let record = BootRecord {
            boot_id,
            alive_at: now,
            running,
            outage,
        };
        if !is_current {
            BOOT_FILE.write(root, &record)?;
        }
        let running = record.running;
        Ok(record.outage.map(|it| Outage { running, ..it }))
    }
}

struct PowerCut {
    from: u64,
    until: u64,
    missing_nodes: Vec<String>,
    back: BTreeSet<u32>,
    down: BTreeSet<u32>,
}

impl PowerCut {
    /// `None` unless all nodes that this one has heard since its boot were off at the same time.
    fn read(root: &Sysroot, own_name: &str) -> Result<Option<Self>> {
        let view = ElectorView::read_fresh(root);
        let was_heard = |name: &str| {
            view.as_ref()
                .is_none_or(|view| view.peers.values().any(|it| it.status.name == name))
        };

        let mut missing_nodes = Vec::new();
        let mut ran_before = BTreeSet::new();
        let mut running = BTreeSet::new();
        let mut from = 0;
        let mut until = u64::MAX;
        for peer in peers::all(root)? {
            if peer.name != own_name && !was_heard(&peer.name) {
                missing_nodes.push(peer.name);
                continue;
            }
            let Some(outage) = outage_file(&peer.name).read(root) else {
                return Ok(None);
            };
            from = from.max(outage.from);
            until = until.min(outage.until);
            ran_before.extend(outage.ran_before);
            running.extend(outage.running);
        }
        Ok((0 < from && from < until).then(|| Self {
            from,
            until,
            missing_nodes,
            back: &ran_before & &running,
            down: &ran_before - &running,
        }))
    }

    fn is_over(&self) -> bool {
        self.missing_nodes.is_empty() && self.down.is_empty()
    }

    fn to_event(&self, node: &ProbedNode) -> Event {
        let total = self.back.len() + self.down.len();
        let mut subject = format!(
            "power cut of the site: {} of {total} guests are back",
            self.back.len()
        );
        if !self.missing_nodes.is_empty() {
            subject = format!("{subject}; still off: {}", self.missing_nodes.join(", "));
        }

        let [from, until] = [self.from, self.until].map(clock::format_time);
        let mut lines = vec![format!(
            "All nodes were off without a shutdown from about {from} until {until}. That is a power cut, unless they all crashed or were reset by their watchdogs."
        )];
        for (state, ids) in [("not running", &self.down), ("back", &self.back)] {
            if !ids.is_empty() {
                let names = ids.iter().map(|id| (*id, read_guest_name(&node.root, *id)));
                lines.push(format!("{state}: {}", list_guests(names, MAX_LIST_BYTES)));
            }
        }

        let remedy = "`cias doctor` shows whether anything is still wrong";
        Event {
            is_failure: !self.is_over(),
            ..cias_notify::report(node, EventKind::Power, &subject, remedy, &lines)
        }
    }
}

#[cfg(test)]
mod tests;
