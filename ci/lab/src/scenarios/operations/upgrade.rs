//! A cluster of the last release gets today's package, by that release's own `cias upgrade` and by
//! `dpkg -i`, and then today's `MooseFS` with new mounts. Guests write throughout.

mod mounts;
mod new_defaults;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cias_builder::payload::node_package::{self, InitFlavour};
use cias_builder::payload::shipped::{MirrorArgs, ShippedPackage, obtain_packages};
use cias_host::interrupt::Interrupt;
use cias_platform::Platform;
use storage_lab::Pace;

use super::repair::write_to_own_copy;
use super::{assert_runs_on, storage_key};
use crate::context::{EARLIER_RELEASE_DIR, Lab};
use crate::net::LabNetwork;
use crate::node_shell::{define_guest_command, set_copies_command};
use crate::rack::{DiskWriters, GuestDisks, GuestTraces, NODE_NAMES, Rack};

const TODAYS_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Expands to the number of a node's daemons that run a replaced program.
const OUTDATED_DAEMONS: &str = "$(for pid in $(pgrep -P 1 -x cias-firstboot); do readlink /proc/$pid/exe; done | grep -c deleted)";

const UPGRADE_MOOSEFS: &str = "cias upgrade /root/moosefs.deb --yes";

/// `cias upgrade` gives `dpkg-deb` two minutes to pack the installed program. An unoptimised one is
/// several times as large as a release's, and a container has a small share of a busy processor.
/// Level 1 of gzip takes a tenth of the time.
const QUICK_DPKG_DEB: &str =
    "#!/bin/sh\nDPKG_DEB_COMPRESSOR_LEVEL=1 exec /usr/bin/dpkg-deb \"$@\"\n";

/// Each server's VM on `MooseFS`, which can migrate live.
const GUESTS: [u32; 3] = [101, 102, 103];

/// A part of each finding about the last release's package or mount.
const LOSS_RISK: &str = "a power cut can lose writes";

/// Succeeds on a node whose daemons of `MooseFS` all run the installed programs.
const RUNS_INSTALLED_MOOSEFS: &str = "pgrep -x mfschunkserver && ! for pid in $(pgrep -x 'mfsmaster|mfsmetalogger|mfschunkserver'); do readlink /proc/$pid/exe; done | grep deleted";

/// Creates chunks until a write fails, and prints its process id. An old mount fails at once if the
/// metadata server takes a restarting chunkserver for a full one.
const CREATE_CHUNKS: &str = "while dd if=/dev/zero of=/mnt/mfs/a/new count=1 conv=fsync 2>/root/creator.log; do sleep 0.2; done </dev/null &>/dev/null & echo $!";

pub(crate) fn run(lab: &Lab) -> Result<()> {
    with_earlier_cluster(lab, "upgrade", 3, |rack, version| {
        rack.expect_no_reset(|| upgrade_three_nodes(rack, version))?;
        rack.wait_on_each("! grep 'frozen were {1' /var/log/cias/master.log")
    })
}

/// A single node has no election, no other chunkserver that serves meanwhile, and no node that could
/// take its guests.
pub(crate) fn run_alone(lab: &Lab) -> Result<()> {
    with_earlier_cluster(lab, "upgrade-alone", 1, |rack, _| upgrade_one_node(rack))
}

pub(super) fn speed_up_packing(rack: &Rack) -> Result<()> {
    for server in &rack.servers {
        server.write_file("/usr/sbin/dpkg-deb", 0o755, QUICK_DPKG_DEB)?;
    }
    Ok(())
}

fn upgrade_one_node(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let writers = start_writers(rack)?;
    let read_processes = || server.run("pgrep -xo mfsmount && pgrep -of '^guest-101/kvm'");
    let processes = read_processes()?;
    server.run("cias upgrade /root/new.deb --yes")?;

    let creator = server.run(CREATE_CHUNKS)?;
    let results = [
        "runs MooseFS",
        "keeps its mount: its guests have no other node",
        "the previous mfsmount still serves VM 101",
    ];
    rack.run_and_show(0, &format!("{UPGRADE_MOOSEFS} --force"), &results)?;
    server.run(&format!("cat /root/creator.log && kill {creator}"))?;
    server.run(RUNS_INSTALLED_MOOSEFS)?;
    stop_writers(rack, writers)?;

    rack.wait_for_guest_writes(0, GUESTS[0])?;
    ensure!(
        read_processes()? == processes,
        "the guest or its mount was restarted"
    );
    wait_for_findings(rack, "no key yet, because its mount cannot prove", 1)?;
    storage_key::check_nobody_is_served(rack, 0)?;
    mounts::follow_advice_of_lone_node(rack)?;
    storage_key::wait_until_required(rack)?;
    storage_key::check_nobody_is_refused(rack, 0)
}

