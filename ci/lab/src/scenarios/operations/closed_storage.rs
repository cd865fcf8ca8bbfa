//! A site with open storage follows docs/how-to/close-the-storage.md while guests write. Then a node
//! joins, and the Master dies and is removed.

use anyhow::{Result, ensure};
use cias_platform::Platform;
use storage_lab::Pace;
use toml_edit::{Array, DocumentMut, value};

use super::storage_key;
use crate::context::Lab;
use crate::harness::cluster::NODE_ADDRESSES;
use crate::net::LabNetwork;
use crate::rack::{DiskWriters, GuestDisks, GuestTraces, Guide, NODE_NAMES, Rack};

const GUEST: u32 = 101;

/// The server with the guest and the [`MACHINES`].
const HOST: usize = 1;

const CLIENT_ADDRESS: &str = "10.0.7.7";

/// The network namespaces that stand in for other machines, each with its bridge and address.
const MACHINES: [(&str, &str, &str); 3] = [
    ("stranger", "vmbr0", "10.254.1.77/8"),
    ("client", "vmbr0", "10.0.7.7/8"),
    ("behind-nat", "vmbr9", "172.30.0.2/24"),
];

const NO_PASSWORD: &str = "-o mfscfgfile=/dev/null";
const CLIENT_PASSWORD: &str = "-o mfscfgfile=/etc/mfs/client.cfg";

const ASKS_FOR_PASSWORD: &str = "grep -q ,password= /etc/mfs/mfsexports.cfg";

/// Prints the metadata server's answer to a request for its exports, which needs no login.
const REQUEST_EXPORTS: &str = r#"perl -MIO::Socket::INET -e '
    my $server = IO::Socket::INET->new("cias-pve-master:9421") or die;
    print $server pack "N N/a", 82, pack "N C/a", 1, "EXPORTS_FILENAME";
    my $length;
    do { read $server, $_, 8 or die } until $length = unpack "x4 N";
    read $server, $_, $length;
    print $length > 6 ? substr $_, 6 : "refused"'"#;

pub(crate) fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "closed-storage")?;
    rack.site["moosefs"] = toml_edit::table();
    rack.site["moosefs"]["closed"] = value(false);
    rack.grow_to(2)?;
    rack.wait_until_joined(2)?;
    rack.slow_ha_manager_down()?;
    rack.create_guest(HOST, GUEST, GuestDisks::Shared)?;
    rack.wait_for_guest_writes(HOST, GUEST)?;
    add_machines(&rack)?;
    check_open(&rack)?;

    let mut guide = Guide::open("close-the-storage")?;
    apply_closed_site(&rack)?;
    check_ports(&rack, &NODE_ADDRESSES[..2])?;
    storage_key::wait_until_required(&rack)?;
    storage_key::check_nobody_is_refused(&rack, HOST)?;
    rack.wait_for_guest_writes(HOST, GUEST)?;

    // The idle node mounts again by itself. The new one comes from media with the open site.
    rack.wait_on(0, "[ ! -e /run/cias/mount-predates-password ]")?;
    let writers = DiskWriters::start(&rack, &[0], Pace::Slow, 1)?;
    rack.grow_to(3)?;
    rack.wait_until_joined(3)?;
    rack.slow_ha_manager_down()?;
    rack.wait_until_guest_protected(GUEST)?;
    replace_last_open_mount(&rack, &mut guide)?;
    writers.wait_for_flushes(&rack)?;
    let figures = writers.stop_and_check(&rack)?;
    let pause = GuestTraces::default().check_continuity(&rack, GUEST)?;
    rack.note(&format!(
        "closed: the guest's longest pause was {pause:?}; {figures:?}"
    ));

    check_client(&rack, &mut guide)?;
    guide.finish()?;
    check_no_scripts(&rack)?;
    lose_master(&rack)
}

