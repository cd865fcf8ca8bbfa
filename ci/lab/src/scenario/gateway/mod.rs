//! The gateway VM on servers in containers (docs/gateway-machine.md). The real image runs in QEMU
//! on the Master, and dies with it. The lab has no address in the LAN: it is the upstream router,
//! and a client on the internet.

pub mod on_iso;
mod props;

use std::net::TcpListener;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use toml_edit::{Array, DocumentMut, value};

use super::{Lab, Scenario};
use crate::base::Variant;
use crate::net::{GATEWAY, Net};
use crate::rack::{INTERNET, NAMES, Rack, UPSTREAM};

/// The WAN addresses for the nodes and for the guests.
const NODES: &str = "192.168.56.102";
const GUESTS: &str = "192.168.56.104";

const PAGE: &str = "the page of the guest 101";
const MOST_BYTES: u64 = 400 << 20;

/// Logs in to the gateway from a node. The source address and the target follow.
const SSH: &str = "cd /etc/pve/priv/cias/gateway-machine; ssh -i key -o UserKnownHostsFile=known_hosts -o ConnectTimeout=15 -b";
const ROLE: &str = "10.254.0.254 10.0.0.254";

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "gateway",
    shows: "the founder brings the gateway VM up, a client outside reaches a guest through it, and again after the Master's death",
    image: Variant::Services,
    run: gateway,
};

fn gateway(lab: &Lab) -> Result<()> {
    let net = Net::new()?;
    let mut rack = Rack::new(lab, &net, "gateway")?;
    let image = props::image(lab)?;
    ensure!(
        image.bytes <= MOST_BYTES,
        "the image has {} bytes",
        image.bytes
    );
    rack.note(&format!("an image of {} MiB", image.bytes >> 20));
    let archive = std::fs::read(&image.out)?;

    net.run(&Command::new("ip").args([
        "address",
        "delete",
        &format!("{GATEWAY}/8"),
        "dev",
        "lan",
    ]))?;
    rack.address("add", INTERNET)?;
    props::serve(
        net.enter(|| Ok(TcpListener::bind((UPSTREAM, 80))?))?,
        archive.clone(),
    );
    props::serve(props::guest(&net, "10.0.1.1")?, PAGE.into());

    let site = &mut rack.site;
    site["notify"]
        .as_table_mut()
        .context("finding [notify]")?
        .remove("relay");
    add_gateway(site);
    site["gateway"]["url"] = value(format!("http://{UPSTREAM}/gateway.vma.gz"));
    site["gateway"]["sha256"] = value(&image.sha256);

    found(&mut rack)?;
    rotate(&rack)?;
    publish(&rack)?;
    let master = outlive_the_master(&rack)?;
    replace(&rack, master, &archive)?;
    zentyal(&rack, master)
}

/// Gives a site our appliance as its gateway.
fn add_gateway(site: &mut DocumentMut) {
    site["site"]["secrets"]["gateway_password_hash"] = site["site"]["root_password_hash"].clone();
    site["gateway"]["kind"] = value("appliance");
    site["gateway"]["proxmox_address"] = value(NODES);
    site["gateway"]["vm_addresses"] = value(Array::from_iter([GUESTS]));
}

/// The founder brings the gateway up by itself, and two nodes join.
fn found(rack: &mut Rack) -> Result<()> {
    for (index, is_up) in [
        "[ -e /run/sshd.pid ]",
        "hostname | grep ^pve-",
        "hostname | grep ^pve-",
    ]
    .iter()
    .enumerate()
    {
        let server = rack.add()?;
        props::give_qemu(server)?;
        server.power_on()?;
        rack.holds(index, is_up)?;
    }

    rack.holds(0, "qm status 100 | grep running")?;
    rack.note("the guest 100 runs");
    rack.are_joined(3)?;
    rack.servers[0].run("! cias status | grep -i 'warning.*\\(gateway\\|guest 100\\)'")?;
    rack.note("the founder is done");
    rack.on_each(
        "cmp /var/lib/vz/dump/zentyal.tar.vma /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma",
    )?;
    rack.holds(0, "grep '^[^#].*vzdump 100 ' /etc/pve/vzdump.cron")?;

    let accounts = rack.servers[0].run(&format!(
        "{SSH} {ROLE} \"grep -F ':\\$' /etc/shadow | cut -d: -f1\""
    ))?;
    ensure!(
        accounts == "admin",
        "found passwords of {accounts:?}, wanted the administrator's alone"
    );
    rack.servers[0].ends(
        &format!("{SSH} 10.254.0.1 {GATEWAY} true"),
        255,
        &["timed out"],
    )?;
    rack.holds(
        1,
        &format!(
            "busybox nslookup {}.example.com {GATEWAY} | grep -F 10.254.1.2",
            NAMES[2]
        ),
    )
}

/// `cias rotate` gives the gateway new keys, and all nodes a backup that has them.
fn rotate(rack: &Rack) -> Result<()> {
    let keys =
        "cd /etc/pve/priv/cias; sha256sum gateway/key gateway-machine/key gateway-machine/host_key";
    let before = rack.servers[0].run(keys)?;
    rack.show(1, "cias rotate --yes", &["old media are refused"])?;
    let after = rack.servers[0].run(keys)?;
    ensure!(
        after.lines().all(|line| !before.contains(line)),
        "a key has stayed:\n{before}\n{after}"
    );

    rack.servers[0].run(&format!(
        "{SSH} {ROLE} cat /etc/cias-router/key | cmp - ../gateway/key"
    ))?;
    rack.are_joined(3)?;
    rack.on_each(&has_newest_backup(2))?;
    rack.note("the gateway has new keys");
    Ok(())
}

