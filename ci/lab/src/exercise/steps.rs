//! What the exercise does to a cluster and its guests.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cias_host::outcome::join_errors;
use cias_host::runner::CancelToken;

use super::guest::{
    ALL_GUESTS, BACKUP_STORAGE, GUEST_STORAGE, Guest, QCOW2_VM, RAW_VM, WORK_DIRECTORY,
};
use super::node::{Node, SSH_FAILED, find_node, quote, retry};
use super::report::show_progress;
use super::survey::{list_guests, missing_program, node_that_fails, require_only_own_guests};
use super::writer::{BlockWriter, BlocksOfCopy};
use crate::wait;

/// Each guest confirms so many blocks before each action, and again after it.
const BLOCKS_AROUND_ACTION: usize = 48;

/// For those blocks. An emulated guest may have to boot first.
const WRITE_TIMEOUT: Duration = Duration::from_mins(10);

const UPDATE_TIMEOUT: Duration = Duration::from_hours(3);

/// The connection to a node that is reset ends only when ssh gives it up.
const RESET_COMMAND_TIMEOUT: Duration = Duration::from_mins(2);

const SNAPSHOT: &str = "exercise";

/// In KiB/s. A restore of the blocks so far then takes about a minute.
const SLOW_RESTORE_RATE: u32 = 16;

/// This exit code of `qemu-img check` is usual after a reset, and means no damage.
const ONLY_LEAKED_CLUSTERS: i32 = 3;

const OPERATIONS_LOG: &str = "/var/log/cias/operations.log";

pub(super) struct Exercise<'a> {
    pub(super) nodes: &'a [Node],
    pub(super) guests: Vec<Guest>,
    /// For those guests that can run their program.
    pub(super) writers: Vec<BlockWriter<'a>>,
}

impl<'a> Exercise<'a> {
    /// Removes the guests, disks and backups of this exercise, or of an earlier one.
    pub(super) fn clean_up(&self) -> Result<()> {
        require_only_own_guests(&self.nodes[0])?;
        for guest in ALL_GUESTS {
            // ha-manager may start a guest once more, just as its resource is removed.
            retry(|| {
                let listed = list_guests(&self.nodes[0])?;
                let Some(listed) = listed.iter().find(|it| it.vmid == guest.id) else {
                    return Ok(String::new());
                };
                find_node(self.nodes, &listed.node)?.run(&guest.destroy_command())
            })?;
        }

        let patterns = ALL_GUESTS.map(Guest::file_patterns).join(" ");
        self.nodes[0].run(&format!("rm -rf {patterns} {WORK_DIRECTORY}"))?;
        Ok(())
    }

    pub(super) fn create(
        &self,
        guest_program: &[u8],
        kernel_root: &str,
        emulates: bool,
    ) -> Result<()> {
        let node = &self.nodes[0];
        node.run(&format!("mkdir {WORK_DIRECTORY}"))?;
        node.run_with_input(
            &format!("cat >{WORK_DIRECTORY}/exercise-guest"),
            guest_program,
        )?;
        let run_script = |script: &str| {
            let argument = quote(kernel_root);
            let line = format!("cd {WORK_DIRECTORY} && cat >script && bash script {argument}");
            node.run_with_input(&line, script.as_bytes())
        };
        run_script(include_str!("make-template.sh"))?;

        let mut vm_options = Vec::new();
        if self.writers.iter().any(|writer| writer.guest.is_vm()) {
            run_script(include_str!("make-initrd.sh"))?;
            vm_options.push(format!(
                "--args='-kernel {WORK_DIRECTORY}/vmlinuz -initrd {WORK_DIRECTORY}/initrd \
                 -append \"console=ttyS0 quiet -- vm\"'"
            ));
        }
        if emulates || node_that_fails(self.nodes, "[ -c /dev/kvm ]")?.is_some() {
            show_progress("the VMs are emulated, without KVM");
            vm_options.push("--kvm 0".to_owned());
        }

        for guest in &self.guests {
            node.run(&guest.create_command(&vm_options.join(" ")))?;
            node.run(&guest.command("start"))?;
        }
        self.wait_until_all_run()?;
        self.while_writing(|| Ok(()))
    }

    pub(super) fn obstacle_to_listing(&self) -> Result<Option<String>> {
        let node = node_that_fails(self.nodes, "pvesm help list")?;
        Ok(node.map(|node| format!("the pvesm of {node} cannot list volumes")))
    }

