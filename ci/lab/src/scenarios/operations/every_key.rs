//! Changes each key of the site file that may change, applies the file, and looks for the effect on
//! the node. A test requires each declared key in one of the tables.

use std::net::TcpListener;

use anyhow::{Result, ensure};
use cias_host::hex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use toml_edit::{DocumentMut, Item, TableLike};

use super::vip_certificate::PVESUBSCRIPTION;
use crate::net::LAB_ADDRESS;
use crate::rack::Rack;
use crate::scenarios::gateway::fixtures::serve_http;
use crate::sink::http;

/// New values, and a shell condition that holds only once they have taken effect.
type Row = (&'static str, &'static str);

#[rustfmt::skip]
const AT_ONCE: &[Row] = &[
    ("site.root_password_hash = '$6$saltsalt$HASH'", "grep -F 'root:$6$saltsalt$' /etc/shadow"),
    ("site.ssh_keys = ['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB walk']", "grep -w walk /root/.ssh/authorized_keys"),
    ("site.timezone = 'Asia/Tokyo'", "date +%Z | grep JST"),
    ("site.mail = 'walk@example.com'", "grep ^user:root@pam:.*:walk@example.com: /etc/pve/user.cfg"),
    ("network.dns = ['10.0.0.53']", "grep -m 1 ^nameserver /etc/resolv.conf | grep -F 10.0.0.53"),
    ("network.ntp = ['10.0.0.123']", "grep -F 10.0.0.123 /etc/chrony/chrony.conf"),
    ("network.vrid = 77", "grep 'virtual_router_id 77' /etc/keepalived/keepalived.conf"),
    ("network.wan_address = '192.168.56.111/24'", "ip address | grep -F 192.168.56.111"),
    ("network.wan_gateway = '192.168.56.2'", "ip route show table all | grep -w 'via 192.168.56.2'"),
    ("enrol.port = 2222", "grep -i ':08AE 0*:0000 0A' /proc/net/tcp"),
    ("enrol.mode = 'approve'", "cias enrol list | grep -w approve"),
    ("role.priority = 60", super::day_two::HAS_NEW_SITE),
    ("proxmox.repository = 'test'", "apt-get update --print-uris | grep /pve-test/"),
    ("moosefs.trash_time = 7200", "mfsgettrashtime /mnt/mfs | grep 7200"),
    ("moosefs.clients = ['10.254.255.254', '10.0.0.99']", "iptables-save | grep -F 10.0.0.99"),
    ("moosefs.wan_web_view = true", "grep -r 192.168.56.111:9425 /data/cias/"),
    ("backup = { guests = 'sat 03:17', storage = 'far', retention = 'keep-last=7' }",
     "cd /etc/pve && grep 03:17 jobs.cfg && grep 'storage far' jobs.cfg && grep keep-last=7 jobs.cfg"),
    ("[[storage]]\nname = 'far'\ntype = 'pbs'\nserver = '10.254.0.77'\ndatastore = 'main'", "grep 'pbs: far' /etc/pve/storage.cfg"),
    ("[[site.secrets.storage]]\nname = 'far'\npassword = 'horse'", "grep -x horse /etc/pve/priv/storage/far.pw"),
    ("[[api_user]]\nname = 'tf@pve'\nrole = 'Tf'\nprivileges = ['VM.Audit']\ntoken = 'ci'", "grep -x acl:1:/:tf@pve:Tf: /etc/pve/user.cfg"),
    ("[[site.secrets.api_user]]\nname = 'tf@pve'\ntoken_secret = '11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a'", "grep 11111111- /etc/pve/priv/token.cfg"),
    ("notify = { relay = '10.0.0.253', relay_port = 587 }", "postconf relayhost | grep -F '[10.0.0.253]:587'"),
    ("notify = { relay_tls = 'required', relay_fingerprint = 'FINGERPRINT' }", "grep -r 5A:5A /etc/postfix"),
    ("notify.relay_user = 'walker'\nsite.secrets.relay_password = 'horse'", "grep -r walker:horse /etc/postfix"),
    ("notify.from = 'sender@example.com'", "grep -r sender@example.com /etc/postfix"),
    ("notify.mail = 'alarm@example.com'", "timeout 10 cias notify test; mailq | grep alarm@example.com"),
    ("notify = { webhook = 'http://10.0.0.254:8008/walk', webhook_format = 'ntfy' }", "cias notify test | grep 'webhook.*: taken'"),
    ("power.minutes = 0", "cias watch power --dry-run | grep 'power.minutes is 0'"),
    ("proxmox.vip_certificate = false", "! openssl verify -CAfile /etc/pve/pve-root-ca.pem -verify_ip 10.254.0.254 /etc/pve/local/pve-ssl.pem"),
    ("site.secrets.http_proxy = 'http://10.0.0.254:3128'", "apt-config dump | grep -F :3128 && grep ^http_proxy.*:3128 /etc/pve/datacenter.cfg"),
    ("[[site.secrets.subscription]]\nname = 'pve-rack-a-0-1'\nkey = 'pve2c-0123456789'", "grep pve2c-0123456789 /etc/subscription"),
    ("[[template]]\nname = 'walk'\nvmid = 9000\nstorage = 'a_mfs'\nurl = 'http://10.0.0.254:8101/cloud.raw'\nchecksum = 'CHECKSUM'",
     "qm config 9000 | grep 'template: 1'"),
    ("status_page.admin_networks = ['10.0.1.0/24']", "iptables-save | grep -F 10.0.1.0/24"),
    ("status_page.enable = false", "! cat /proc/net/tcp* | grep ':1F47 0*:0000 0A'"),
    ("[[hook]]\nname = 'walk'\nonce_per = 'node'\nscript = 'walk.sh'\nfiles = ['word']\nnodes = 1\nminutes = 5", "grep hello /root/walked"),
];

