//! The snapshot in Prometheus's text format.
//!
//! Each node reports the nodes and the election as it sees them. Only the Master reports storage,
//! disks and guests, so that a site which scrapes all nodes gets these series once.

use std::borrow::Cow;
use std::fmt::{self, Display};

use crate::format::json_name;
use crate::snapshot::{
    Disk, DiskState, Freshness, GuestState, Level, NodeState, NodeUpdates, Snapshot,
};

pub(crate) const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) struct Metrics<'a>(pub(crate) &'a Snapshot);

impl Display for Metrics<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.0;
        VerdictMetrics(snapshot).fmt(out)?;

        if is_served_by_master(snapshot) {
            let writer = &mut GaugeWriter { out, name: "" };
            write_storage(writer, snapshot)?;
            write_ceph(writer, snapshot)?;
            write_disks(writer, snapshot)?;
            write_updates(writer, snapshot)?;
            write_guests(writer, snapshot)?;
        }
        Ok(())
    }
}

/// The metrics that need no token: the verdict and the nodes' states.
pub(crate) struct VerdictMetrics<'a>(pub(crate) &'a Snapshot);

impl Display for VerdictMetrics<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.0;
        let writer = &mut GaugeWriter { out, name: "" };
        let is_master = is_served_by_master(snapshot);

        writer.begin("info", "The cluster, and the node that answers.")?;
        let labels = [
            ("cluster", &*snapshot.cluster),
            ("node", &*snapshot.served_by),
        ];
        writer.sample(&labels, 1)?;
        writer.single(
            "is_master",
            "Whether the node that answers is the Master.",
            u8::from(is_master),
        )?;

        write_health(writer, snapshot)?;
        write_sources(writer, snapshot, is_master)?;
        write_election(writer, snapshot)?;
        if is_master {
            write_promises(writer, snapshot)?;
            write_nodes(writer, snapshot)?;
        }
        Ok(())
    }
}

fn is_served_by_master(snapshot: &Snapshot) -> bool {
    snapshot.election.master.as_ref() == Some(&snapshot.served_by)
}

struct GaugeWriter<'a, 'b> {
    out: &'a mut fmt::Formatter<'b>,
    /// The gauge to which the next samples belong, without the prefix.
    name: &'static str,
}

impl GaugeWriter<'_, '_> {
    fn begin(&mut self, name: &'static str, help: &str) -> fmt::Result {
        self.name = name;
        writeln!(
            self.out,
            "# HELP cias_{name} {help}\n# TYPE cias_{name} gauge"
        )
    }

    fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) -> fmt::Result {
        write!(self.out, "cias_{}", self.name)?;

        let mut separator = '{';
        for (label, text) in labels {
            write!(self.out, "{separator}{label}=\"{}\"", escape_label(text))?;
            separator = ',';
        }
        let closing = if labels.is_empty() { "" } else { "}" };
        writeln!(self.out, "{closing} {value}")
    }

    /// A gauge with one sample.
    fn single(&mut self, name: &'static str, help: &str, value: impl Display) -> fmt::Result {
        self.begin(name, help)?;
        self.sample(&[], value)
    }
}

/// Copies only a value that needs it: a large cluster has tens of thousands.
fn escape_label(text: &str) -> Cow<'_, str> {
    if !text.contains(['\\', '"', '\n']) {
        return text.into();
    }
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
        .into()
}

fn write_health(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    writer.begin("findings", "Findings that the page shows.")?;
    for (name, level) in [("warning", Level::Warning), ("error", Level::Error)] {
        let findings = snapshot.findings.iter().filter(|it| it.level == level);
        writer.sample(&[("level", name)], findings.count())?;
    }

    writer.begin("nodes", "Nodes and arriving servers in each state.")?;
    for state in NodeState::ALL {
        let nodes = snapshot.nodes.iter().filter(|node| node.state == state);
        writer.sample(&[("state", &json_name(state))], nodes.count())?;
    }
    Ok(())
}