    /// To list a storage, each node opens the images, while they grow on another node.
    pub(super) fn list_volumes(&self) -> Result<()> {
        let line = format!("for _ in $(seq 10); do pvesm list {GUEST_STORAGE} || exit; done");
        self.while_writing(|| {
            for node in self.nodes {
                node.run(&line)?;
            }
            Ok(())
        })
    }

    pub(super) fn migrate_to(&self, target: &Node) -> Result<()> {
        self.while_vms_stay_up(|| {
            for guest in &self.guests {
                let node = guest.wait_until_running(self.nodes)?;
                if node.name != target.name {
                    node.run(&guest.migrate_command(target))?;
                }
            }
            self.wait_until_all_run_on(target)
        })
    }

    pub(super) fn obstacle_to_snapshot(&self, guest: Guest) -> Result<Option<String>> {
        let node = guest.wait_until_running(self.nodes)?;
        if !node.test("qm help snapshot")? {
            return Ok(Some(format!("the qm of {} knows no snapshots", node.name)));
        }
        let can_take_snapshots = guest.can_take_snapshots(node)?;
        let reason = "Proxmox VE offers no snapshots of its volume on this storage";
        Ok((!can_take_snapshots).then(|| reason.to_owned()))
    }

    /// Takes a snapshot, writes on, rolls back, and deletes the snapshot under writes.
    pub(super) fn snapshot(&self, guest: Guest) -> Result<()> {
        let node = guest.wait_until_running(self.nodes)?;
        let run = |verb| node.run(&format!("{} {SNAPSHOT}", guest.command(verb)));

        let (_, blocks) = self.while_writing(|| self.take_copy(guest, || run("snapshot")))?;
        self.return_to_copy(guest, blocks, || run("rollback"))?;
        self.while_writing(|| run("delsnapshot"))?;
        Ok(())
    }

    /// Backs the running guest up, writes on, and restores it in its place.
    pub(super) fn back_up_and_restore(
        &self,
        guest: Guest,
        kills_first_restore: bool,
    ) -> Result<()> {
        let node = guest.wait_until_running(self.nodes)?;
        let vzdump = format!(
            "vzdump {} --storage {BACKUP_STORAGE} --mode snapshot --compress zstd 2>&1",
            guest.id
        );
        let (log, blocks) = self.while_writing(|| self.take_copy(guest, || node.run(&vzdump)))?;
        let archive = log
            .split_once("creating vzdump archive '")
            .and_then(|(_, rest)| rest.split('\'').next())
            .with_context(|| format!("vzdump has named no archive: {log}"))?;

        self.return_to_copy(guest, blocks, || {
            if kills_first_restore {
                kill_restore(node, archive)?;
            }
            node.run(&guest.restore_command(archive))
        })
    }

    /// The guests all run on `node`.
    pub(super) fn maintain(&self, node: &Node) -> Result<()> {
        self.while_vms_stay_up(|| {
            node.run("cias maintenance on")?;
            for guest in &self.guests {
                let found = guest.wait_until_running(self.nodes)?;
                ensure!(found.name != node.name, "{} has not left", guest.name);
            }
            Ok(())
        })?;

        self.while_vms_stay_up(|| {
            node.run("cias maintenance off")?;
            self.wait_until_all_run_on(node)
        })
    }

    pub(super) fn obstacle_to_update(&self) -> Result<Option<String>> {
        // Proxmox's daily job may hold apt's lock for a moment.
        let fetch_lists =
            "apt-get update --error-on=any || { sleep 30 && apt-get update --error-on=any; }";
        let node = node_that_fails(self.nodes, fetch_lists)?;
        Ok(node.map(|node| format!("`apt-get update` on {node} does not reach all repositories")))
    }

    /// Types the command on `node`. That node is told to reboot, so that there is always work.
    pub(super) fn update(&self, node: &Node) -> Result<()> {
        require_only_own_guests(node)?;
        node.run("touch /run/reboot-required")?;
        retry(|| {
            let plan = node.run("cias update --dry-run 2>&1")?;
            ensure!(!plan.contains("only a healthy cluster"), "{plan}");
            Ok(())
        })?;
        let boot = boot_id(node)?;
        let old_lines: usize = node.run(&format!("wc -l <{OPERATIONS_LOG}"))?.parse()?;

        self.while_vms_stay_up(|| {
            let command = "cias update --yes";
            let output = node.output_within(UPDATE_TIMEOUT, command, &[])?;
            // The reboot may end the connection before the command's exit code has arrived.
            if output.code != SSH_FAILED {
                node.require_success(command, &output)?;
            }

            wait_for_new_boot(node, &boot)?;
            wait_for_end_of_update(node, old_lines)?;
            self.wait_until_all_run()
        })
    }

