//! Installation by hand: a person installs Proxmox VE by the stock label, and then runs `cias
//! setup`.

use std::io::Read;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_builder::formats::iso9660::{IsoEntry, IsoImage};

use super::Lab;
use super::install_run::{ADDRESS, BOOT, InstallRun};
use super::person::{ByHand, LET_IN};
use crate::guest::{self, Guest};
use crate::harness::ssh_node::Node;
use crate::site::FOUNDER;

/// `cias setup` as the original plan has it: with a file as the argument.
const SETUP: &str = "dlll_cias-setup.sh /root/site.toml";

/// The nodes' addresses and names by the address plan: the founder's, and the first that it
/// assigns.
const NODES: [(&str, &str); 2] = [
    (ADDRESS, "pve-rack-a-0-1"),
    ("10.254.1.1", "pve-rack-a-1-1"),
];

/// One becomes the founder, and the other joins it.
pub fn manual_setup(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "manual-setup", FOUNDER, |_| ())?;
    run.put_foreign_data()?;
    let servers = [
        ByHand::first(&run, "byhand", "10.1.2.3"),
        ByHand::second(&run, "another", "10.1.2.4")?,
    ];
    {
        let mut guests = servers
            .iter()
            .map(|server| server.types_the_label(&run))
            .collect::<Result<Vec<_>>>()?;
        for (server, guest) in servers.iter().zip(&mut guests) {
            server.fills_the_pages(guest)?;
        }
        for guest in &mut guests {
            ByHand::is_installed(guest)?;
        }
    }

    let mut guests = servers
        .iter()
        .map(|server| server.logs_in(&run))
        .collect::<Result<Vec<_>>>()?;
    for server in &servers {
        is_the_persons(&run, server)?;
        let site = std::fs::read_to_string(&run.site.file).context("reading the lab's site")?;
        server.takes(&run, "umask 077 && cat >/root/site.toml", &site, "")?;
    }

    gets_the_package(&run, &servers[0])?;
    refuses_without_a_person(&run, &servers[0])?;
    for guest in &guests {
        let console = guest.console();
        let since = console.rsplit(LET_IN).next().unwrap_or_default();
        ensure!(
            !since.contains("cias"),
            "the console is the person's, and it said: {since}"
        );
    }

    // The joining server's setup ends with 6 (try later); its agent continues once the Master
    // assigns an address.
    for (number, code) in [0, 6].into_iter().enumerate() {
        sets_up(&mut guests[number], code)?;
        let node = node(&run, NODES[number].0);
        guest::all(&mut guests, "node that is done", BOOT, |_| {
            Ok(node.is_done()?.then_some(()))
        })?;
    }
    for ((address, name), disks) in NODES.into_iter().zip(["2", "1"]) {
        is_node(&node(&run, address), name, disks)?;
    }

    // After a forced power-off both come up as nodes by themselves.
    for (address, _) in NODES {
        node(&run, address)
            .ask("nohup sh -c 'sleep 1; poweroff -f' >/dev/null 2>&1 </dev/null &")?;
    }
    for guest in &mut guests {
        guest.wait_for_end(BOOT)?;
    }
    drop(guests);

    let mut guests = servers
        .iter()
        .map(|server| server.starts(&run))
        .collect::<Result<Vec<_>>>()?;
    for (address, name) in NODES {
        let node = node(&run, address);
        guest::all(&mut guests, &format!("done at {address}"), BOOT, |_| {
            Ok(node.is_done()?.then_some(()))
        })?;
        node.equals("hostname", name)?;
    }
    Ok(())
}

fn node<'a>(run: &'a InstallRun, address: &'a str) -> Node<'a> {
    Node {
        net: &run.net,
        key: &run.site.key,
        address,
    }
}

/// Without `cias setup` a server stays the person's: Proxmox VE runs under the name that they gave,
/// and no disk was touched.
fn is_the_persons(run: &InstallRun, server: &ByHand) -> Result<()> {
    server.says(run, "test -L /etc/pve/local && hostname", server.name)?;
    server.says(run, "ls /sys/class/net/vmbr0/brif", "eth0")?;
    server.says(
        run,
        "ls /etc/cias; test ! -e /var/lib/cias/held && grep -c ' /data' /proc/mounts || true",
        "0",
    )?;
    server.says(
        run,
        "readlink /usr/sbin/dlll_cias-setup.sh",
        "cias-firstboot",
    )
}

/// Removes the package and installs it on the running system, as after an installation from the
/// stock ISO.
fn gets_the_package(run: &InstallRun, server: &ByHand) -> Result<()> {
    let image = IsoImage::open(&run.iso)?;
    let is_ours = |entry: &&IsoEntry| entry.path.starts_with("/proxmox/packages/cias-firstboot_");
    let entry = image
        .children("/proxmox/packages")
        .find(is_ours)
        .context("finding our package")?;
    let mut package = Vec::new();
    image
        .reader(entry)?
        .read_to_end(&mut package)
        .context("reading our package")?;

    let remove_and_upload = "dpkg -P cias-firstboot >&2 && test ! -e /usr/sbin/cias-firstboot && base64 -d >/root/cias.deb";
    server.takes(run, remove_and_upload, &STANDARD.encode(package), "")?;
    server.says(
        run,
        "dpkg -i /root/cias.deb >&2 && readlink /usr/sbin/dlll_cias-setup.sh",
        "cias-firstboot",
    )
}

/// Without --yes and without a terminal nothing begins.
fn refuses_without_a_person(run: &InstallRun, server: &ByHand) -> Result<()> {
    let refused = run.net.ssh(server.address, &run.site.key, SETUP, "")?;
    ensure!(
        refused.code == 5,
        "found exit code {}, wanted 5: {}{}",
        refused.code,
        refused.stdout,
        refused.stderr
    );
    server.says(
        run,
        "test ! -e /var/lib/cias/journal.json && hostname",
        server.name,
    )
}

/// The person reads the plan and presses Enter, and the command ends with `code`.
fn sets_up(guest: &mut Guest, code: u8) -> Result<()> {
    guest.send(&format!("{SETUP}; echo SETUP-$((6 * 7))-$?\n"))?;
    guest.wait_for("Press Enter to do all this", BOOT)?;
    guest.send("\n")?;
    guest.wait_for(&format!("SETUP-42-{code}"), BOOT)
}

/// The node has its name and network by the plan, nothing that the person set, and sees both nodes.
fn is_node(node: &Node, name: &str, disks: &str) -> Result<()> {
    node.equals("hostname", name)?;
    node.equals("mount | grep -c ' on /data/.* type ext3 '", disks)?;
    node.equals("readlink /etc/pve/local", &format!("nodes/{name}"))?;
    node.equals("ls /etc/pve/nodes", &NODES.map(|(_, name)| name).join("\n"))?;
    node.equals("ls /sys/class/net/vmbr0/brif", "bond0")?;
    node.equals("cat /sys/class/net/bond0/bonding/slaves", "eth0 eth1")?;
    node.equals("ip -4 -o addr show | grep -c ' 10.1.2.' || true", "0")?;
    node.equals(
        "test -f /var/lib/pve-cluster/config.db.before-cias && stat -c %a /etc/cias/site.toml",
        "600",
    )
}
