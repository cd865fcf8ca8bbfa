//! Servers in containers run Proxmox VE as a person has installed it, until `cias setup` makes them
//! nodes.

use std::path::Path;
use std::process;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::quote;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::{LAB_ADDRESS, LabNetwork};
use crate::rack::{self, NODE_NAMES, Rack, RackServer};
use crate::{terminal, wait};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "manual-setup",
    description: "of two servers that a person has installed, `cias setup` makes the founder and a node that joins it",
    image: ImageVariant::Services,
    run,
};

/// `cias setup` as the original plan has it: with a file as the argument.
const SETUP_COMMAND: &str = "dlll_cias-setup.sh /root/site.toml";

const SETUP_TIMEOUT: Duration = Duration::from_mins(6);

/// The host names and the addresses that the person has entered.
const SERVERS: [(&str, &str); 2] = [("byhand", "10.1.2.3"), ("another", "10.1.2.4")];

fn run(lab: &Lab) -> Result<()> {
    let disks = rack::image::ensure_installed_by_hand(lab)?;
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    for (name, address) in SERVERS {
        start_server(&mut rack, &disks, name, address)?;
    }
    for (index, (name, _)) in SERVERS.into_iter().enumerate() {
        rack.wait_on(
            index,
            "[ -L /etc/pve/local ] && [ -e /run/sshd.pid ] && ! pidof -x rc",
        )?;
        assert_untouched(&rack.servers[index], name)?;
    }
    check_package_and_refusal(&rack)?;

    // The second server's setup ends with 6 (try later), and its agent goes on once the Master has
    // assigned an address.
    for (server, code) in rack.servers.iter().zip([0, 6]) {
        run_setup_at_terminal(server, code)?;
    }
    check_nodes(&rack)?;
    rack.note("both servers are nodes");

    // `poweroff -f` syncs the disks, but stops no service.
    rack.stop_without_loss()?;
    rack.servers.iter().try_for_each(RackServer::power_on)?;
    check_nodes(&rack)
}

/// Starts a server with the files that the stock installer makes of the person's answers.
fn start_server(rack: &mut Rack, disks: &Path, name: &str, address: &str) -> Result<()> {
    let site = rack.site.to_string();
    let hosts = format!("127.0.0.1 localhost\n{address} {name}.example.com {name} pvelocalhost\n");
    let interfaces = format!(
        "auto lo\niface lo inet loopback\n\nauto vmbr0\niface vmbr0 inet static\n\taddress {address}\n\
         \tnetmask 255.0.0.0\n\tgateway {LAB_ADDRESS}\n\tbridge_ports eth0\n\tbridge_stp off\n\tbridge_fd 0\n"
    );

    let server = rack.add_server_with_disks(disks, rack.platform)?;
    server.write_file("/etc/hostname", 0o644, format!("{name}\n"))?;
    server.write_file("/etc/hosts", 0o644, hosts)?;
    server.write_file("/etc/network/interfaces", 0o644, interfaces)?;
    server.write_file(
        "/etc/network/if-pre-up.d/0-lab",
        0o755,
        include_str!("plain-nic.sh"),
    )?;
    server.write_file("/root/site.toml", 0o600, site)?;
    server.power_on()
}

/// Without `cias setup` a server stays the person's: Proxmox VE runs under the name that they gave,
/// and no disk was touched.
fn assert_untouched(server: &RackServer, name: &str) -> Result<()> {
    server.assert_output("hostname", name)?;
    server.assert_output("readlink /etc/pve/local", &format!("nodes/{name}"))?;
    server.assert_output("ls /sys/class/net/vmbr0/brif", "eth0")?;
    server.assert_output("ls /etc/cias", "")?;
    server.run("[ ! -e /var/lib/cias/held ] && cmp -n 16M /dev/xvdb /dev/zero")?;
    server.assert_output("readlink /usr/sbin/dlll_cias-setup.sh", "cias-firstboot")
}

/// Neither the package's installation on a running system nor a setup without a terminal begins
/// anything, or writes to the person's console.
fn check_package_and_refusal(rack: &Rack) -> Result<()> {
    let consoles: Vec<String> = rack.servers.iter().map(RackServer::console).collect();

    let server = &rack.servers[0];
    server.run("dpkg -P cias-firstboot && [ ! -e /usr/sbin/cias-firstboot ]")?;
    server.run("dpkg -i /root/cias.deb")?;
    server.run_expecting(SETUP_COMMAND, 5, &["no terminal"])?;
    server.run("[ ! -e /var/lib/cias/journal.json ]")?;
    assert_untouched(server, SERVERS[0].0)?;

    for (server, before) in rack.servers.iter().zip(consoles) {
        let added = server.console().replacen(&before, "", 1);
        ensure!(
            !added.contains("cias"),
            "the console is the person's, and it said: {added}"
        );
    }
    Ok(())
}

/// The person reads the plan and presses Enter, and the command ends with `code`.
fn run_setup_at_terminal(server: &RackServer, code: u8) -> Result<()> {
    const QUESTION: &str = "Press Enter to do all this";

    let shell = server.shell_command(&format!("{SETUP_COMMAND}; [ $? = {code} ]"))?;
    let arguments: Vec<String> = shell.arguments().iter().map(quote::argument).collect();
    let line = format!("{} {}", shell.program(), arguments.join(" "));
    let mut session = process::Command::new("timeout");
    session.arg(wait::scaled(SETUP_TIMEOUT).as_secs().to_string());
    session.args([
        "script",
        "--quiet",
        "--return",
        "--command",
        &line,
        "/dev/null",
    ]);

    let (succeeded, screen) = terminal::converse(&mut session, |shown| {
        shown.contains(QUESTION).then(String::new)
    })?;
    ensure!(
        succeeded && screen.contains(QUESTION),
        "the setup must ask, and end with {code}. The terminal showed:\n{screen}"
    );
    Ok(())
}

/// Each node has its name and network by the plan, nothing that the person set, and sees the other.
fn check_nodes(rack: &Rack) -> Result<()> {
    rack.wait_until_joined(2)?;
    for (node, name) in rack.servers.iter().zip(NODE_NAMES) {
        node.assert_output("hostname", name)?;
        node.assert_output("grep -c ' /data/.* ext4 ' /proc/mounts", "1")?;
        node.assert_output("readlink /etc/pve/local", &format!("nodes/{name}"))?;
        node.assert_output("ls /etc/pve/nodes", &NODE_NAMES[..2].join("\n"))?;
        node.assert_output("ls /sys/class/net/vmbr0/brif", "bond0")?;
        node.run("! ip -4 -o address | grep -F ' 10.1.2.'")?;
        node.run("[ -f /var/lib/pve-cluster/config.db.before-cias ]")?;
        node.assert_output("stat -c %a /etc/cias/site.toml", "600")?;
    }
    Ok(())
}
