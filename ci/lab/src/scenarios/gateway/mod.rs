//! The gateway VM on servers in containers (docs/gateway/add-the-gateway.md). The real image runs in
//! QEMU on the Master, and dies with it. The lab has no address in the LAN: it is the upstream
//! router, and a client on the internet.

mod admin_page;
pub(crate) mod crash;
pub(super) mod fixtures;
pub(crate) mod on_iso;

use std::net::TcpListener;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use toml_edit::{Array, DocumentMut, value};

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::{LAB_ADDRESS, LabNetwork};
use crate::rack::{INTERNET_ADDRESS, NODE_NAMES, Rack, UPSTREAM_ROUTER};

/// The WAN addresses for the nodes and for the guests.
const NODES_WAN_ADDRESS: &str = "192.168.56.102";
const GUESTS_WAN_ADDRESS: &str = "192.168.56.104";

/// The network outside, which is `lists.admin` by default.
const WAN_NETWORK: &str = "192.168.56.0/24";

const GUEST_PAGE: &str = "the page of the guest 101";
const MAX_IMAGE_BYTES: u64 = 400 << 20;

/// Logs in to the gateway from a node. The source address and the target follow.
const SSH_FROM: &str = "cd /etc/pve/priv/cias/gateway-machine; ssh -i key -o UserKnownHostsFile=known_hosts -o ConnectTimeout=15 -b";
const VIP_TO_GATEWAY: &str = "10.254.0.254 10.0.0.254";

/// The scenario.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "gateway",
    description: "the founder brings the gateway VM up, a client outside reaches guests that were added by command and on the admin page, and again after the Master's death",
    image: ImageVariant::Services,
    run: gateway,
};

fn gateway(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "gateway")?;
    let archive = prepare_site(&mut rack)?;
    fixtures::serve_http(
        fixtures::listen_as_guest(&net, "10.0.1.1")?,
        GUEST_PAGE.into(),
    );

    create_cluster(&mut rack)?;
    rotate_keys(&rack)?;
    publish_guest(&rack)?;
    admin_page::publish_guest_in_browser(lab, &rack)?;
    let master = outlive_the_master(&rack)?;
    admin_page::check_restored_page(lab, &rack)?;
    replace_image(&rack, master, &archive)?;
    configure_as_zentyal(&rack, master)
}

/// Builds the image, offers it for download in the WAN, and returns it. The lab leaves its address
/// in the LAN to the gateway.
fn prepare_site(rack: &mut Rack) -> Result<Vec<u8>> {
    let net = rack.net;
    let image = fixtures::build_gateway_image(rack.lab)?;
    ensure!(
        image.bytes <= MAX_IMAGE_BYTES,
        "the image has {} bytes",
        image.bytes
    );
    rack.note(&format!("an image of {} MiB", image.bytes >> 20));
    let archive = std::fs::read(&image.out)?;

    net.run(&Command::new("ip").args([
        "address",
        "delete",
        &format!("{LAB_ADDRESS}/8"),
        "dev",
        "lan",
    ]))?;
    rack.change_lab_address("add", INTERNET_ADDRESS)?;
    fixtures::serve_http(
        net.enter(|| Ok(TcpListener::bind((UPSTREAM_ROUTER, 80))?))?,
        archive.clone(),
    );

    let site = &mut rack.site;
    site["notify"]
        .as_table_mut()
        .context("finding [notify]")?
        .remove("relay");
    add_gateway(site);
    site["status_page"]["admin_networks"] = value(Array::from_iter([WAN_NETWORK]));
    site["gateway"]["url"] = value(format!("http://{UPSTREAM_ROUTER}/gateway.vma.gz"));
    site["gateway"]["sha256"] = value(&image.sha256);
    Ok(archive)
}

/// Gives a site our appliance as its gateway.
fn add_gateway(site: &mut DocumentMut) {
    site["site"]["secrets"]["gateway_password_hash"] = site["site"]["root_password_hash"].clone();
    site["gateway"]["kind"] = value("appliance");
    site["gateway"]["proxmox_address"] = value(NODES_WAN_ADDRESS);
    site["gateway"]["vm_addresses"] = value(Array::from_iter([GUESTS_WAN_ADDRESS]));
}

