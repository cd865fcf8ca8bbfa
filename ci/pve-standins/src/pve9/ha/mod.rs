//! Stand-ins for Proxmox's high availability: `ha-manager`, its two daemons and `watchdog-mux`.
//!
//! All of it was read in the source; there is no transcript. As there, a node with running
//! resources holds a lock in /etc/pve and resets itself 60 s after it last renewed it. The lock
//! expires after 120 s, and only then do the resources move.
//!
//! The stand-ins know no groups, and never go idle again. A resource that fails to start gets as
//! many attempts as there before it is in the state `error`, but all of them on its own node.

pub mod crm;
pub mod lrm;
mod rules;
pub mod status;
pub mod tool;
pub mod watchdog;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::sections::{self, Section};
use super::{lock, read_text};
use crate::db::vm::GuestKind;
use crate::etc_pve;
use crate::host::Host;

const RESOURCES_CFG: &str = "/etc/pve/ha/resources.cfg";
const COMMANDS_FILE: &str = "/etc/pve/ha/crm_commands";
/// The lock of those two files.
const CONFIG_LOCK: &str = "domain-ha";
/// A number in this file, the same on all nodes, makes the times of HA so many times shorter.
const SPEED_FILE: &str = "/etc/pve-standins-speed";
/// With this file, a daemon that is at work has the [`REAL_ROUND`].
const REAL_ROUNDS_FILE: &str = "/etc/pve-standins-real-rounds";
const REAL_ROUND: Duration = Duration::from_secs(10);
/// The real daemons have this round while they wait for their lock, and in maintenance.
const SHORT_ROUND: Duration = Duration::from_secs(5);

/// A time of the real programs, at this node's speed.
pub fn scaled(time: Duration) -> Duration {
    let speed = read_text(&Host::new(), SPEED_FILE).trim().parse();
    time / speed.unwrap_or(1).max(1)
}

/// The time from the beginning of a daemon's round to that of the next.
fn round_length(host: &Host, is_at_work: bool) -> Duration {
    let is_long = is_at_work && host.path(REAL_ROUNDS_FILE).exists();
    scaled(if is_long { REAL_ROUND } else { SHORT_ROUND })
}

/// `vm:100` or `ct:101`.
pub fn resource_id(kind: GuestKind, id: u32) -> String {
    match kind {
        GuestKind::Qemu => format!("vm:{id}"),
        GuestKind::OpenVz | GuestKind::Lxc => format!("ct:{id}"),
    }
}

/// The resources, whose [`Section::kind`] is `vm` or `ct`.
fn resources(host: &Host) -> Vec<Section> {
    sections::read(host, RESOURCES_CFG)
}

fn id_of(resource: &Section) -> String {
    format!("{}:{}", resource.kind, resource.id)
}

fn requested_state(resource: &Section) -> &str {
    match resource.value("state") {
        "" | "enabled" => "started",
        state => state,
    }
}

pub fn is_managed(host: &Host, guest: u32) -> bool {
    let disarm = status::ManagerStatus::read(host).disarm;
    if disarm.is_some_and(|it| it.mode == "ignore") {
        return false;
    }
    resources(host)
        .iter()
        .any(|resource| resource.id == guest.to_string() && requested_state(resource) != "ignored")
}

/// How often a start is tried. `max_restart` counts anew after each of `max_relocate` relocations.
fn start_attempts(host: &Host, id: &str) -> u32 {
    let resource = resources(host).into_iter().find(|found| id_of(found) == id);
    let limit = |name| {
        resource
            .as_ref()
            .and_then(|it| it.value(name).parse().ok())
            .unwrap_or(1)
    };
    (limit("max_restart") + 1) * (limit("max_relocate") + 1)
}

fn edit_resources(host: &Host, edit: impl FnOnce(&mut Vec<Section>) -> Result<()>) -> Result<()> {
    lock::with_lock(host, CONFIG_LOCK, || {
        let mut resources = resources(host);
        edit(&mut resources)?;
        fs::create_dir_all(host.path("/etc/pve/ha"))?;
        sections::write(host, RESOURCES_CFG, &resources)
    })
}

fn find_mut<'a>(resources: &'a mut [Section], id: &str) -> Result<&'a mut Section> {
    let found = resources.iter_mut().find(|resource| id_of(resource) == id);
    found.with_context(|| format!("no such resource '{id}'"))
}

pub fn request_state(host: &Host, id: &str, state: &str) -> Result<()> {
    edit_resources(host, |resources| {
        let values = &mut find_mut(resources, id)?.values;
        values.insert("state".to_owned(), state.to_owned());
        Ok(())
    })
}

/// Leaves a command for the manager's next round.
pub fn queue_command(host: &Host, command: &str) -> Result<()> {
    lock::with_lock(host, CONFIG_LOCK, || {
        let text = format!("{}{command}\n", read_text(host, COMMANDS_FILE));
        fs::create_dir_all(host.path("/etc/pve/ha"))?;
        etc_pve::write(&host.path(COMMANDS_FILE), text.as_bytes())
    })
}

fn agent_lock_name(node: &str) -> String {
    format!("ha_agent_{node}_lock")
}

/// Whether a daemon was told to stop.
struct StopRequest(Arc<AtomicBool>);

impl StopRequest {
    fn catch() -> Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&flag))?;
        Ok(Self(flag))
    }

    fn is_made(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits for the `next_round`, or until the request is made.
    fn pause_until(&self, next_round: Instant) {
        let was_made = self.is_made();
        while self.is_made() == was_made && Instant::now() < next_round {
            let remaining = next_round.saturating_duration_since(Instant::now());
            std::thread::sleep(remaining.min(Duration::from_millis(100)));
        }
    }
}