fn add_machines(rack: &Rack) -> Result<()> {
    let server = &rack.servers[HOST];
    server.run(
        "ip link add vmbr9 up type bridge && ip address add 172.30.0.1/24 dev vmbr9 \
         && echo 1 >/proc/sys/net/ipv4/ip_forward \
         && iptables -t nat -A POSTROUTING -s 172.30.0.0/24 -o vmbr0 -j MASQUERADE",
    )?;
    for (index, (name, bridge, address)) in MACHINES.iter().enumerate() {
        // A bridge takes the lowest MAC address of its ports.
        server.run(&format!(
            "ip netns add {name} && ip link add veth{index} address fe:00:00:00:00:0{index} up \
             master {bridge} type veth peer name lan netns {name} \
             && ip -n {name} address add {address} dev lan \
             && ip -n {name} link set lan up && ip -n {name} link set lo up"
        ))?;
    }
    server.run("ip -n behind-nat route add default via 172.30.0.1")?;
    Ok(())
}

/// A command that mounts the storage on `machine`, and runs `line` in it.
fn in_mount(machine: &str, options: &str, line: &str) -> String {
    format!(
        "mkdir -p /root/probe && ip netns exec {machine} sh -c 'mfsmount /root/probe {options} \
         || exit 1; (cd /root/probe && {line}); code=$?; umount -l /root/probe; exit $code'"
    )
}

/// Proves that the later checks can fail.
fn check_open(rack: &Rack) -> Result<()> {
    for machine in ["stranger", "behind-nat"] {
        rack.wait_on(HOST, &in_mount(machine, NO_PASSWORD, "touch a/x && rm a/x"))?;
    }
    let server = &rack.servers[HOST];
    server.run("/mnt/mfs/cias/keepalived_to_master.sh --help")?;
    server.run("cp /bin/true /mnt/mfs/a/program && /mnt/mfs/a/program")?;
    storage_key::check_nobody_is_served(rack, HOST)?;
    rack.note("strangers can mount the open storage");
    Ok(())
}

fn apply_closed_site(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let mut site: DocumentMut = server.run("cat /etc/cias/site.toml")?.parse()?;
    site["moosefs"]["closed"] = value(true);
    site["moosefs"]["clients"] = value(Array::from_iter([CLIENT_ADDRESS]));
    server.write_file("/root/new.toml", 0o600, site.to_string())?;

    let apply = "cias site apply /root/new.toml --yes";
    if rack.platform == Platform::Pve9 {
        let file = "/etc/pve/qemu-server/150.conf";
        server.run(&format!("echo 'hookscript: a_mfs:snippets/hook' >{file}"))?;
        server.run_expecting(apply, 5, &["guest 150 cannot start"])?;
        server.run(&format!("rm {file}"))?;
    }
    rack.run_and_show(0, apply, &["moosefs.closed"])
}

/// Of the [`MACHINES`], only the client reaches the Master and the chunkservers of these `nodes`.
fn check_ports(rack: &Rack, nodes: &[&str]) -> Result<()> {
    let of_master = ["cias-pve-master/9421".to_owned()];
    let chunkservers = nodes.iter().map(|node| format!("{node}/9422"));
    for target in chunkservers.chain(of_master) {
        let connect =
            |machine| format!("ip netns exec {machine} timeout 5 bash -c ': </dev/tcp/{target}'");
        rack.wait_on(HOST, &connect("client"))?;
        for machine in ["stranger", "behind-nat"] {
            rack.servers[HOST].run_expecting(&connect(machine), 1, &["refused"])?;
        }
    }
    Ok(())
}

fn replace_last_open_mount(rack: &Rack, guide: &mut Guide) -> Result<()> {
    for server in &rack.servers {
        server.run(&format!("! {ASKS_FOR_PASSWORD}"))?;
    }
    let finding = format!("{}: its mount has no password", NODE_NAMES[HOST]);
    rack.servers[2].run_expecting("cias doctor --patient", 1, &[&finding])?;

    guide.step("maintenance on")?.run(rack, HOST, &[])?;
    rack.wait_on_each(ASKS_FOR_PASSWORD)?;
    guide.step("maintenance off")?.run(rack, HOST, &[])?;
    rack.wait_for_guest_writes(HOST, GUEST)?;
    rack.wait_until_healthy(3)
}