    /// Resets the Master while all guests write on it.
    pub(super) fn reset_master(&self) -> Result<()> {
        let master = retry(|| self.master())?;
        self.migrate_to(master)?;
        let boot = boot_id(master)?;
        require_only_own_guests(master)?;

        self.while_writing(|| {
            show_progress(&format!("resetting {}", master.name));
            // Whether the command has worked shows only in the next boot's id.
            let _ = master.output_within(RESET_COMMAND_TIMEOUT, "reboot --force --no-sync", &[]);
            wait_for_new_boot(master, &boot)?;

            for guest in &self.guests {
                let node = guest.wait_until_running(self.nodes)?;
                show_progress(&format!("{} runs on {}", guest.name, node.name));
            }
            Ok(())
        })
    }

    pub(super) fn obstacle_to_image_check(&self) -> Result<Option<String>> {
        missing_program(self.nodes, &["qemu-img"])
    }

    /// Stops the VM with the qcow2 image, and has QEMU check that image's tables.
    pub(super) fn check_image(&self) -> Result<()> {
        let node = self.stop(QCOW2_VM)?;
        let config = node.run(&QCOW2_VM.command("config"))?;
        let volume = disk_volume(&config).with_context(|| format!("found no disk in {config}"))?;

        let line = format!("qemu-img check -f qcow2 $(pvesm path {volume})");
        let output = node.output(&line)?;
        if output.code != ONLY_LEAKED_CLUSTERS {
            node.require_success(&line, &output)?;
        }
        Ok(())
    }

    /// Returns the guest's node.
    fn stop(&self, guest: Guest) -> Result<&'a Node> {
        let node = guest.wait_until_running(self.nodes)?;
        node.run(&guest.command("stop"))?;
        guest.wait_until_stopped(self.nodes)
    }

    fn master(&self) -> Result<&Node> {
        let status = self.nodes[0].run("cias status")?;
        let names = status.lines().filter_map(|line| {
            let (start, _) = line.split_once(" is the Master")?;
            start.split_whitespace().last()
        });
        let mut masters = names.filter_map(|name| find_node(self.nodes, name).ok());
        masters
            .next()
            .with_context(|| format!("`cias status` names no Master:\n{status}"))
    }

    fn wait_until_all_run(&self) -> Result<()> {
        for guest in &self.guests {
            guest.wait_until_running(self.nodes)?;
        }
        Ok(())
    }

    fn wait_until_all_run_on(&self, wanted: &Node) -> Result<()> {
        self.guests.iter().try_for_each(|guest| {
            retry(|| {
                let found = guest.running_node(self.nodes)?;
                ensure!(
                    found.name == wanted.name,
                    "found {} on {}, wanted it on {}",
                    guest.name,
                    found.name,
                    wanted.name
                );
                Ok(())
            })
        })
    }

    fn writer_of(&self, guest: Guest) -> Option<&BlockWriter<'a>> {
        self.writers.iter().find(|writer| writer.guest == guest)
    }

    /// Runs `command`, which copies the disk of a guest that writes. Returns its output, and what
    /// the copy must hold.
    fn take_copy(
        &self,
        guest: Guest,
        command: impl FnOnce() -> Result<String>,
    ) -> Result<(String, Option<BlocksOfCopy>)> {
        let writer = self.writer_of(guest);
        let before = writer.map_or(0, BlockWriter::confirmed);
        let output = command()?;
        Ok((output, writer.map(|writer| writer.blocks_of_copy(before))))
    }

    /// Stops a guest, has `command` put a copy of its disk back, starts it, and checks its blocks.
    fn return_to_copy(
        &self,
        guest: Guest,
        blocks: Option<BlocksOfCopy>,
        command: impl FnOnce() -> Result<String>,
    ) -> Result<()> {
        let node = self.stop(guest)?;
        command()?;
        node.run(&guest.command("start"))?;
        guest.wait_until_running(self.nodes)?;

        match self.writer_of(guest).zip(blocks) {
            Some((writer, blocks)) => writer.check_return_to(blocks),
            None => Ok(()),
        }
    }

    /// Like [`Self::while_writing`]. A VM that crashes and is started again would pass that.
    fn while_vms_stay_up(&self, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let boots = self.writers.iter().map(BlockWriter::boot);
        let boots = boots.collect::<Result<Vec<_>>>()?;
        self.while_writing(action)?;

        for (writer, boot) in self.writers.iter().zip(boots) {
            let name = writer.guest.name;
            ensure!(
                writer.boot()? == boot,
                "{name} has not stayed up: it has booted again"
            );
        }
        Ok(())
    }

    /// The guests write before, during and after `action`. Then they must read every confirmed block.
    fn while_writing<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let stop = CancelToken::default();
        let outcome = std::thread::scope(|scope| {
            let write =
                |writer: &BlockWriter| writer.write_until(&stop).inspect_err(|_| stop.cancel());
            let mut threads = Vec::new();
            for writer in &self.writers {
                threads.push(scope.spawn(move || write(writer)));
            }

            let outcome = self.between_blocks(&stop, action);
            stop.cancel();
            let ends = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
            join_errors(
                ends.map(|end| end.unwrap_or_else(|_| Err(anyhow!("a writer has crashed")))),
            )?;
            outcome
        })?;

        for writer in &self.writers {
            writer.check()?;
            let (name, count) = (writer.guest.name, writer.confirmed());
            show_progress(&format!("{name} has all of its {count} confirmed blocks"));
        }
        Ok(outcome)
    }

    fn between_blocks<T>(
        &self,
        stop: &CancelToken,
        action: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.wait_for_blocks(stop)?;
        let outcome = action()?;
        self.wait_for_blocks(stop)?;
        Ok(outcome)
    }

    fn wait_for_blocks(&self, stop: &CancelToken) -> Result<()> {
        let goal = |writer: &BlockWriter| writer.confirmed() + BLOCKS_AROUND_ACTION;
        let goals: Vec<usize> = self.writers.iter().map(goal).collect();

        for (writer, goal) in self.writers.iter().zip(goals) {
            let reached = wait::until(WRITE_TIMEOUT, || {
                ensure!(!stop.is_cancelled(), "a guest has failed");
                Ok((writer.confirmed() >= goal).then_some(()))
            })?;
            if reached.is_none() {
                // A writer that waits for an answer keeps its channel, which has the guest's output.
                stop.cancel();
                return Err(writer.silence());
            }
        }
        Ok(())
    }
}