fn start_writers(rack: &Rack) -> Result<DiskWriters> {
    let writers = DiskWriters::start(rack, &[0], Pace::Slow, 1)?;
    writers.wait_for_flushes(rack)?;
    Ok(writers)
}

fn stop_writers(rack: &Rack, writers: DiskWriters) -> Result<()> {
    writers.wait_for_flushes(rack)?;
    let figures = writers.stop_and_check(rack)?;
    rack.note(&format!("no flushed write is lost: {figures:?}"));
    Ok(())
}

/// Each of the [`GUESTS`] runs on its own server.
fn check_guests_write(rack: &Rack) -> Result<()> {
    for (index, id) in GUESTS.into_iter().enumerate() {
        rack.wait_for_guest_writes(index, id)?;
    }
    Ok(())
}

/// Waits until the doctor prints at least `count` lines that match `pattern`.
fn wait_for_findings(rack: &Rack, pattern: &str, count: usize) -> Result<()> {
    rack.wait_on(0, &format!("said=$(cias doctor --patient); echo \"$said\"; [ $(grep -c '{pattern}' <<<\"$said\") -ge {count} ]"))
}

/// Upgrades `MooseFS` from the second server, and kills the command once it has printed a line that
/// matches `pattern`.
fn interrupt_upgrade(rack: &Rack, pattern: &str) -> Result<()> {
    let line = format!(
        ": >/root/upgrade.log; {UPGRADE_MOOSEFS} </dev/null &>>/root/upgrade.log & \
         while kill -0 $! && ! grep -q '{pattern}' /root/upgrade.log; do sleep 0.1; done; \
         cat /root/upgrade.log; kill -KILL $!"
    );
    rack.run_and_show(1, &line, &[])
}

/// Runs `upgrade` on `count` nodes of the last release, and gives it that version.
fn with_earlier_cluster(
    lab: &Lab,
    name: &'static str,
    count: usize,
    upgrade: impl FnOnce(&Rack, &str) -> Result<()>,
) -> Result<()> {
    let (earlier_lab, version) = lab.of_earlier_release(Path::new(EARLIER_RELEASE_DIR))?;
    let package = todays_package(lab)?;
    let (_, moosefs) = obtain_packages(
        &[ShippedPackage::MooseFs],
        &MirrorArgs::default(),
        &Interrupt::default(),
    )?
    .remove(0);

    let net = LabNetwork::new()?;
    let mut rack = Rack::new(&earlier_lab, &net, name)?;
    let closed_site = rack.site.clone();
    if count > 1 {
        new_defaults::leave_keys_out(&mut rack.site);
    }
    rack.grow_to(count)?;
    rack.site = closed_site;
    for server in &rack.servers {
        server.write_file("/root/new.deb", 0o600, &package)?;
        server.write_file("/root/moosefs.deb", 0o600, &moosefs)?;
    }
    speed_up_packing(&rack)?;
    rack.note(&format!("a cluster of {version}"));

    let guests = &GUESTS[..count];
    for (index, &id) in guests.iter().enumerate() {
        rack.create_guest(index, id, GuestDisks::Shared)?;
    }
    upgrade(&rack, &version)?;
    for &id in guests {
        let pause = GuestTraces::default().check_continuity(&rack, id)?;
        rack.note(&format!(
            "guest {id} has lost no block, and has waited at most {pause:?}"
        ));
    }

    if count > 1 {
        rack.grow_to(count + 1)?;
        rack.wait_until_joined(count + 1)?;
        wait_for_findings(&rack, "no key, because this node cannot prove one", 1)?;
        rack.note(&format!("the media of {version} have added a server"));
    }
    Ok(())
}

