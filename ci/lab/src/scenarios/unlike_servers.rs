//! Three servers whose entries choose their data disks, and their addresses in a second network.

use std::fmt::Write;

use anyhow::Result;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::LabNetwork;
use crate::rack::Rack;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "unlike-servers",
    description: "Proxmox VE 9: three servers whose entries name their data disks, and their addresses for corosync, migrations and MooseFS",
    image: ImageVariant::Pve9,
    run,
};

const NETWORK: &str = "[[networks]]\nname = 'backend'\nports = ['enp2s0']\nsubnet = '172.16.0.0/16'\n\
                       carries = ['corosync', 'migration', 'moosefs']\n";

/// Each server's address in the LAN, its other address, and its data disk. The last has no such disk.
const SERVERS: [(&str, &str, &str); 3] = [
    ("10.254.0.1", "172.16.200.30", "LAB-0-xvdb"),
    ("10.254.1.1", "172.16.200.20", "LAB-1-xvdb"),
    ("10.254.1.2", "172.16.200.10", "ELSEWHERE"),
];

fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    let mut site = format!("{}{NETWORK}", rack.site);
    for (number, (address, other, disk)) in SERVERS.iter().enumerate() {
        writeln!(
            site,
            "[[nodes.machine]]\nserial = 'LAB-{number}'\naddress = '{address}'\n\
             other_addresses = ['{other}']\ndisks.match = ['serial={disk}']"
        )?;
    }
    rack.site = site.parse()?;
    rack.add_second_switch()?;
    for _ in SERVERS {
        rack.add_server()?.power_on()?;
    }
    rack.wait_until_joined(SERVERS.len())?;

    rack.wait_for_corosync_links(2)?;
    rack.wait_on_each("grep '^migration:.*172.16.0.0/16' /etc/pve/datacenter.cfg")?;
    for (index, (address, other, _)) in SERVERS.iter().enumerate() {
        rack.wait_on(
            index,
            &format!("ip address show bond1 | grep -F ' {other}/16'"),
        )?;
        rack.wait_on_each(&format!(
            "grep -w 'ring1_addr: {other}' /etc/pve/corosync.conf"
        ))?;
        let route = format!("ip route show table 7320 | grep -w '{address} via {other}'");
        rack.wait_on((index + 1) % SERVERS.len(), &route)?;
    }
    rack.wait_on(
        0,
        "said=$(cias doctor --patient); echo \"$said\"; ! grep -q 'network backend' <<<\"$said\"",
    )?;

    for server in &rack.servers[..2] {
        server.run("grep '^/dev/xvdb /data/disk1 ' /proc/mounts")?;
    }
    let spared = &rack.servers[2];
    spared.run(
        "cmp --bytes 4M /dev/xvdb /dev/zero && cias disk list | grep 'xvdb.*does not name it'",
    )?;

    let change = "sed s/172.16.200.10/172.16.200.11/ /etc/cias/site.toml >/root/new.toml && \
                  chmod 600 /root/new.toml && cias site apply --yes /root/new.toml 2>&1";
    rack.servers[0].run_expecting(change, 5, &["would lose 172.16.200.10"])?;
    Ok(())
}