/// Kills a restore of the stopped [`RAW_VM`] that has begun to write the disk.
fn kill_restore(node: &Node, archive: &str) -> Result<()> {
    // Proxmox's task leaves the command's session, so only a control group has all its processes.
    let unit = "cias-exercise-restore";
    let log = format!("/run/{unit}.log");
    node.run(&format!(
        "systemd-run --collect --unit {unit} --property StandardOutput=truncate:{log} \
         {} --bwlimit {SLOW_RESTORE_RATE}",
        RAW_VM.restore_command(archive)
    ))?;

    let is_active = format!("systemctl is-active --quiet {unit}");
    let printed = node.run(&format!(
        "while {is_active} && ! grep -qs '^map ' {log}; do sleep 0.2; done; \
         {is_active} && echo 'was killed'; systemctl kill --signal KILL {unit}; \
         while {is_active}; do sleep 0.2; done; cat {log}; rm {log}"
    ))?;

    let config = node.run(&RAW_VM.command("config"))?;
    ensure!(
        printed.starts_with("was killed") && disk_volume(&config).is_none(),
        "the restore has ended before it could be killed:\n{printed}\n{config}"
    );
    node.run(&RAW_VM.command("unlock"))?;
    Ok(())
}

fn disk_volume(vm_config: &str) -> Option<&str> {
    let mut lines = vm_config.lines();
    let drive = lines.find_map(|line| line.strip_prefix("scsi0: "))?;
    drive.split(',').next()
}

fn boot_id(node: &Node) -> Result<String> {
    node.run("cat /proc/sys/kernel/random/boot_id")
}

fn wait_for_new_boot(node: &Node, old_boot: &str) -> Result<()> {
    retry(|| {
        ensure!(boot_id(node)? != old_boot, "{} has not rebooted", node.name);
        Ok(())
    })
}

/// After its reboot, `node` goes on with the update by itself, and logs that below `old_lines`.
fn wait_for_end_of_update(node: &Node, old_lines: usize) -> Result<()> {
    let print_log = format!("tail -n +{} {OPERATIONS_LOG}", old_lines + 1);
    let end = wait::until_with_pause(UPDATE_TIMEOUT, Duration::from_secs(5), || {
        // A node that has just booted may not answer each time.
        let log = node.run(&print_log).unwrap_or_default();
        if let Some(line) = log.lines().find(|it| it.contains("the update has stopped")) {
            bail!("{}: {line}", node.name);
        }
        Ok(log.contains("the update is finished").then_some(()))
    })?;
    end.with_context(|| {
        format!(
            "the update does not end: see {OPERATIONS_LOG} on {}",
            node.name
        )
    })
}