fn todays_package(lab: &Lab) -> Result<Vec<u8>> {
    let flavour = match lab.platform() {
        Platform::Pve3 => InitFlavour::SysVinit,
        Platform::Pve9 => InitFlavour::Systemd,
    };
    let program = &lab.programs.firstboot;
    let bytes = std::fs::read(program).with_context(|| format!("reading {}", program.display()))?;
    node_package::assemble_with(flavour, bytes, TODAYS_VERSION, 1)?.to_bytes()
}

fn upgrade_three_nodes(rack: &Rack, version: &str) -> Result<()> {
    rack.wait_until_joined(3)?;
    let writers = start_writers(rack)?;

    keeping_metadata_server(rack, || {
        run_cias_upgrade(rack, "/root/new.deb", TODAYS_VERSION)
    })?;
    // Before the upgrade of MooseFS, whose new mounts then get the password.
    keeping_metadata_server(rack, || new_defaults::take_all(rack))?;
    keeping_metadata_server(rack, || refuse_differing_copies(rack))?;
    upgrade_moosefs(rack, writers)?;

    let writers = start_writers(rack)?;
    keeping_metadata_server(rack, || {
        check_upgraded(rack)?;
        run_cias_upgrade(rack, "--back", version)?;
        storage_key::check_withdrawn(rack)?;
        install_by_hand(rack, 1)
    })?;
    rack.servers[1].run_expecting(UPGRADE_MOOSEFS, 5, &["has an older version"])?;
    move_role_between_releases(rack)?;
    move_guests_between_releases(rack)?;

    keeping_metadata_server(rack, || {
        install_by_hand(rack, 0)?;
        install_by_hand(rack, 2)?;
        check_upgraded(rack)
    })?;
    stop_writers(rack, writers)
}

/// The new metadata server would keep either of two copies that differ, so the upgrade does not begin.
fn refuse_differing_copies(rack: &Rack) -> Result<()> {
    let file = "/mnt/mfs/a/differing";
    let server = &rack.servers[1];
    let on_each_node = set_copies_command(3, file);
    rack.wait_on(1, &format!(
        ": >{file} && {on_each_node} && echo text | dd of={file} conv=fsync && mfsfileinfo {file} | grep 'copy 3'"
    ))?;
    server.run(&write_to_own_copy(file))?;

    server.run_expecting(UPGRADE_MOOSEFS, 5, &["differing: bytes 0-4 differ between"])?;
    server.run(&format!("rm {file}"))?;
    Ok(())
}

/// The doctor asks for the upgrade until it is complete, and a command that was killed is continued.
fn upgrade_moosefs(rack: &Rack, writers: DiskWriters) -> Result<()> {
    wait_for_findings(rack, &format!("{LOSS_RISK}.*cias upgrade"), 3)?;
    mounts::start_unmovable_guests(rack)?;
    mounts::check_plan(rack)?;

    interrupt_upgrade(rack, "restarts an old chunkserver")?;
    wait_for_findings(rack, "still runs the previous mfschunkserver", 1)?;

    // The writers cannot move, so they end before the first node's turn does.
    interrupt_upgrade(rack, "[0-9] replaces its mount$")?;
    stop_writers(rack, writers)?;
    for server in &rack.servers {
        server.run(RUNS_INSTALLED_MOOSEFS)?;
        server.run("id mfs && ls /sbin/mount.moosefs /etc/mfs/mfshdd.cfg")?;
    }

    mounts::resume_without_stopping_guests(rack)?;
    mounts::finish_by_stopping_guests(rack)?;

    // Another node may have won the new term.
    rack.wait_on(0, "cias switch && cias release")?;
    check_guests_write(rack)
}

/// Runs `work`, during which the founder must stay the Master with the same metadata server.
fn keeping_metadata_server(rack: &Rack, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let read_pid = || rack.servers[0].run("pgrep -xo mfsmaster");
    let before = read_pid()?;
    work()?;
    ensure!(read_pid()? == before, "the metadata server was restarted");
    Ok(())
}

fn run_cias_upgrade(rack: &Rack, argument: &str, wanted_version: &str) -> Result<()> {
    let results = [0, 1, 2].map(|index| format!("{} has {wanted_version}", NODE_NAMES[index]));
    rack.run_and_show(
        1,
        &format!("cias upgrade {argument} --yes"),
        &results.each_ref().map(String::as_str),
    )?;
    rack.wait_on_each(&format!("[ {OUTDATED_DAEMONS} = 0 ]"))?;
    check_guests_write(rack)
}

