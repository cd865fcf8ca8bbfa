//! An emulated server joins a founder in a container. It shows what needs a kernel of its own: the
//! clocks, VLANs on a bond, and the NFS client.

use anyhow::{Context, Result, ensure};
use cias_host::clock::unix_now;
use cias_site::installed::SITE_FILE;
use toml_edit::{DocumentMut, Item, Table, value};

use super::tagged_lan::{self, JUMBO_PING};
use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::image_file::FileInImage;
use crate::context::Lab;
use crate::harness::cluster::{NODE_ADDRESSES, assert_one_cluster};
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::harness::ssh_node::SshNode;
use crate::harness::vlan_switch::VlanSwitch;
use crate::nas::Nas;
use crate::node_shell::online_count_is;
use crate::rack::Rack;
use crate::site::SYSTEM_DISK_SERIAL;

/// The joiner gets the time in a frame, which an emulated server may read seconds later.
const MAX_CLOCK_SKEW_SECS: u64 = 20;

const NAS_NAME: &str = "nas-1";
const NAS_ADDRESS: &str = "10.253.1.1";

/// A file that the boot scripts source before our daemons start.
const EARLY_BOOT_FILE: &str = "/etc/default/networking";

/// With keepalived the nodes vote, which overloads an emulated server, and no key turns that off.
const REMOVE_KEEPALIVED: &str = "PATH=/usr/sbin:/usr/bin dpkg --purge cias-keepalived\n";

pub(super) fn run(lab: &Lab) -> Result<()> {
    let mut emulated = InstallRun::installed(lab, "late-joiner-emulated")?;
    emulated.machine.clock = Some("2000-01-01T00:00:00".to_owned());
    let net = &emulated.net;
    let mut switch = VlanSwitch::new(net)?;
    switch.add_access_port("nodes", 20)?;
    net.ip("link set nodes master lan")?;
    switch.add_access_port("guests", 30)?;
    net.ip("address add 198.51.100.2/24 dev guests")?;

    let mut rack = Rack::new(lab, net, "late-joiner")?;
    change_site(&mut rack.site);
    start_founder(&mut rack)?;
    let site = rack.authorize_site_key()?;
    let [founder, joiner] = [0, 1].map(|index| SshNode {
        net,
        key: &site.key,
        address: NODE_ADDRESSES[index],
    });

    let disk = emulated.disk_image(SYSTEM_DISK_SERIAL)?;
    FileInImage::find(disk, SITE_FILE)?.write(&rack.site.to_string())?;
    FileInImage::find(disk, EARLY_BOOT_FILE)?.write(REMOVE_KEEPALIVED)?;
    let mut guest = emulated.start()?;
    guest
        .ports()
        .try_for_each(|port| switch.add_trunk_port(port))?;
    guest.wait_for_login(BOOT_TIMEOUT)?;
    rack.wait_on(0, &online_count_is(2))?;
    guest.wait_until("joiner that is done", BOOT_TIMEOUT, |_| {
        Ok(joiner.is_done()?.then_some(()))
    })?;
    rack.retry(|| assert_one_cluster(&[founder, joiner]))?;
    rack.note("the emulated server has joined");

    check_clocks(joiner)?;
    tagged_lan::assert_tagged_interfaces(&joiner, "eth")?;
    joiner.run(&format!("{JUMBO_PING} {}", founder.address))?;
    // An address on the bridge stands in for a guest on it.
    joiner.run(&format!(
        "ip address add 198.51.100.1/24 dev vmbr30 && {JUMBO_PING} 198.51.100.2"
    ))?;

    // insserv changes the boot order when scripts depend on each other, and only logs it.
    joiner.assert_output(
        "grep -ci 'there is a loop' /var/log/cias/install.log || true",
        "0",
    )?;
    check_nas(&rack, &mut guest, joiner)
}

fn change_site(site: &mut DocumentMut) {
    tagged_lan::use_tagged_lan(site);

    // Beside a container, the emulated server's clocks cannot be slowed down, and at their full
    // speed these services would fill its processor.
    for section in ["moosefs", "disks", "status_page"] {
        site[section]["enable"] = value(false);
    }

    let mut nas = Table::new();
    nas["name"] = value(NAS_NAME);
    nas["address"] = value(NAS_ADDRESS);
    site["nas"] = Item::ArrayOfTables([nas].into_iter().collect());
}

fn start_founder(rack: &mut Rack) -> Result<()> {
    let server = rack.add_server()?;
    server.write_file(
        "/etc/network/if-pre-up.d/0-lab",
        0o755,
        include_str!("access-port.sh"),
    )?;
    server.write_file("/usr/sbin/mount.nfs", 0o755, include_str!("mount-nfs.sh"))?;
    server.write_file(EARLY_BOOT_FILE, 0o644, REMOVE_KEEPALIVED)?;
    server.power_on()?;
    let port = server.port();
    rack.net.ip(&format!("link set {port} mtu 9000"))?;

    rack.wait_until_done()?;
    rack.note("the founder is done");
    Ok(())
}

/// The joiner has the founder's time, which is the host's. Without it in the hardware clock, the
/// next boot would start years back again.
fn check_clocks(joiner: SshNode) -> Result<()> {
    for line in ["date +%s", "cat /sys/class/rtc/rtc0/since_epoch"] {
        let earliest = unix_now() - MAX_CLOCK_SKEW_SECS;
        let found: u64 = joiner.run(line)?.parse().context("reading a clock")?;
        let wanted = earliest..unix_now() + MAX_CLOCK_SKEW_SECS;
        ensure!(
            wanted.contains(&found),
            "`{line}`: found {found}, wanted {wanted:?}"
        );
    }
    Ok(())
}

/// The NAS has been off so far, which has stalled neither node. Once it is on, the joiner uses it.
fn check_nas(rack: &Rack, guest: &mut QemuGuest, joiner: SshNode) -> Result<()> {
    joiner.run(&format!("pvesm status | grep -E '^{NAS_NAME} +nfs +0 '"))?;

    let nas = Nas::start(rack.net, &rack.directory(), NAS_NAME, NAS_ADDRESS)?;
    guest.wait_until("active NAS", BOOT_TIMEOUT, |_| {
        joiner.try_run(&format!("pvesm status | grep -E '^{NAS_NAME} +nfs +1 '"))
    })?;
    joiner.assert_output_contains(
        "cat /proc/mounts",
        &format!("{NAS_ADDRESS}:/{NAS_NAME} /mnt/pve/{NAS_NAME} nfs"),
    )?;

    joiner.run(&format!("printf joined >/mnt/pve/{NAS_NAME}/dump/probe"))?;
    let found = std::fs::read_to_string(nas.export.join("dump/probe"))
        .context("reading the joiner's file on the NAS")?;
    ensure!(
        found == "joined",
        "found {found:?} on the NAS, wanted \"joined\""
    );
    Ok(())
}
