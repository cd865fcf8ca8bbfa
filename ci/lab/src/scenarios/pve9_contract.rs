//! The contract of the stand-ins for Proxmox VE 9, on servers with systemd and the real corosync:
//! each recorded command gives the recorded output and exit code. None of our programs runs.

#[path = "../../../pve-standins/tests/transcripts/pve-9/reader.rs"]
mod transcripts;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cias_platform::init::units;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::LabNetwork;
use crate::rack::{Rack, RackServer};
use crate::wait;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "pve9-contract",
    description: "the stand-ins for Proxmox VE 9 create, join and shrink a cluster as the transcripts of the real programs say",
    image: ImageVariant::Pve9,
    run,
};

/// The transcript of storages and guests, all of which the stand-ins' own tests replay.
const STORAGE_TRANSCRIPT: u8 = 3;
const COROSYNC_ALONE: &str = "it shows only corosync, which is real";

/// The other records that are not replayed: transcript, line and reason.
const NOT_REPLAYED: [(u8, usize, &str); 6] = [
    (1, 3, "the stand-ins' database is not SQLite"),
    (1, 11, "it shows only chattr"),
    (
        1,
        80,
        "it is a race with pmxcfs, which a busy machine loses",
    ),
    (4, 143, COROSYNC_ALONE),
    (4, 149, COROSYNC_ALONE),
    (4, 153, COROSYNC_ALONE),
];

/// The recorded nodes started nothing by themselves, and had no name server to wait for.
const PREPARE: &str = "systemctl mask -q --now rpcbind.{socket,service} && systemctl disable -q pve{daemon,proxy,statd,scheduler} spiceproxy \
    pve-{cluster,guests,firewall,ha-crm,ha-lrm} && systemctl disable -q --now chrony && \
    echo 'options timeout:0' >/etc/resolv.conf && rm /var/lib/cias/held /var/lib/pve-cluster/config.db && \
    create_pmxcfs_db /root/first /var/lib/pve-cluster/config.db";

const WANTING_UNIT: &str = "[Unit]\nWants=pve-cluster.service\nAfter=pve-cluster.service\n\
    [Service]\nType=oneshot\nExecStart=/usr/bin/true\n";

struct Replay<'n> {
    rack: Rack<'n>,
    replayed: Vec<(u8, usize)>,
}

fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    for number in 1..=3 {
        boot_without_our_units(rack.add_server()?, number)?;
    }
    rack.wait_on_each("systemctl is-active multi-user.target")?;
    for server in &rack.servers {
        server.run(PREPARE)?;
    }

    let mut replay = Replay {
        rack,
        replayed: Vec::new(),
    };
    replay.records(1, &[17, 23, 29, 45, 49, 55, 87, 148])?;
    replay.join()?;
    replay.loss_and_removal()?;

    for record in transcripts::all() {
        let place = (record.file, record.line);
        let is_listed = NOT_REPLAYED.iter().any(|entry| (entry.0, entry.1) == place);
        ensure!(
            record.file == STORAGE_TRANSCRIPT || replay.replayed.contains(&place) != is_listed,
            "the record {place:?} must be either replayed or in NOT_REPLAYED"
        );
    }
    Ok(())
}

fn boot_without_our_units(server: &RackServer<'_>, number: u8) -> Result<()> {
    // An empty file masks a unit.
    for (link, _) in units::links() {
        let name = link.rsplit('/').next().unwrap_or_default();
        server.write_file(&format!("/etc/systemd/system/{name}"), 0o644, "")?;
    }
    server.write_file("/etc/systemd/system/wants-it.service", 0o644, WANTING_UNIT)?;
    for (name, text) in transcripts::FIRST_FILES {
        server.write_file(&format!("/root/first/{name}"), 0o644, text)?;
    }

    let address = format!("10.254.0.{number}");
    let interfaces = format!(
        "auto lo\niface lo inet loopback\nauto bond0\niface bond0 inet static\n  address {address}/24\n"
    );
    server.write_file("/etc/network/interfaces", 0o644, interfaces)?;
    // The first node gets its name in the transcript.
    if number > 1 {
        server.write_file("/etc/hostname", 0o644, format!("node{number}\n"))?;
        let hosts = format!("127.0.0.1 localhost\n{address} node{number}\n");
        server.write_file("/etc/hosts", 0o644, hosts)?;
    }
    server.power_on()
}

impl Replay<'_> {
    /// Replays the records in these lines of a transcript.
    fn records(&mut self, file: u8, lines: &[usize]) -> Result<()> {
        // The recorded pauses grow like all of the lab's deadlines.
        let factor = wait::scaled(Duration::from_secs(1)).as_secs_f64().ceil();
        let prefix = format!(
            "exec 2>&1; sleep() {{ for _ in $(seq {factor}); do command sleep $1; done; }}"
        );

        for &line in lines {
            let record = transcripts::record(file, line);
            let number: usize = record.node.trim_start_matches("node").parse()?;
            let server = &self.rack.servers[number - 1];
            let output = server.output(&format!("{prefix}; {}", record.command))?;
            if let Some(difference) = record.difference(output.code, &output.stdout) {
                bail!("{difference}");
            }
            self.replayed.push((file, line));
        }
        self.rack
            .note(&format!("transcript {file}, lines {lines:?}"));
        Ok(())
    }

    fn join(&mut self) -> Result<()> {
        for server in &self.rack.servers[1..] {
            server.run("systemctl enable -q --now pve-cluster")?;
            server.run(
                "mkdir -p /root/.ssh && ssh-keygen -t rsa -b 2048 -N '' -f /root/.ssh/id_rsa",
            )?;
        }
        self.records(2, &[5, 11])?;

        let founder = &self.rack.servers[0];
        let host_keys = founder.run("sed 's/^/10.254.0.1 /' /etc/ssh/ssh_host_*_key.pub")?;
        for server in &self.rack.servers[1..] {
            let key = server.run("cat /root/.ssh/id_rsa.pub")?;
            founder.run(&format!("echo '{key}' >>/etc/pve/priv/authorized_keys"))?;
            server.write_file("/root/.ssh/known_hosts", 0o600, format!("{host_keys}\n"))?;
        }
        self.records(2, &[19, 25, 37])?;

        self.rack
            .wait_on_each("[ $(grep -c '\"online\": 1' /etc/pve/.members) = 3 ]")?;
        self.records(2, &[50, 88, 102, 106, 110, 116, 122])
    }

    fn loss_and_removal(&mut self) -> Result<()> {
        self.rack.servers[0].run(
            "cd /etc/pve/nodes && touch node1/qemu-server/10{1,3}.conf node2/qemu-server/102.conf",
        )?;
        self.rack.sync_disks()?;
        self.rack.servers[2].power_off()?;
        self.records(4, &[5, 19, 26, 30, 34, 39])?;

        self.rack.servers[2].power_on()?;
        self.records(4, &[60, 74, 82])?;
        self.records(7, &[3, 13, 20, 24])?;

        self.rack.servers[1].power_off()?;
        self.records(4, &[97, 103, 106, 110, 114, 120, 128, 135])
    }
}
