//! `[[template]]` with a web server in the lab, and pending updates with the real apt.

use std::net::TcpListener;

use anyhow::Result;
use cias_host::hex;
use sha2::{Digest, Sha512};

use super::state_files;
use crate::net::LAB_ADDRESS;
use crate::rack::{Guide, Rack};
use crate::scenarios::gateway::fixtures::serve_http;

/// Turns the repository of `update-repository.sh` into a security archive.
const SECURITY_RELEASE: &str = "ln -s apt /srv/apt-security && sed -i 's/apt /apt-security /' /etc/apt/sources.list \
    && cd /srv/apt && printf 'Label: Debian-Security\\nSuite: stable-security\\nDate: %s\\nSHA256:\\n %s %s Packages\\n' \
    \"$(date -Ru)\" $(sha256sum <Packages | cut -c-64) $(stat -c %s Packages) >Release";

/// Serves an image with the header of a qcow2 file. Returns its keys in a site file.
fn serve_image(rack: &Rack, port: u16, disk_bytes: u64) -> Result<String> {
    let mut image = b"QFI\xfb".to_vec();
    image.resize(24, 0);
    image.extend(disk_bytes.to_be_bytes());
    image.resize(1 << 20, 7);
    let checksum = hex::encode(Sha512::digest(&image));
    serve_http(
        rack.net
            .enter(|| Ok(TcpListener::bind((LAB_ADDRESS, port))?))?,
        image,
    );
    Ok(format!(
        "url = 'http://{LAB_ADDRESS}:{port}/cloud.img'\nchecksum = '{checksum}'"
    ))
}

fn apply(rack: &Rack, index: usize, entries: &[(&str, u32, &str)]) -> Result<()> {
    let mut parts = vec![rack.site.to_string()];
    for (name, vmid, image) in entries {
        parts.push(format!(
            "[[template]]\nname = '{name}'\nvmid = {vmid}\n{image}\n"
        ));
    }
    rack.servers[index].write_file("/root/new.toml", 0o600, parts.join("\n"))?;
    rack.run_and_show(
        index,
        "cias site apply /root/new.toml --yes",
        &["all 3 nodes"],
    )
}

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let image = serve_image(rack, 8101, 1 << 20)?;
    let (master, _) = rack.master_and_term()?;
    let other = (master + 1) % 3;
    offer_security_update(rack, other)?;

    rack.note("each bad entry is a finding, and changes nothing");
    rack.servers[other].run("qm create 9004 --name theirs")?;
    let bad = [
        ("unreachable", 9001, &*image.replace(":8101", ":8109")),
        ("damaged", 9002, &image.replace(":8101", ":8102")),
        ("huge", 9003, &serve_image(rack, 8102, 1 << 50)?),
        ("taken", 9004, &image),
        ("mistyped", 9006, &format!("{image}\nstorage = 'amfs'")),
    ];
    apply(rack, master, &bad)?;
    for finding in [
        "unreachable .*download failed: exit code 4",
        "damaged .*checksum mismatch",
        "huge .*MiB on a_mfs, which has",
        "taken .*another guest has the VMID 9004",
        "mistyped .*no storage amfs",
    ] {
        rack.wait_on(
            master,
            &format!("cias status | grep 'the template {finding}.*(warning)'"),
        )?;
    }
    rack.servers[master].assert_output(
        "find /mnt/mfs/a/images /var/lib/vz/import /etc/pve/nodes/*/qemu-server -type f -printf %f",
        "9004.conf",
    )?;
    check_security_update(rack, other, master)?;

    rack.note("the Master loses power in the middle of the import");
    rack.servers[master].run("touch /run/pve-standins-slow-import")?;
    let good = [("debian-13", 9000, &*image)];
    apply(rack, master, &good)?;
    rack.wait_on(other, "test -e /mnt/mfs/a/images/9000/vm-9000-disk-0.raw")?;
    rack.cut_power(&[master])?;
    let successor = rack.wait_for_holder_of_vip()?;
    rack.wait_on(
        successor,
        "grep 'waits for the node of' /run/cias/template-problems.json",
    )?;
    rack.servers[successor].run("test -e /mnt/mfs/a/images/9000/vm-9000-disk-0.raw")?;
    rack.servers[master].power_on()?;
    rack.wait_on(
        successor,
        r"grep 'chunks.:\[[0-9]' /etc/pve/priv/cias/templates.json",
    )?;
    rack.servers[successor].assert_output(
        "echo $(ls /mnt/mfs/a/images/9000) $(grep -c '^sshkeys: .*%20AAAA' /etc/pve/nodes/*/qemu-server/9000.conf)",
        "base-9000-disk-0.raw vm-9000-cloudinit.raw 1",
    )?;

    rack.note("a clone is protected, and a deleted template stays deleted");
    let clone = Guide::open("../start/first-vm")?.step("qm clone")?;
    // The stand-in cannot resize a disk.
    clone
        .replacing("qm disk resize", ": ")
        .run(rack, successor, &[])?;
    rack.wait_on(successor, "grep 'vm: 101' /etc/pve/ha/resources.cfg")?;
    rack.servers[successor].run("! grep 9000 /etc/pve/ha/resources.cfg && qm destroy 9000")?;
    rack.wait_on(master, "test -z \"$(ls /var/lib/vz/import)\"")?;
    rack.wait_until_healthy(3)?;
    apply(rack, successor, &[good[0], ("later", 9005, &image)])?;
    rack.wait_on(successor, "qm config 9005 | grep 'template: 1'")?;
    rack.servers[successor].run("! ls /etc/pve/nodes/*/qemu-server/9000.conf")?;
    state_files::check(rack)
}

fn offer_security_update(rack: &Rack, index: usize) -> Result<()> {
    let server = &rack.servers[index];
    server.run("cias status | grep 'updates of this node: unknown'")?;
    server.write_file(
        "/root/repository",
        0o755,
        include_str!("update-repository.sh"),
    )?;
    server.run(&format!(
        "/root/repository 11.0 && dpkg -i /srv/apt/lab-update.deb && /root/repository 11.1 \
         && {SECURITY_RELEASE} && apt-get update"
    ))?;
    Ok(())
}

fn check_security_update(rack: &Rack, index: usize, master: usize) -> Result<()> {
    let server = &rack.servers[index];
    rack.wait_on(
        index,
        "cias status | grep 'updates of this node: 1 pending, 1 for security'",
    )?;
    let metrics = rack.shell().print_status_page("/metrics");
    rack.wait_on(
        master,
        &format!("{metrics} | grep '^cias_updates_pending.* 1$'"),
    )?;
    let page = rack.shell().print_status_page("/");
    rack.wait_on(
        master,
        &format!("{page} | grep '>1 pending, 1 for security<'"),
    )?;

    server.run("sed -Ei 's/:[0-9]+/:1000/' /var/lib/cias/update-ages.json")?;
    let warning = "security updates have waited for two weeks";
    rack.wait_on(master, &format!("cias doctor --patient | grep '{warning}'"))?;
    // The package's script would restart the cluster.
    server.run("dpkg --unpack /srv/apt/lab-update.deb && rm /var/lib/dpkg/info/pve-qemu-kvm.postinst && dpkg --configure -a && touch /run/reboot-required")?;
    rack.wait_on(
        index,
        "cias status | grep 'updates of this node: none; needs a reboot'",
    )
}