/// These follow [`AT_ONCE`], because they take back or override its values.
#[rustfmt::skip]
const CHANGED_AGAIN: &[Row] = &[
    ("network.ntp = []", "grep ^pool /etc/chrony/chrony.conf && ! grep -F 10.0.0.123 /etc/chrony/chrony.conf"),
    ("proxmox = { vip_certificate = true, vip_name = 'walk.example.com' }",
     "openssl verify -CAfile /etc/pve/pve-root-ca.pem -verify_hostname walk.example.com /etc/pve/local/pve-ssl.pem"),
    ("disks.first_setup_only = true\n[[nodes.machine]]\nserial = 'LAB-0'\npriority = 70\ndisks.match = ['*']",
     "grep -E 'priority (70|220)$' /etc/keepalived/keepalived.conf"),
];

#[rustfmt::skip]
const AFTER_REBOOT: &[Row] = &[
    ("network.mtu = 4000", "grep -x 4000 /sys/class/net/vmbr0/mtu"),
    ("network.gateway = '10.0.0.253'", "grep 'gateway 10.0.0.253' /etc/network/interfaces"),
    // The lab's bond is a plain interface, and its kernel may lack VLANs.
    ("network.bond_mode = '802.3ad'", "grep 'bond-mode 802.3ad' /etc/network/interfaces"),
    ("network.bond_miimon = 200", "grep 'bond-miimon 200' /etc/network/interfaces"),
    ("[[networks]]\nname = 'nas'\nvlan = 40\nmtu = 1400\nsubnet = '172.17.0.0/16'\ncarries = ['migration']",
     "grep -A 2 'iface bond0.40' /etc/network/interfaces | grep 'mtu 1400'"),
    ("[[nodes.machine]]\nserial = 'LAB-0'\naddress = '10.254.0.1'\nother_addresses = ['172.17.9.9']",
     "grep 'address 172.17.9.9/16' /etc/network/interfaces"),
];

/// Values that the node only reads when a server joins or fails, a disk or a guest comes, or the power
/// goes. Their effect here is that the node has them, and that nothing is left to do for them.
const STORED: &str = "
    watch.minutes = 45
    power = { targets = ['10.0.0.254'], ups_only = false }
    role = { wait_for_lan = true, allow_small_master = false }
    guests = { takeover = 'leave', cluster_nodes = [105] }
    moosefs.goal = 3
    backup.gateway = 'sun 05:00'
    proxmox.version = '9'
    site = { country = 'at', keyboard = 'de' }
    network.ports = { also = ['cdc_ether'], except = ['bnx2'] }
    nodes.rows = '1..4'
    nodes.positions = '1..50'
    disks = { filesystem = 'ext4', first_setup_only = false, wipe = 'foreign', match = ['*'], inode_ratio = 1048576, journal_mib = 32 }
    [install]
    hdsize = 100
    swapsize = 4
    maxroot = 20
    minfree = 1
    maxvz = 50
    filesystem = 'ext4'
    countdown = 5
    power_off = true
    disk = { path = '/dev/sda', serial = 'S', wwn = '0x5000c500a1b2c3d4', model = 'M*', id_serial = 'I*', min_gib = 80, max_gib = 500, pick = 'smallest', erase_data = true }
    [[nodes.machine]]
    serial = 'LATER'
    name = 'later'
    position = '2-7'
    priority = 10
    ports.except = ['bnx2']
    install.disk = { path = '/dev/sdb', serial = 'S', wwn = '0x5000c500a1b2c3d5', model = 'M*', id_serial = 'I*', min_gib = 80, max_gib = 500, pick = 'largest', erase_data = true }
    [[nodes.machine]]
    mac = '52:54:00:aa:bb:01'
    rack = 'rack-b'
    address = '10.254.77.12'
    ports.only = ['igb']
    install.filesystem = 'ext4'