fn write_promises(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    writer.single(
        "healthy",
        "Whether the page says that everything is fine.",
        u8::from(snapshot.health.level == Level::Ok),
    )?;
    writer.begin("promise_state", "1 for the state that a promise is in.")?;
    for promise in &snapshot.promises {
        writer.sample(
            &[
                ("promise", promise.name.as_str()),
                ("state", promise.state.as_str()),
            ],
            1,
        )?;
    }
    Ok(())
}

fn write_sources(writer: &mut GaugeWriter, snapshot: &Snapshot, is_master: bool) -> fmt::Result {
    let sources = &snapshot.sources;
    let mut named = vec![
        ("election", sources.election),
        ("nodes", sources.nodes),
        ("guests", sources.guests),
    ];
    // Another node fetches these only while somebody watches its page, so there they grow old.
    if is_master {
        named.extend([
            ("storage", sources.storage),
            ("ceph", sources.ceph),
            ("backups", sources.backups),
            ("doctor", sources.doctor),
        ]);
    }

    let mut write_gauge = |name, help, value_of: fn(Freshness) -> u64| {
        writer.begin(name, help)?;
        for (source, freshness) in &named {
            if let Some(freshness) = freshness {
                writer.sample(&[("source", source)], value_of(*freshness))?;
            }
        }
        Ok(())
    };
    write_gauge(
        "source_age_seconds",
        "Time since a source was last read.",
        |it| it.age_seconds,
    )?;
    write_gauge(
        "source_stale",
        "Whether a source was not read in time.",
        |it| it.is_stale.into(),
    )
}

fn write_election(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    let election = &snapshot.election;
    // Before the nodes vote, a node that nobody watches does not ask the founder.
    if election.is_voting || election.master.is_some() {
        let has_master = u8::from(election.master.is_some());
        writer.single("master_present", "Whether a Master serves.", has_master)?;
    }
    writer.single("election_term", "The term of the election.", election.term)?;
    writer.single("voters", "Voters, with the witness.", election.voters)?;
    writer.single(
        "voters_heard",
        "Voters that are heard.",
        election.voters_heard,
    )?;

    if let Some(witness) = election.witness {
        writer.single(
            "witness_up",
            "Whether the witness is heard.",
            u8::from(witness.is_heard),
        )?;
    }
    if let Some(has_quorum) = election.has_quorum {
        writer.single(
            "quorum",
            "Whether Proxmox VE has quorum.",
            u8::from(has_quorum),
        )?;
    }
    Ok(())
}

fn write_ceph(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    let Some(ceph) = &snapshot.ceph else {
        return Ok(());
    };

    writer.single("ceph_size_bytes", "Size of Ceph.", ceph.size_bytes)?;
    writer.single("ceph_free_bytes", "Free space in Ceph.", ceph.free_bytes)?;
    writer.single(
        "ceph_usable_bytes",
        "Data that still fits into Ceph.",
        ceph.usable_bytes,
    )?;
    writer.single("ceph_osds", "OSDs of Ceph.", ceph.osds)?;
    writer.single("ceph_osds_up", "OSDs that are up.", ceph.osds_up)?;
    writer.single(
        "ceph_unclean_groups",
        "Placement groups that are not clean.",
        ceph.unclean_groups,
    )
}

fn write_storage(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    let Some(storage) = &snapshot.storage else {
        return Ok(());
    };

    writer.single("moosefs_size_bytes", "Size of MooseFS.", storage.size_bytes)?;
    writer.single(
        "moosefs_free_bytes",
        "Free space in MooseFS.",
        storage.free_bytes,
    )?;
    if let Some(bytes) = storage.usable_bytes {
        writer.single(
            "moosefs_usable_bytes",
            "Data that still fits into MooseFS.",
            bytes,
        )?;
    }
    writer.single(
        "moosefs_undergoal_chunks",
        "Chunks with too few copies.",
        storage.undergoal_chunks,
    )?;
    writer.single(
        "moosefs_missing_chunks",
        "Chunks without a copy.",
        storage.missing_chunks,
    )?;
    writer.single(
        "moosefs_chunkservers",
        "Known chunkservers.",
        storage.chunkservers,
    )?;
    writer.single(
        "moosefs_chunkservers_connected",
        "Connected chunkservers.",
        storage.chunkservers_connected,
    )
}

