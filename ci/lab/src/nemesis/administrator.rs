//! Carries out the administrator's tasks, and checks the fourth rule: what they have set up stays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_platform::Platform;

use super::observer::{Observer, unix_millis};
use super::recovery;
use super::schedule::{Action, Task};
use super::steps::{RETRY_PAUSE, add_excuses, poll_command};
use crate::rack::GuestDisks;
use crate::wait;

/// How long a command may take, with its repetitions.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(2);

/// The same for one that waits for copies of chunks, which MooseFS begins minutes after a fault.
const DEPARTURE_TIMEOUT: Duration = Duration::from_mins(15);

const EDIT_STORAGE: &str = "pvesm set a_mfs -content images,backup";
const HAS_EDITED_STORAGE: &str = "sed -n '/^dir: a_mfs$/,/^$/p' /etc/pve/storage.cfg \
    | grep -E 'content (images,backup|backup,images)$'";

/// Also fails if the original job is back beside the edited one.
const HAS_EDITED_JOB: &str = "[ \"$(grep -hos 'compress [a-z0-9]*' /etc/pve/vzdump.cron /etc/pve/jobs.cfg)\" = 'compress lzo' ]";

/// A server votes before its setup is done.
const HAS_JOINED: &str =
    "grep ' /mnt/mfs ' /proc/mounts && cias status --json | grep '\"state\": \"done\"'";

/// A change that must stay.
struct Expectation {
    /// The server that has it; `None` if all do.
    node: Option<usize>,
    /// Succeeds while it is there.
    check: String,
}

pub(super) struct Administrator {
    /// All guests that the run has created.
    guests: BTreeMap<u32, GuestDisks>,
    /// By their description.
    expectations: BTreeMap<String, Expectation>,
}

impl Administrator {
    pub(super) fn new(guests: BTreeMap<u32, GuestDisks>) -> Self {
        Self {
            guests,
            expectations: BTreeMap::new(),
        }
    }

    /// The number of the `round` makes a task's names unique.
    pub(super) fn perform(
        &mut self,
        observer: &mut Observer,
        task: Task,
        node: usize,
        round: u32,
    ) -> Result<()> {
        observer.log(&format!("BEGIN {task:?}({node})"));
        let shell = observer.rack.shell();
        match task {
            Task::EditStorage => {
                run(observer, node, EDIT_STORAGE)?;
                self.expect("the content types of a_mfs", None, HAS_EDITED_STORAGE);
            }
            Task::EditBackupJob => {
                run(observer, node, shell.edit_backup_job)?;
                self.expect("the backup job's compression", None, HAS_EDITED_JOB);
            }
            Task::AddBridge => {
                let name = format!("vmbr{}", 100 + round);
                let stanza =
                    format!(r"\nauto {name}\niface {name} inet manual\n\tbridge_ports none\n");
                run(
                    observer,
                    node,
                    &format!("printf '{stanza}' >>/etc/network/interfaces"),
                )?;
                let check = format!("grep '^iface {name} ' /etc/network/interfaces");
                self.expect(&format!("the bridge {name}"), Some(node), &check);
            }
            Task::EditHostFirewall if observer.rack.platform == Platform::Pve3 => {
                observer
                    .rack
                    .note("no edit: Proxmox VE 3.2 has no firewall");
            }
            Task::EditHostFirewall => {
                let rule = format!("IN ACCEPT -p tcp -dport {}", 20_000 + round);
                run(
                    observer,
                    node,
                    &format!(r"printf '[RULES]\n{rule}\n' >>/etc/pve/local/host.fw"),
                )?;
                let check = format!("grep -x '{rule}' /etc/pve/local/host.fw");
                self.expect(&format!("the rule {rule}"), Some(node), &check);
            }
            Task::StopGuest => {
                let (id, _) = self.replace_guest(observer, node)?;
                let check = format!("grep -x 'onboot: 0' /etc/pve/nodes/*/qemu-server/{id}.conf");
                self.expect(&format!("the stopped guest {id}"), None, &check);
            }
            Task::DestroyGuest => {
                let (id, host) = self.replace_guest(observer, node)?;
                run(observer, host, &format!("id={id}; {}", shell.destroy_vm))?;
                let check = format!("cd /etc/pve/nodes && ! ls */qemu-server/{id}.conf");
                self.expect(&format!("the destruction of guest {id}"), None, &check);
            }
            Task::Leave => {
                leave_and_reinstall(observer, node, round)?;
                self.expectations
                    .retain(|_, expectation| expectation.node != Some(node));
            }
            Task::Remove => remove_and_power_on(observer, node)?,
        }
        Ok(())
    }

    /// Remembers what a finished step has changed for good.
    pub(super) fn record(&mut self, action: Action) {
        if let Action::SiteApply(_, minute) = action {
            let check = format!(
                "grep '^guests = \"{minute} 2 ' /etc/cias/site.toml \
                 && grep -qsE '^{minute} 2 |schedule [a-z]+ 02:{minute:02}' /etc/pve/vzdump.cron /etc/pve/jobs.cfg"
            );
            self.expect("the applied backup.guests", None, &check);
        }
    }