";

const HOOK_SCRIPT: &str = "#!/bin/sh\ncat word >/root/walked\n";

static CLOUD_IMAGE: [u8; 65536] = [7; 65536];

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let node = &rack.servers[0];
    node.write_file("/root/walk.sh", 0o644, HOOK_SCRIPT)?;
    node.write_file("/root/word", 0o644, "hello")?;
    node.write_file("/usr/bin/pvesubscription", 0o755, PVESUBSCRIPTION)?;
    super::apply::set_mtus_at_boot(rack)?;
    rack.net.ip("address add 10.0.0.253/8 dev lan")?;
    let webhook = http::listen(rack.net)?;
    // Nothing listens at the template's URL, so its image can only come through the site's proxy.
    let proxy = rack
        .net
        .enter(|| Ok(TcpListener::bind((LAB_ADDRESS, 3128))?))?;
    serve_http(proxy, CLOUD_IMAGE.to_vec());

    let mut site = rack.site.clone();
    add_values(&mut site, STORED)?;
    for rows in [AT_ONCE, CHANGED_AGAIN] {
        require_no_effects(rack, rows)?;
        for (values, _) in rows {
            add_values(&mut site, values)?;
        }
        let report = apply(rack, &site, "--yes")?;
        ensure!(report["awaiting_reboot"][0].is_null(), "found {report:#}");
        wait_for_effects(rack, rows)?;
    }
    let posts = webhook.received();
    let is_for_ntfy = |post: &http::WebhookPost| post.path.starts_with("/walk?title=");
    ensure!(posts.iter().any(is_for_ntfy), "found the posts {posts:?}");
    let is_reported = "cias doctor --patient | grep 'does not use the new'";
    node.run(&format!("! {is_reported}"))?;

    for (values, _) in AFTER_REBOOT {
        add_values(&mut site, values)?;
    }
    // A single node has no other for its guests, so its reboot is left to the administrator.
    let report = apply(rack, &site, "--yes --reboot")?;
    ensure!(report["awaiting_reboot"][0].is_string(), "found {report:#}");
    require_no_effects(rack, AFTER_REBOOT)?;
    rack.wait_on(0, is_reported)?;

    // The shutdown may end the shell, so its exit code says nothing.
    node.output("poweroff")?;
    rack.wait_until_off(0)?;
    node.power_on()?;
    rack.wait_until_done()?;
    wait_for_effects(rack, AFTER_REBOOT)?;
    node.run(&format!("! {is_reported}"))?;
    rack.retry(|| {
        let plan = apply(rack, &site, "--dry-run")?;
        ensure!(plan["changed"] == false, "found {plan:#}");
        Ok(())
    })
}

fn apply(rack: &Rack, site: &DocumentMut, option: &str) -> Result<Value> {
    let node = &rack.servers[0];
    node.write_file("/root/new.toml", 0o600, site.to_string())?;
    node.run(&format!(
        "cias site apply /root/new.toml --json {option} >/root/report"
    ))?;
    Ok(serde_json::from_str(&node.run("cat /root/report")?)?)
}

fn require_no_effects(rack: &Rack, rows: &[Row]) -> Result<()> {
    let mut early = rows.to_vec();
    early.retain(|row| rack.servers[0].run(row.1).is_ok());
    ensure!(
        early.is_empty(),
        "these hold before their change: {early:#?}"
    );
    Ok(())
}

fn wait_for_effects(rack: &Rack, rows: &[Row]) -> Result<()> {
    let mut missing = rows.to_vec();
    rack.retry(|| {
        missing.retain(|row| rack.servers[0].run(row.1).is_err());
        ensure!(missing.is_empty(), "these have no effect: {missing:#?}");
        Ok(())
    })
}