fn write_nodes(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    writer.begin("node_state", "1 for the state that a node or server is in.")?;
    for node in &snapshot.nodes {
        writer.sample(
            &[("node", &node.name), ("state", &json_name(node.state))],
            1,
        )?;
    }
    Ok(())
}

fn write_disks(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    let mut write_gauge = |name, help, value_of: fn(&Disk) -> u64| {
        writer.begin(name, help)?;
        for node in &snapshot.nodes {
            for disk in &node.disks {
                let labels = [("node", &*node.name), ("mountpoint", &*disk.mount_point)];
                writer.sample(&labels, value_of(disk))?;
            }
        }
        Ok(())
    };

    write_gauge("disk_size_bytes", "Size of a file system.", |disk| {
        disk.size_bytes
    })?;
    write_gauge("disk_free_bytes", "Free space in a file system.", |disk| {
        disk.free_bytes
    })?;
    write_gauge(
        "disk_up",
        "Whether a file system is mounted and writable.",
        |disk| u64::from(disk.state == DiskState::Mounted),
    )
}

fn write_updates(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    let mut write_gauge = |name, help, value_of: fn(&NodeUpdates) -> Option<u64>| {
        writer.begin(name, help)?;
        for node in &snapshot.nodes {
            if let Some(value) = node.updates.as_ref().and_then(value_of) {
                writer.sample(&[("node", &node.name)], value)?;
            }
        }
        Ok(())
    };

    write_gauge("updates_known", "Whether apt has current lists.", |it| {
        Some(it.unknown_reason.is_none().into())
    })?;
    write_gauge("updates_pending", "Packages to update.", |it| {
        it.unknown_reason.is_none().then_some(it.packages as u64)
    })?;
    write_gauge(
        "security_updates_since_timestamp_seconds",
        "When the oldest pending security update was first seen.",
        |it| it.security_since,
    )?;
    write_gauge("reboot_needed", "Whether a node needs a reboot.", |it| {
        Some(it.reboot_reason.is_some().into())
    })
}

fn write_guests(writer: &mut GaugeWriter, snapshot: &Snapshot) -> fmt::Result {
    writer.begin("guests", "Guests in each state.")?;
    for state in GuestState::ALL {
        let guests = snapshot.guests.iter().filter(|guest| guest.state == state);
        writer.sample(&[("state", &json_name(state))], guests.count())?;
    }

    writer.begin("guest_running", "Whether a guest is known to run.")?;
    for guest in &snapshot.guests {
        let vmid = guest.id.to_string();
        let labels = [
            ("vmid", &*vmid),
            ("name", &*guest.name),
            ("node", &*guest.node),
        ];
        writer.sample(&labels, u8::from(guest.state == GuestState::Running))?;
    }

    writer.begin(
        "guest_failover",
        "1 for what becomes of a guest without its node.",
    )?;
    for guest in &snapshot.guests {
        let vmid = guest.id.to_string();
        let failover = &guest.failover;
        let outcome = json_name(failover.outcome);
        let mut labels = vec![("vmid", &*vmid), ("outcome", &*outcome)];
        labels.extend(failover.cause.as_deref().map(|text| ("cause", text)));
        labels.extend(failover.remedy.as_deref().map(|text| ("remedy", text)));
        writer.sample(&labels, 1)?;
    }

    if snapshot.sources.backups.is_none() {
        return Ok(());
    }
    writer.begin(
        "guest_last_backup_timestamp_seconds",
        "When a guest's newest archive was written, or 0.",
    )?;
    for guest in &snapshot.guests {
        let time = guest.last_backup.unwrap_or(0);
        writer.sample(&[("vmid", &guest.id.to_string())], time)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