fn check_password_needed(rack: &Rack) -> Result<()> {
    let server = &rack.servers[HOST];
    let mount = in_mount("client", NO_PASSWORD, "true");
    server.run_expecting(&mount, 1, &["assword is needed"])?;
    let answer = server.run(&format!("ip netns exec client {REQUEST_EXPORTS}"))?;
    ensure!(answer == "refused", "the Master reveals its exports");
    // A stock MooseFS refuses only a file of more than 65,535 bytes.
    server.run("[ $(wc -c </etc/mfs/mfsexports.cfg) -gt 65535 ]")?;
    Ok(())
}

fn check_client(rack: &Rack, guide: &mut Guide) -> Result<()> {
    check_password_needed(rack)?;

    let server = &rack.servers[HOST];
    let mounts = guide
        .step("mfsmount")?
        .replacing("192.168.1.10", "cias-pve-master");
    let script = format!(
        "set -e; ({}); trap 'umount -l /mnt/cluster /mnt/exchange' EXIT
         cmp /bin/true /mnt/cluster/a/program; echo hello >/mnt/exchange/greeting",
        mounts.command()
    );
    server.write_file("/root/client.sh", 0o600, script)?;
    server.run("ip netns exec client bash /root/client.sh")?;
    rack.wait_on(0, "grep hello /mnt/mfs/clients/greeting")?;

    for directory in ["/", "/a", "/clients/../a"] {
        let options = format!("{CLIENT_PASSWORD} -S {directory}");
        server.run_expecting(&in_mount("client", &options, "touch x"), 1, &[])?;
    }
    Ok(())
}

/// Nothing on the storage runs as root on a node, or makes the node write to its own files.
fn check_no_scripts(rack: &Rack) -> Result<()> {
    for server in &rack.servers {
        server.run("grep ' /mnt/mfs .*nosuid,nodev' /proc/mounts && ! ls /mnt/mfs/cias/*.sh")?;
        if rack.platform == Platform::Pve9 {
            server.run_expecting("/mnt/mfs/a/program", 126, &["Permission denied"])?;
        }
    }

    let probe = format!("/mnt/mfs/.cias-probes/{}", NODE_NAMES[2]);
    rack.servers[2].run(&format!("echo text >/root/own && ln -sf /root/own {probe}"))?;
    rack.wait_on(2, "grep -i 'symbolic link' <<<$(cias write-probe 2>&1)")?;
    rack.servers[2].run(&format!("rm {probe} && grep text /root/own"))?;
    Ok(())
}

/// The next Master is as strict. The address of a node that is off gets nothing without the key, and
/// that of a removed node is a stranger's.
fn lose_master(rack: &Rack) -> Result<()> {
    ensure!(rack.master_and_term()?.0 == 0, "the Master has changed");
    rack.servers[0].power_off()?;
    rack.retry(|| rack.master_and_term())?;
    rack.wait_for_guest_writes(HOST, GUEST)?;
    check_ports(rack, &NODE_ADDRESSES[1..3])?;
    check_password_needed(rack)?;

    let key = storage_key::wait_until_required(rack)?;
    storage_key::check_address_is_refused(rack, HOST, NODE_ADDRESSES[0])?;

    rack.wait_on(2, &format!("cias remove {} --yes", NODE_NAMES[0]))?;
    storage_key::check_replaced(rack, HOST, &key)?;
    rack.wait_for_guest_writes(HOST, GUEST)?;
    rack.servers[HOST].run(&format!(
        "ip -n stranger address flush dev lan && ip -n stranger address add {}/8 dev lan",
        NODE_ADDRESSES[0]
    ))?;
    rack.retry(|| check_ports(rack, &NODE_ADDRESSES[1..3]))
}