    /// Fails if a change is gone. A server that has just joined may still be catching up.
    pub(super) fn check_changes(&self, observer: &mut Observer) -> Result<()> {
        for (description, Expectation { node, check }) in &self.expectations {
            let servers = 0..observer.rack.servers.len();
            for server in servers.filter(|server| node.is_none_or(|only| only == *server)) {
                if observer.query(server, check)?.code != Some(0) {
                    run(observer, server, check)
                        .with_context(|| format!("rule 4: {description} did not stay"))?;
                }
            }
        }
        Ok(())
    }

    fn expect(&mut self, description: &str, node: Option<usize>, check: &str) {
        let check = check.to_owned();
        self.expectations
            .insert(description.to_owned(), Expectation { node, check });
    }

    /// Stops the oldest guest of `node`, or else of the site, and returns it with its server. A new
    /// guest with the same kind of disks starts on `node`, so that the faults keep their victims.
    fn replace_guest(&mut self, observer: &mut Observer, node: usize) -> Result<(u32, usize)> {
        let working = observer.until(COMMAND_TIMEOUT, |observer| {
            Ok(observer.rules.working_guests(unix_millis()).ok())
        })?;
        let (id, host) = working
            .into_iter()
            .flatten()
            .min_by_key(|(id, host)| (*host != node, *id))
            .context("the guests have stopped writing")?;

        observer.rules.guest_is_stopping(id);
        // For a guest of ha-manager, `qm stop` only passes a request on.
        run(
            observer,
            host,
            &format!("qm stop {id}; qm status {id} | grep stopped"),
        )?;
        observer.rules.guest_has_stopped(id, unix_millis());
        run(observer, host, &format!("qm set {id} -onboot 0"))?;

        let disks = self.guests[&id];
        let new_id = self.guests.keys().max().unwrap_or(&id) + 1;
        observer.rack.create_guest(node, new_id, disks)?;
        self.guests.insert(new_id, disks);
        run(observer, node, &format!("vzdump {new_id} -storage a_mfs"))?;
        Ok((id, host))
    }
}

/// The server gets blank disks, and the site file with which the run began.
fn leave_and_reinstall(observer: &mut Observer, node: usize, round: u32) -> Result<()> {
    observer.rules.excuses.stopping_guests.insert(node);
    run_within(observer, node, "cias leave --stay --yes", DEPARTURE_TIMEOUT)?;

    // What a restore has set aside stays on the old disks, which an administrator would keep.
    for ((_, path), blocks) in recovery::read_blocks(observer, node, "/var/lib/vz")? {
        observer
            .retired_disks
            .insert((node, format!("{path} until round {round}")), blocks);
    }
    observer.rules.excuses.going_down.insert(node);
    observer.rack.reinstall(node, &["system", "data"])?;
    run_within(observer, node, HAS_JOINED, DEPARTURE_TIMEOUT)?;

    // With the image's short times, this node would take guests before another's watchdog fires.
    if observer.rack.has_ha_manager() {
        observer.rack.slow_ha_manager_down()?;
    }
    Ok(())
}

fn remove_and_power_on(observer: &mut Observer, node: usize) -> Result<()> {
    let rack = observer.rack;
    let other = (node + 1) % rack.servers.len();
    // After the last round's faults, the node may have the only copy of an archive or a disk.
    let has_all_copies = "! grep -E 'too few copies|chunkserver is away|for the first time|copies. has no result' <<<$(cias doctor --patient)";
    run_within(observer, other, has_all_copies, DEPARTURE_TIMEOUT)?;

    add_excuses(
        &mut observer.rules.excuses,
        Action::DeclareDead(node),
        rack.servers.len(),
    );
    rack.sync_disks()?;
    rack.servers[node].power_off()?;

    let remove = format!("cias remove {} --yes", observer.names[node]);
    run_within(observer, other, &remove, DEPARTURE_TIMEOUT)?;
    rack.servers[node].power_on()?;
    run_within(observer, node, HAS_JOINED, DEPARTURE_TIMEOUT)
}

fn run(observer: &mut Observer, node: usize, line: &str) -> Result<()> {
    run_within(observer, node, line, COMMAND_TIMEOUT)
}

/// Repeats a command until it succeeds, while the rules are checked.
fn run_within(observer: &mut Observer, node: usize, line: &str, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + wait::scaled(limit);
    loop {
        // A server that was removed reboots once before it joins again.
        if let Some(mut command) = observer.start(node, line)? {
            let has_succeeded =
                observer.until(limit, |observer| poll_command(observer, &mut command))?;
            if has_succeeded == Some(true) {
                return Ok(());
            }
        }
        ensure!(
            Instant::now() < deadline,
            "`{line}` does not succeed on server {node}; the timeline has its output"
        );
        observer.until(RETRY_PAUSE, |_| Ok(None::<()>))?;
    }
}