/// A line that succeeds if there are so many backups of the gateway, and the node has its own copy
/// of the last.
fn has_newest_backup(count: usize) -> String {
    format!(
        "set /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma; [ $# = {count} ] && cmp /var/lib/vz/dump/zentyal.tar.vma ${count}"
    )
}

/// The page that a client on the internet gets, and its HTTP status; `000` if nothing answers.
fn fetch(rack: &Rack, host: &str, port: u16) -> Result<String> {
    let call = Command::new("curl").args([
        "-s",
        "-m",
        "3",
        "--noproxy",
        "*",
        "-w",
        " %{http_code}",
        "--interface",
        INTERNET,
    ]);
    Ok(rack
        .net
        .output(&call.args([
            "-H",
            &format!("Host: {host}"),
            &format!("http://{GUESTS}:{port}/"),
        ]))?
        .stdout)
}

/// Fails unless the guest is reachable by its name and by its port.
fn is_open(rack: &Rack) -> Result<()> {
    for port in [80, 10180] {
        let found = fetch(rack, "www.example.com", port)?;
        ensure!(
            found == format!("{PAGE} 200"),
            "port {port}: found {found:?}"
        );
    }
    Ok(())
}

fn publish(rack: &Rack) -> Result<()> {
    ensure!(
        is_open(rack).is_err(),
        "the guest is reached before it is listed"
    );
    rack.show(1, "cias gateway vm add 101 --domain www.example.com", &[])?;
    rack.until(|| is_open(rack))?;

    let dig = |name: &str| {
        let call = Command::new("dig").args(["-b", INTERNET, &format!("@{NODES}"), name]);
        rack.net.run(&call).map(|output| output.stdout)
    };
    let own = dig("www.example.com")?;
    let foreign = dig("www.example.org")?;
    ensure!(
        own.contains(GUESTS) && foreign.contains("REFUSED"),
        "{own}{foreign}"
    );

    for (host, port, wanted) in [("other.example.com", 80, " 503"), (GUESTS, 10280, " 000")] {
        let found = fetch(rack, host, port)?;
        ensure!(
            found.ends_with(wanted) && !found.contains(PAGE),
            "{host}:{port}: found {found:?}"
        );
    }
    let ssh = rack.net.ssh(NODES, "/dev/null".as_ref(), "true", "")?;
    ensure!(
        ssh.stderr.contains("timed out"),
        "its SSH is reached from outside: {}",
        ssh.stderr
    );
    rack.note("the guest is reached by name and by port, and nothing else is");
    Ok(())
}

/// The backup is older than the guest's row, so the restored gateway must ask the new Master.
/// Returns the new Master.
fn outlive_the_master(rack: &Rack) -> Result<usize> {
    rack.servers[0].power_off()?;
    let begin = Instant::now();
    ensure!(is_open(rack).is_err(), "the gateway has outlived its node");

    let has = |line: &str| {
        (1..3)
            .find(|index| rack.servers[*index].run(line).is_ok())
            .context(line.to_owned())
    };
    let master = rack.until(|| has("qm status 100 | grep running"))?;
    let started = begin.elapsed().as_secs();
    rack.until(|| is_open(rack))?;
    let open = begin.elapsed().as_secs();
    rack.note(&format!(
        "after the Master's death the gateway started in {started} s, and answered in {open} s"
    ));

    rack.servers[master].run("ip address | grep -F 10.254.0.254")?;
    Ok(master)
}

/// A new image takes the place of the old one, by the commands of the manual.
fn replace(rack: &Rack, master: usize, archive: &[u8]) -> Result<()> {
    rack.on_each("cias status --json | grep '\"state\": \"done\"'")?;
    let server = &rack.servers[master];
    server.put("/root/gateway.vma.gz", 0o600, archive)?;
    server.run(&format!("{SSH} {ROLE} touch /old"))?;
    rack.show(
        master,
        "qm shutdown 100 && qmrestore /root/gateway.vma.gz 100 -storage local -force 1 && cias run",
        &[],
    )?;
    rack.until(|| is_open(rack))?;
    server.run(&format!("{SSH} {ROLE} 'id admin && ! ls /old'"))?;
    rack.on_each(&has_newest_backup(3))
}

/// Turns the VM into a stand-in for Zentyal: it loses the marks of an appliance, and gets a shell
/// that records its calls.
fn zentyal(rack: &Rack, master: usize) -> Result<()> {
    let server = &rack.servers[master];
    server.put(
        "/root/shell",
        0o755,
        "#!/bin/sh\necho \"$*\" >>/calls\necho cias-done\n",
    )?;
    let disguise = "rm -r /etc/cias-router/appliance /opt/cias && mkdir /usr/share/zentyal && cd /usr/share/zentyal && \
                    cat >shell && chmod +x shell && cp shell global-action";
    server.run(&format!("{SSH} {ROLE} '{disguise}' </root/shell"))?;

    server.run(
        "echo none | dd of=/var/lib/vz/images/100/vm-100-disk-1.raw bs=1M seek=1 conv=notrunc",
    )?;
    server
        .run("sed -i 's/^kind = .*/kind = \"zentyal3\"\\nadmin = \"ops\"/' /etc/cias/site.toml")?;
    server.ends("cias run", 0, &["log in once from here"])?;
    server.run(
        "cat /etc/pve/priv/cias/gateway-machine/known_hosts >>/root/.ssh/known_hosts && cias run",
    )?;
    server.ends(
        &format!("{SSH} {ROLE} 'id ops; cat /calls'"),
        0,
        &["(sudo)", NODES, GUESTS, "saveAllModules"],
    )?;
    rack.note("a stand-in for Zentyal has its scripts, addresses and administrator");
    Ok(())
}