fn install_by_hand(rack: &Rack, index: usize) -> Result<()> {
    rack.servers[index].run("dpkg -i /root/new.deb")?;
    rack.wait_on(
        index,
        &format!("[ {OUTDATED_DAEMONS} = 0 ] && [ -e /run/cias/guard.json ] && cias run"),
    )?;
    rack.note(&format!("server {index} has today's package"));
    check_guests_write(rack)
}

/// The nodes are healthy, and have what a new installation would have.
fn check_upgraded(rack: &Rack) -> Result<()> {
    storage_key::wait_until_required(rack)?;
    storage_key::check_nobody_is_refused(rack, 1)?;
    rack.wait_until_healthy(3)?;
    rack.wait_on(
        0,
        &format!("[ $(cias status | grep -c ' online  *{TODAYS_VERSION}$') = 3 ]"),
    )?;
    rack.wait_on_each(&format!(
        "{} | grep -F '\"online\"'",
        rack.shell().print_status_page("/status.json")
    ))?;
    rack.wait_on_each("grep enable_script_security /etc/keepalived/keepalived.conf")?;

    if rack.platform == Platform::Pve3 {
        rack.wait_on_each(
            "iptables -S INPUT | grep cias-access && grep -x 'UseDNS no' /etc/ssh/sshd_config",
        )?;
        rack.wait_on_each("grep ' /data/disk1 ext4 noatime,nofail' /etc/fstab")?;
    }
    Ok(())
}

/// The only upgraded node is elected by two of the earlier release, and then hands the role back to
/// one of them.
fn move_role_between_releases(rack: &Rack) -> Result<()> {
    for index in [1, 0] {
        rack.wait_on(index, "cias switch && cias release && pgrep -x mfsmaster")?;
        rack.wait_on(
            2,
            &format!(
                "cias status | grep '{} is the Master.*3 of 3 voters'",
                NODE_NAMES[index]
            ),
        )?;
        check_guests_write(rack)?;
        rack.note(&format!("server {index} is the Master of a mixed cluster"));
    }
    Ok(())
}

/// The upgraded server and one of the earlier release each have a maintenance. On Proxmox VE 9,
/// ha-manager moves a local disk from one to the other, which the receiver is then asked to sync.
fn move_guests_between_releases(rack: &Rack) -> Result<()> {
    for (id, from, to) in [(106, 2, 1), (107, 1, 2)] {
        let server = &rack.servers[from];
        let mut results = vec![format!("guest {} is on", GUESTS[from])];
        if rack.has_ha_manager() {
            start_guest_with_rule(rack, id, from, to)?;
            results.push(format!(
                "guest {id} is on {}, as ha-manager",
                NODE_NAMES[to]
            ));
        }

        let results: Vec<&str> = results.iter().map(String::as_str).collect();
        rack.run_and_show(from, "cias maintenance on", &results)?;
        rack.run_and_show(from, "cias maintenance off", &[])?;
        check_guests_write(rack)?;

        if rack.has_ha_manager() {
            assert_runs_on(rack, id, from)?;
            server.run(&format!(
                "rm /etc/pve/ha/rules.cfg && ha-manager remove vm:{id}"
            ))?;
            rack.wait_on(from, &format!("! grep vm:{id} /etc/pve/ha/manager_status"))?;
            server.run(&format!("qm stop {id} && qm destroy {id}"))?;
        }
    }
    Ok(())
}

/// Starts a VM with a local disk, whose HA rule prefers the server `home` and allows only one `other`.
fn start_guest_with_rule(rack: &Rack, id: u32, home: usize, other: usize) -> Result<()> {
    let server = &rack.servers[home];
    let define = define_guest_command(id, "local", "-name idle");
    // Without "Start at boot", the agent does not add the resource again after its removal.
    server.run(&format!(
        "{define} && qm set {id} -onboot 0 && ha-manager add vm:{id}"
    ))?;
    rack.wait_until_guest_protected(id)?;

    let nodes = format!("{}:2,{}:1", NODE_NAMES[home], NODE_NAMES[other]);
    let rule = format!("node-affinity: pair\n\tresources vm:{id}\n\tnodes {nodes}\n\tstrict 1\n");
    server.run(&format!("echo '{rule}' >/etc/pve/ha/rules.cfg"))?;
    Ok(())
}
