//! Follows the guides for everyday tasks, with a guest that must keep every block that it writes.

use anyhow::{Result, ensure};
use toml_edit::{DocumentMut, value};

use super::{assert_runs_on, wait_for_guest_host};
use crate::rack::{GuestDisks, GuestTraces, Guide, NODE_NAMES, Rack};

/// The VM that the guides name.
const GUEST: u32 = 101;

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    rack.create_guest(0, GUEST, GuestDisks::Shared)?;
    rack.wait_until_guest_protected(GUEST)?;
    let traces = GuestTraces::default();
    traces.open_current(rack);

    let host = test_failover(rack)?;
    traces.open_current(rack);
    maintain_node(rack, host)?;
    rack.expect_no_reset(|| change_settings(rack))?;
    traces.open_current(rack);
    shut_down_site(rack, host)?;

    traces.check_continuity(rack, GUEST)?;
    Ok(())
}

/// Returns the guest's new server.
fn test_failover(rack: &Rack) -> Result<usize> {
    let mut guide = Guide::open("test-failover")?;
    guide.step("cias notify test")?.wait(rack, 1)?;
    rack.wait_for_mail(&["a test of the notifications"])?;

    ensure!(
        rack.wait_for_holder_of_vip()? == 0,
        "the guest is not on the Master"
    );
    rack.servers[0].power_off()?;
    // The founder has also mailed that it is the Master.
    rack.wait_for_mail(&["is unreachable", "is the Master"])?;
    guide
        .step("cmp")?
        .run(rack, 1, &["is the Master in term"])?;

    let host = wait_for_guest_host(rack, GUEST)?;
    guide.step("101.conf")?.run(rack, 1, &[NODE_NAMES[host]])?;
    rack.wait_for_guest_writes(host, GUEST)?;

    rack.servers[0].power_on()?;
    rack.wait_until_joined(3)?;
    guide.step("cias doctor")?.wait(rack, 1)?;
    assert_runs_on(rack, GUEST, host)?;
    guide.finish()?;
    Ok(host)
}

fn maintain_node(rack: &Rack, host: usize) -> Result<()> {
    let mut guide = Guide::open("maintain-a-node")?;
    guide.step("maintenance on")?.run(rack, host, &[])?;
    let other = wait_for_guest_host(rack, GUEST)?;
    ensure!(other != host, "the guest has not left its node");

    // The shutdown may end the shell, so its exit code says nothing.
    rack.servers[host].output("poweroff")?;
    rack.wait_until_off(host)?;
    rack.wait_for_guest_writes(other, GUEST)?;
    rack.servers[host].power_on()?;
    rack.wait_until_joined(3)?;
    guide.step("maintenance off")?.run(rack, host, &[])?;
    assert_runs_on(rack, GUEST, host)?;

    let is_suspended = "[ -e /var/lib/cias/site-maintenance ]";
    guide.step("on --site")?.run(rack, other, &[])?;
    rack.wait_on_each(is_suspended)?;
    guide.step("off --site")?.run(rack, other, &[])?;
    rack.wait_on_each(&format!("! {is_suspended}"))?;
    rack.wait_until_healthy(3)?;
    guide.finish()
}

fn change_settings(rack: &Rack) -> Result<()> {
    let server = &rack.servers[1];
    let check = "mfsgettrashtime /mnt/mfs";
    let before = server.run(check)?;
    let is_changed = "grep 'trash_time = 7200' /etc/cias/site.toml";

    let mut guide = Guide::open("change-settings")?;
    // The scenario `apply` runs this command. Here the node's own takes its place.
    guide.step("cias-builder apply")?;
    let mut site: DocumentMut = rack.site.clone();
    site["moosefs"]["trash_time"] = value(7200);
    server.write_file("/root/new.toml", 0o600, site.to_string())?;
    rack.run_and_show(1, "cias site apply /root/new.toml --yes", &["trash_time"])?;
    rack.run_and_show(1, check, &["7200"])?;
    rack.wait_on_each(is_changed)?;

    guide.step("site.toml.before")?.run(rack, 1, &[])?;
    rack.run_and_show(1, check, &[&before])?;
    rack.wait_on_each(&format!("! {is_changed}"))?;
    rack.wait_until_healthy(3)?;
    guide.finish()
}

fn shut_down_site(rack: &Rack, host: usize) -> Result<()> {
    let master = rack.wait_for_holder_of_vip()?;
    let mut guide = Guide::open("shut-down-the-site")?;
    guide.step("qm shutdown")?.run(rack, host, &[])?;
    rack.wait_on(host, &format!("qm status {GUEST} | grep stopped"))?;
    let power_off = guide.step("poweroff")?.command();
    for server in &rack.servers {
        server.output(&power_off)?;
    }
    (0..3).try_for_each(|index| rack.wait_until_off(index))?;

    // The guide promises that any majority will do.
    let others = [(master + 1) % 3, (master + 2) % 3];
    for index in others {
        rack.servers[index].power_on()?;
    }
    rack.retry(|| rack.master_and_term())?;
    rack.servers[master].power_on()?;
    rack.wait_until_joined(3)?;

    if rack.has_ha_manager() {
        rack.servers[host].run(&format!(
            "qm status {GUEST} | grep stopped && qm start {GUEST}"
        ))?;
    }
    rack.wait_for_guest_writes(wait_for_guest_host(rack, GUEST)?, GUEST)?;
    guide.step("watch power")?.run(rack, 0, &["power is on"])?;
    guide.finish()
}
