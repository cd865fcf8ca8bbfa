//! A running cluster gets another site file, other secrets, another version.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use super::assert_runs_on;
use crate::node_shell::create_guest_command;
use crate::rack::Rack;

/// Succeeds on a node whose metadata server would refuse chunkservers without the code.
const REQUIRES_AUTH: &str = "grep -q ^AUTH_CODE /etc/mfs/mfsmaster.cfg";

/// Writes `/root/new.toml`, with another priority.
pub(crate) const WRITE_NEW_SITE: &str =
    "umask 077; sed 's/^priority = 50/priority = 60/' /etc/cias/site.toml >/root/new.toml";

/// Succeeds on a node that has applied that file. Each node has another priority, from the site's
/// downwards. On Proxmox VE 9, keepalived gets 150 more.
pub(crate) const HAS_NEW_SITE: &str =
    "grep -E 'priority (60|59|58|210|209|208)$' /etc/keepalived/keepalived.conf";

/// Makes the versions 8 and 9 of the package, and a version 10 whose program fails.
const BUILD_PACKAGES: &str = "cd /root && dpkg-deb -R cias.deb tree && cp /usr/sbin/cias-firstboot tree/usr/sbin && for version in 8 9 10; do \
    sed -i \"s/^Version: .*/Version: $version/\" tree/DEBIAN/control && dpkg-deb -Znone -b tree $version.deb; \
    [ $version != 9 ] || cp /bin/false tree/usr/sbin/cias-firstboot; done";

/// A stand-in for `apt upgrade`: the scripts of Debian's packages run as after an upgrade, and
/// Proxmox's services restart as its packages make them.
const APT_UPGRADE: &str = "dpkg-reconfigure -f noninteractive corosync keepalived cias-moosefs \
    && systemctl try-restart pve-cluster && systemctl reload-or-try-restart pveproxy pve-ha-lrm pve-ha-crm";

/// Starts guest 101 on the third server. The guest notes each block in a file before it writes it
/// to its disk.
fn start_writer(rack: &Rack) -> Result<()> {
    rack.servers[2].run(&create_guest_command(
        101,
        "a_mfs",
        "-journal /root/guest-101",
    ))?;
    rack.wait_on(2, "[ -s /root/guest-101 ]")
}

/// Waits until guest 101 has written more, and checks that its disk has all earlier blocks.
fn check_guest_writes(rack: &Rack, index: usize) -> Result<()> {
    let before = rack.servers[index].run("wc -l </root/guest-101")?;
    rack.wait_on(
        index,
        &format!("[ $(wc -l </root/guest-101) -gt $(({before} + 2)) ]"),
    )?;
    rack.servers[index].run(&format!(
        "cmp -n $(({before} * 32)) /root/guest-101 /mnt/mfs/a/images/101/disk.raw"
    ))?;
    Ok(())
}

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    start_writer(rack)?;
    rack.wait_until_guest_protected(101)?;

    let first_term = master_term(rack)?;
    apply_site_file(rack)?;
    upgrade_and_go_back(rack)?;
    rack.wait_until_healthy(3)?;
    ensure!(
        master_term(rack)? == first_term,
        "the Master was elected again for a site file or an upgrade"
    );

    rotate_secrets(rack)?;
    toggle_chunkserver_auth(rack)?;
    if rack.platform == Platform::Pve9 {
        rack.expect_no_reset(|| upgrade_with_apt(rack))?;
    }

    assert_runs_on(rack, 101, 2)?;
    check_guest_writes(rack, 2)
}

fn master_term(rack: &Rack) -> Result<String> {
    rack.servers[1].run("cias status | grep -o 'in term [0-9]*'")
}

fn apply_site_file(rack: &Rack) -> Result<()> {
    let second = &rack.servers[1];
    second.run(WRITE_NEW_SITE)?;
    for (edit, code, message) in [
        (
            "s/^domain = .*/domain = \"example.org\"/",
            5,
            "site.domain: found",
        ),
        (
            "s/^vrrp_password.*/vrrp_password = \"abcdefgh\"/",
            5,
            "cias rotate",
        ),
        ("s/^# rack = .*/rack = \"z\"/", 5, "a node keeps its name"),
        ("s/= 60/= 600/", 3, "role.priority"),
    ] {
        second.run_expecting(
            &format!(
                "umask 077; sed '{edit}' /root/new.toml >/root/bad.toml; cias site apply /root/bad.toml --yes"
            ),
            code,
            &[message],
        )?;
    }

    rack.run_and_show(
        1,
        "cias site apply /root/new.toml --dry-run && grep -q '^priority = 50' /etc/cias/site.toml",
        &["pve-rack-a-0-1: changes role.priority", "keepalived.conf"],
    )?;
    rack.run_and_show(1, "cias site apply /root/new.toml --yes", &[])?;
    rack.wait_on_each(HAS_NEW_SITE)
}