/// The founder brings the gateway up by itself, and two nodes join.
fn create_cluster(rack: &mut Rack) -> Result<()> {
    for (index, is_up) in [
        "[ -e /run/sshd.pid ]",
        "hostname | grep ^pve-",
        "hostname | grep ^pve-",
    ]
    .iter()
    .enumerate()
    {
        let server = rack.add_server()?;
        fixtures::install_qemu(server)?;
        server.power_on()?;
        rack.wait_on(index, is_up)?;
    }

    rack.wait_on(0, "qm status 100 | grep running")?;
    rack.note("the guest 100 runs");
    rack.wait_until_joined(3)?;
    rack.servers[0].run("! cias status | grep -i 'warning.*\\(gateway\\|guest 100\\)'")?;
    rack.note("the founder is done");
    rack.wait_on_each(
        "cmp /var/lib/vz/dump/zentyal.tar.vma /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma",
    )?;
    rack.wait_on(0, rack.shell().has_gateway_backup_job)?;

    let accounts = rack.servers[0].run(&format!(
        "{SSH_FROM} {VIP_TO_GATEWAY} \"grep -F ':\\$' /etc/shadow | cut -d: -f1\""
    ))?;
    ensure!(
        accounts == "admin",
        "found passwords of {accounts:?}, wanted the administrator's alone"
    );
    rack.servers[0].run_expecting(
        &format!("{SSH_FROM} 10.254.0.1 {LAB_ADDRESS} true"),
        255,
        &["timed out"],
    )?;
    rack.wait_on(
        1,
        &format!(
            "busybox nslookup {}.example.com {LAB_ADDRESS} | grep -F 10.254.1.2",
            NODE_NAMES[2]
        ),
    )
}

/// `cias rotate` gives the gateway new keys, and all nodes a backup that has them.
fn rotate_keys(rack: &Rack) -> Result<()> {
    let keys =
        "cd /etc/pve/priv/cias; sha256sum gateway/key gateway-machine/key gateway-machine/host_key";
    let before = rack.servers[0].run(keys)?;
    rack.run_and_show(1, "cias rotate --yes", &["old media are refused"])?;
    let after = rack.servers[0].run(keys)?;
    ensure!(
        after.lines().all(|line| !before.contains(line)),
        "a key has stayed:\n{before}\n{after}"
    );

    rack.servers[0].run(&format!(
        "{SSH_FROM} {VIP_TO_GATEWAY} cat /etc/cias-router/key | cmp - ../gateway/key"
    ))?;
    rack.wait_until_joined(3)?;
    rack.wait_on_each(&has_newest_backup(2))?;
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
        INTERNET_ADDRESS,
    ]);
    Ok(rack
        .net
        .output(&call.args([
            "-H",
            &format!("Host: {host}"),
            &format!("http://{GUESTS_WAN_ADDRESS}:{port}/"),
        ]))?
        .stdout)
}

/// Fails unless the guest is reachable by its name and by its port.
fn ensure_guest_reachable(rack: &Rack) -> Result<()> {
    for port in [80, 10180] {
        let found = fetch(rack, "www.example.com", port)?;
        ensure!(
            found == format!("{GUEST_PAGE} 200"),
            "port {port}: found {found:?}"
        );
    }
    Ok(())
}