fn add_values(site: &mut DocumentMut, values: &str) -> Result<()> {
    let values = values
        .replace("HASH", &"a".repeat(86))
        .replace(
            "CHECKSUM",
            &hex::encode(Sha256::digest(CLOUD_IMAGE.as_slice())),
        )
        .replace("FINGERPRINT", &["5A"; 32].join(":"));
    merge(
        site.as_table_mut(),
        values.parse::<DocumentMut>()?.as_table(),
    );
    Ok(())
}

fn merge(into: &mut dyn TableLike, from: &dyn TableLike) {
    for (name, item) in from.iter() {
        let Some(inner) = item.as_table_like() else {
            into.insert(name, item.clone());
            continue;
        };
        if !into.contains_key(name) {
            into.insert(name, toml_edit::table());
        }
        if let Some(table) = into.get_mut(name).and_then(Item::as_table_like_mut) {
            merge(table, inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cias_site::schema::{Effect, SITE_KEYS};

    use super::*;

    /// The keys that this site cannot have or change, each with the reason.
    #[rustfmt::skip]
    const NOT_IN_THIS_SITE: &[(&str, &str)] = &[
        ("no node has them as they are written", "site.secrets_file hook.embedded install.accept_eula"),
        ("only install media carry the image", "template.file"),
        ("they would rename the founder, or need a range", "site.rack nodes.name_pattern nodes.addresses nodes.first_number role.founder.mac role.founder.serial"),
        ("they need another host", "network.witness network.qdevice power.ups site.secrets.storage.keyring nas.position nas.rack nas.name nas.address nas.content"),
        ("they need other NICs, or a tagged LAN", "network.ports.only networks.ports networks.bond_mode network.guest_vlans"),
        ("without a kernel that filters VLANs, the node would lose its LAN", "network.vlan_aware"),
        ("they need open storage, which `closed-storage` closes", "moosefs.closed moosefs.networks"),
        ("only Proxmox VE 3.2 has them", "master.watchdog guests.watchdog guests.takeover_seconds guests.restore_minutes"),
        ("the node needs its data disk; `one-site-file` changes it", "disks.enable"),
        ("they need Ceph", "ceph.release ceph.cephfs ceph.osd_memory_gib disks.zfs_match nodes.machine.disks.zfs_match nodes.machine.disks.zfs_pool"),
        ("they need the gateway VM", "gateway.kind gateway.admin gateway.proxmox_address gateway.nas_address gateway.vm_addresses gateway.netmask \
          gateway.gateway gateway.forwarders gateway.isolated gateway.url gateway.sha256 site.secrets.gateway_password_hash"),
        ("they need another system disk", "disks.system_volume_gib install.zfs.ashift install.zfs.compress install.zfs.checksum install.zfs.copies \
          install.zfs.arc_max_mib install.disk.second_path install.disk.second_serial install.disk.second_wwn \
          nodes.machine.install.disk.second_path nodes.machine.install.disk.second_serial nodes.machine.install.disk.second_wwn"),
    ];

    fn paths_in(prefix: &str, table: &dyn TableLike) -> Vec<String> {
        let mut paths = Vec::new();
        for (name, item) in table.iter() {
            let path = format!("{prefix}{name}");
            let entries = item.as_array_of_tables().into_iter().flatten();
            let entries = entries.map(|entry| entry as &dyn TableLike);
            for inner in entries.chain(item.as_table_like()) {
                paths.extend(paths_in(&format!("{path}."), inner));
            }
            paths.push(path);
        }
        paths
    }

    #[test]
    fn each_key_that_may_change_has_a_row() {
        let mut known = BTreeSet::new();
        let rows = [AT_ONCE, CHANGED_AGAIN, AFTER_REBOOT].concat();
        for values in rows.iter().map(|row| row.0).chain([STORED]) {
            known.extend(paths_in(
                "",
                values.parse::<DocumentMut>().unwrap().as_table(),
            ));
        }
        for (_, keys) in NOT_IN_THIS_SITE {
            known.extend(keys.split_whitespace().map(str::to_owned));
        }

        let changeable = SITE_KEYS
            .iter()
            .filter(|key| !matches!(key.effect, Effect::Never | Effect::ByRotation));
        let paths = changeable.map(|key| key.path);
        let missing: Vec<_> = paths.filter(|path| !known.contains(*path)).collect();
        assert!(missing.is_empty(), "add rows to {}: {missing:?}", file!());
    }
}