fn upgrade_and_go_back(rack: &Rack) -> Result<()> {
    let second = &rack.servers[1];
    second.run(BUILD_PACKAGES)?;
    super::upgrade::speed_up_packing(rack)?;
    second.run_expecting(
        "cias upgrade /root/new.toml",
        3,
        &["is not a Debian package"],
    )?;
    rack.run_and_show(
        1,
        "cias upgrade /root/8.deb --yes",
        &["pve-rack-a-0-1 has 8"],
    )?;
    rack.run_and_show(
        1,
        "cias upgrade --back --yes",
        &[concat!("pve-rack-a-0-1 has ", env!("CARGO_PKG_VERSION"))],
    )?;
    rack.run_and_show(
        1,
        "cias upgrade /root/9.deb --yes",
        &["pve-rack-a-0-1 has 9"],
    )?;
    second.run_expecting(
        "cias upgrade /root/10.deb --yes",
        1,
        &["stopped after 0 of 3 nodes", "the old one is back"],
    )?;
    rack.run_and_show(
        1,
        "cias upgrade --back --yes",
        &["pve-rack-a-1-1 keeps 9", "pve-rack-a-0-1 keeps 9"],
    )
}

/// After `cias rotate` a server with the old site file is refused, and joins with the new one.
fn rotate_secrets(rack: &mut Rack) -> Result<()> {
    let second = &rack.servers[1];
    let old_key_line = second.run("grep '^key =' /etc/cias/site.toml")?;
    let csrf_secret = second.run("sha256sum /etc/pve/pve-www.key")?;
    rack.run_and_show(1, "cias rotate --yes", &["old media are refused"])?;
    ensure!(
        second.run("sha256sum /etc/pve/pve-www.key")? != csrf_secret,
        "Proxmox VE has kept its keys"
    );

    let rotated_site = second.run("cat /root/site-rotated.toml")?;
    rack.wait_on_each(&format!("! grep -xF '{old_key_line}' /etc/cias/site.toml && [ $(grep -c 'BEGIN.*PRIVATE' /etc/cias/site.toml) = 1 ] && ! grep -rE \"PRIVATE|$(sed -n 's/^key = \"\\(.*\\)\"/\\1/p' /etc/cias/site.toml)\" /var/log/cias"))?;
    rack.wait_until_healthy(3)?;

    // A data disk that is missing from fstab, as after a reinstall, still counts as the site's.
    second.run_expecting(
        "sed -i.all '\\,/data/,d' /etc/fstab; cias plan; mv /etc/fstab.all /etc/fstab",
        0,
        &["which is ours"],
    )?;

    rack.add_server()?.power_on()?;
    rack.wait_on(3, "cias status; cias status | grep 'has replaced'")?;
    rack.servers[3].write_file("/etc/cias/site.toml", 0o600, rotated_site)?;
    rack.wait_until_healthy(4)
}

fn toggle_chunkserver_auth(rack: &Rack) -> Result<()> {
    // The node from the new media has the same code as those from before the rotation.
    rack.wait_on_each(REQUIRES_AUTH)?;
    rack.wait_on(3, "cias run")?;
    rack.run_and_show(
        1,
        "cias chunkserver-auth off --yes",
        &["accepts any chunkserver"],
    )?;
    rack.wait_on_each(&format!("! {REQUIRES_AUTH}"))?;
    rack.run_and_show(
        1,
        "cias chunkserver-auth on --yes",
        &["refuses chunkservers"],
    )?;
    rack.wait_on_each(REQUIRES_AUTH)
}

/// Upgrades the Master and the guest's node.
fn upgrade_with_apt(rack: &Rack) -> Result<()> {
    for index in [rack.wait_for_holder_of_vip()?, 2] {
        rack.run_and_show(index, APT_UPGRADE, &[])?;
        rack.wait_until_healthy(4)?;
    }
    Ok(())
}