fn publish_guest(rack: &Rack) -> Result<()> {
    ensure!(
        ensure_guest_reachable(rack).is_err(),
        "the guest is reached before it is listed"
    );
    rack.run_and_show(1, "cias gateway vm add 101 --domain www.example.com", &[])?;
    rack.retry(|| ensure_guest_reachable(rack))?;

    let dig = |name: &str| {
        let call = Command::new("dig").args([
            "-b",
            INTERNET_ADDRESS,
            &format!("@{NODES_WAN_ADDRESS}"),
            name,
        ]);
        rack.net.run(&call).map(|output| output.stdout)
    };
    let own = dig("www.example.com")?;
    let foreign = dig("www.example.org")?;
    ensure!(
        own.contains(GUESTS_WAN_ADDRESS) && foreign.contains("REFUSED"),
        "{own}{foreign}"
    );

    for (host, port, wanted) in [
        ("other.example.com", 80, " 503"),
        (GUESTS_WAN_ADDRESS, 10280, " 000"),
    ] {
        let found = fetch(rack, host, port)?;
        ensure!(
            found.ends_with(wanted) && !found.contains(GUEST_PAGE),
            "{host}:{port}: found {found:?}"
        );
    }
    let ssh = rack
        .net
        .ssh(NODES_WAN_ADDRESS, "/dev/null".as_ref(), "true", "")?;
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
    ensure!(
        ensure_guest_reachable(rack).is_err(),
        "the gateway has outlived its node"
    );

    let has = |line: &str| {
        (1..3)
            .find(|index| rack.servers[*index].run(line).is_ok())
            .context(line.to_owned())
    };
    let master = rack.retry(|| has("qm status 100 | grep running"))?;
    let started = begin.elapsed().as_secs();
    rack.retry(|| ensure_guest_reachable(rack))?;
    let open = begin.elapsed().as_secs();
    rack.note(&format!(
        "after the Master's death the gateway started in {started} s, and answered in {open} s"
    ));

    rack.servers[master].run("ip address | grep -F 10.254.0.254")?;
    Ok(master)
}

/// A new image takes the place of the old one, by the commands of the manual.
fn replace_image(rack: &Rack, master: usize, archive: &[u8]) -> Result<()> {
    rack.wait_on_each("cias status --json | grep '\"state\": \"done\"'")?;
    let server = &rack.servers[master];
    server.write_file("/root/vzdump-qemu-gateway.vma.gz", 0o600, archive)?;
    server.run(&format!("{SSH_FROM} {VIP_TO_GATEWAY} touch /old"))?;
    rack.run_and_show(
        master,
        "qm shutdown 100 && qmrestore /root/vzdump-qemu-gateway.vma.gz 100 -storage local -force 1 && cias run",
        &[],
    )?;
    rack.retry(|| ensure_guest_reachable(rack))?;
    server.run(&format!(
        "{SSH_FROM} {VIP_TO_GATEWAY} 'id admin && ! ls /old'"
    ))?;
    rack.wait_on_each(&has_newest_backup(3))
}

/// Turns the VM into a stand-in for Zentyal: it loses the marks of an appliance, and gets a shell
/// that records its calls.
fn configure_as_zentyal(rack: &Rack, master: usize) -> Result<()> {
    let server = &rack.servers[master];
    server.write_file(
        "/root/shell",
        0o755,
        "#!/bin/sh\necho \"$*\" >>/calls\necho cias-done\n",
    )?;
    let disguise = "rm -r /etc/cias-router/appliance /opt/cias && mkdir /usr/share/zentyal && cd /usr/share/zentyal && \
                    cat >shell && chmod +x shell && cp shell global-action";
    server.run(&format!(
        "{SSH_FROM} {VIP_TO_GATEWAY} '{disguise}' </root/shell"
    ))?;

    server.run(
        "echo none | dd of=/var/lib/vz/images/100/vm-100-disk-1.raw bs=1M seek=1 conv=notrunc",
    )?;
    server
        .run("sed -i 's/^kind = .*/kind = \"zentyal3\"\\nadmin = \"ops\"/' /etc/cias/site.toml")?;
    server.run_expecting("cias run", 0, &["log in once from here"])?;
    server.run(
        "cat /etc/pve/priv/cias/gateway-machine/known_hosts >>/root/.ssh/known_hosts && cias run",
    )?;
    server.run_expecting(
        &format!("{SSH_FROM} {VIP_TO_GATEWAY} 'id ops; cat /calls'"),
        0,
        &[
            "(sudo)",
            NODES_WAN_ADDRESS,
            GUESTS_WAN_ADDRESS,
            "saveAllModules",
        ],
    )?;
    rack.note("a stand-in for Zentyal has its scripts, addresses and administrator");
    Ok(())
}
