//! All system disks are lost while QEMU writes, and `cias recover` brings the site back.

use anyhow::{Context, Result, ensure};
use storage_lab::Pace;
use toml_edit::value;

use super::interrupted::run_with_kills_until;
use crate::rack::{DiskWriters, GATEWAY, GuestDisks, Guide, NODE_NAMES, Rack};
use crate::scenarios::service_checks;

const WAITS_FOR_DATA_DISK: &str = "cias bundle | grep 'before it is confirmed'";
const PRINT_DATA_DISK: &str = "find /data/disk1 -type f -printf '%p %s %C@\\n' | sort";
const NAMES_THE_COMMAND: &str = "cias status | tr -s ' \\n' ' ' | grep 'cias recover. on 10.254.0.1' || { cias status; false; }";

/// A stand-in for a NAS, which a container cannot mount.
const ADD_NAS: &str = "mkdir -p /mnt/pve/nas && mount -t tmpfs nas:/export /mnt/pve/nas && cp /etc/pve/storage.cfg /root \
    && printf '\\nnfs: nas\\n\\tpath /mnt/pve/nas\\n\\tserver nas\\n\\texport /export\\n\\tcontent backup\\n' >>/etc/pve/storage.cfg";

/// Kills a recovery once it has put the metadata in place.
const INTERRUPT_RECOVERY: &str = "cias recover --yes >/root/said 2>&1 & \
    until grep -qs '\"phase\":\"start-' /var/lib/cias/recovery.json; do \
    kill -0 $! || { cat /root/said; exit 1; }; sleep 0.05; done; kill -KILL $!";

pub(crate) fn one_node(rack: &mut Rack) -> Result<()> {
    service_checks::check_services(rack)?;

    let server = &rack.servers[0];
    rack.wait_on(0, WAITS_FOR_DATA_DISK)?;
    server.run_expecting("cias recover --yes", 5, &["already runs"])?;
    change_metadata_while_the_disk_hangs(rack)?;

    server.run(ADD_NAS)?;
    server.run("cias bundle /root/early")?;
    rack.wait_on(
        0,
        "cp /mnt/pve/nas/cias-recovery/*/bundle /data/disk1/from-nas",
    )?;
    server.run("cat /root/storage.cfg >/etc/pve/storage.cfg")?;
    server.run_expecting("cias bundle /root/early", 5, &["exists"])?;
    server.run("! grep -a 'PRIVATE KEY' /root/early")?;

    raise_retention(rack)?;
    rack.create_guest(0, 101, GuestDisks::Shared)?;
    let writers = cut_power_under_writers(rack, 0)?;
    rack.reinstall(0, &["system"])?;
    rack.wait_on(0, NAMES_THE_COMMAND)?;
    rack.wait_on(0, "cias doctor >/root/said; grep 'cias recover' /root/said && ! grep 'server does not answer' /root/said")?;
    let page = rack.shell().print_status_page("/");
    rack.wait_on(0, &format!("{page} >/root/said; grep 'waits for a recovery' /root/said && grep '<code>cias recover' /root/said"))?;
    check_that_plans_and_refusals_touch_nothing(rack)?;

    let old_bundles = server.run("sha256sum /data/disk1/cias-recovery/*/bundle*")?;
    let old_chunks = server.run("stat -c %i /data/disk1/??/chunk_* | sort")?;
    server.run(INTERRUPT_RECOVERY)?;
    rack.cut_site_power()?;
    server.power_on()?;
    rack.wait_on(0, "cias recover --dry-run")?;
    let mut guide = Guide::open("recover-a-site")?;
    let cluster = server.run(r#"grep -oP '"name": "\K[^"]+' /etc/pve/.members"#)?;
    let recover = guide.step("--dry-run")?.confirmed_with(&cluster);
    // The block's dry run prints the plan too. Only a complete recovery prints this.
    let completed = "left to you: check the guests, then run `cias recover --accept`";
    recover.run(
        rack,
        0,
        &["was cut short", " old), from /data/disk1", completed],
    )?;
    server.run("test ! -e /var/lib/cias/recovery.json")?;
    server.run("grep keep-last=30 /etc/cias/site.toml")?;
    server.run("grep -qsE 'maxfiles 30|keep-last=30' /etc/pve/vzdump.cron /etc/pve/jobs.cfg")?;

    rack.wait_for_guest_writes(0, 101)?;
    writers.stop_and_check(rack)?;
    rack.wait_on(0, WAITS_FOR_DATA_DISK)?;
    server.run(&format!("sha256sum -c <<<'{old_bundles}'"))?;

    server.run(&format!("diff <(stat -c %i /data/disk1/cias-recovery/kept-chunks/chunk_* | sort) - <<<'{old_chunks}'"))?;
    guide.step("--accept")?.run(rack, 0, &["is DELETED"])?;
    guide.finish()?;
    server.run("! ls /data/disk1/cias-recovery/kept-chunks")?;
    rack.wait_until_joined(1)?;
    check_shutdown(rack)
}

pub(crate) fn with_kills(rack: &mut Rack) -> Result<()> {
    rack.wait_on(0, WAITS_FOR_DATA_DISK)?;
    rack.create_guest(0, 101, GuestDisks::Shared)?;
    let writers = cut_power_under_writers(rack, 0)?;
    rack.reinstall(0, &["system"])?;
    rack.wait_on(0, NAMES_THE_COMMAND)?;
    rack.wait_on(0, "cias recover --dry-run")?;

    let server = &rack.servers[0];
    let has_ended = "[ ! -e /var/lib/cias/recovery.json ] && qm status 101";
    run_with_kills_until(rack, 0, "cias recover --yes", || {
        server.run(has_ended).map(drop)
    })?;
    rack.wait_for_guest_writes(0, 101)?;
    writers.stop_and_check(rack)?;

    let is_accepted = "! ls /data/disk1/cias-recovery/kept-chunks";
    run_with_kills_until(rack, 0, "cias recover --accept --yes", || {
        server.run(is_accepted).map(drop)
    })?;
    server.run(is_accepted)?;
    rack.wait_until_joined(1)
}

/// The install media do not get this change.
fn raise_retention(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let mut site = rack.site.clone();
    site["backup"]["retention"] = value("keep-last=30");
    server.write_file("/root/new.toml", 0o600, site.to_string())?;
    server.run("cias site apply /root/new.toml --yes").map(drop)
}

fn change_metadata_while_the_disk_hangs(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    // A disk that stayed frozen would keep the container from ending.
    server.run("fsfreeze --freeze /data/disk1")?;
    let changed = server.run(&format!(
        "timeout -s KILL 30 mkdir /mnt/mfs/a/while-frozen && ! {WAITS_FOR_DATA_DISK}"
    ));
    server.run("fsfreeze --unfreeze /data/disk1")?;
    changed.map(drop)
}

fn check_that_plans_and_refusals_touch_nothing(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let before = server.run(PRINT_DATA_DISK)?;
    rack.wait_on(0, "cias recover --dry-run --json | grep age_seconds")?;
    for (line, code, part) in [
        ("cias recover --dry-run", 0, "guest 101 belongs"),
        (
            "cias recover --dry-run --from /data/disk1/from-nas",
            0,
            "from /data/disk1/from-nas",
        ),
        (
            "cias recover --yes --from /etc/hosts",
            3,
            "no recovery bundle",
        ),
        ("cias recover --yes --accept", 5, "comes first"),
        ("echo no | cias recover", 5, "not confirmed: you typed"),
        ("pgrep ^mfs", 1, ""),
    ] {
        server.run_expecting(line, code, &[part])?;
    }
    ensure!(
        server.run(PRINT_DATA_DISK)? == before,
        "the data disk has changed"
    );
    Ok(())
}

/// In a shutdown the agent ends first. Later changes must reach the data disk all the same.
fn check_shutdown(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    server.run("qm stop 101")?;
    // The lock keeps the agent from being stopped in the middle of a write.
    server.run(
        "agent=$(pgrep -of '[c]ias-firstboot agent') && flock /run/cias/bundle-data-disk1.lock kill -STOP $agent \
         && mkdir /mnt/mfs/a/last-words && cias end-services \
         && grep -l last-words /data/disk1/cias-recovery/*/bundle && umount /data/disk1",
    )?;
    rack.cut_site_power()?;
    server.power_on()
}

/// The third server becomes the founder, and has lost its data disk too. So it creates a storage and
/// a gateway VM of its own, and every server gets another name.
pub(crate) fn three_nodes(rack: &mut Rack) -> Result<()> {
    rack.import_and_back_up_gateway()?;
    rack.create_guest(1, 101, GuestDisks::Shared)?;
    rack.create_guest(2, 102, GuestDisks::Local)?;
    rack.servers[2].run("vzdump 102 -storage a_mfs")?;
    rack.servers[0].run("echo 'description: old-gateway' >>/etc/pve/local/qemu-server/100.conf")?;

    rack.site = rack.servers[0].run("cat /root/new.toml")?.parse()?;
    rack.site["role"]["founder"]["serial"] = value("LAB-2");
    let mut from_media = Vec::new();
    for path in ["/root/.ssh/config", "/var/lib/vz/dump/cias-gateway.vma.gz"] {
        let on_host = rack.servers[0].path(path).context("the founder is off")?;
        from_media.push((path, std::fs::read(on_host)?));
    }
    let writers = cut_power_under_writers(rack, rack.wait_for_holder_of_vip()?)?;

    let founder = &rack.servers[2];
    for (path, bytes) in from_media {
        founder.write_file(path, 0o600, bytes)?;
    }
    rack.reinstall(2, &["system", "data"])?;
    rack.wait_on(2, "ls /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma")?;

    rack.reinstall(0, &["system"])?;
    rack.wait_on(0, NAMES_THE_COMMAND)?;
    rack.wait_on(
        2,
        "{ cias recover --dry-run 2>&1; :; } | grep 'refused: .*no server has taken the place'",
    )?;
    rack.reinstall(1, &["system"])?;
    rack.wait_on(1, NAMES_THE_COMMAND)?;
    rack.wait_on(
        2,
        "cias recover --dry-run --force >/root/plan && ! grep 'no server' /root/plan",
    )?;
    founder.run("grep '102 is RESTORED' /root/plan && ! grep '101 is RESTORED' /root/plan")?;
    founder.run_expecting("cias recover --yes", 5, &["no data disk has a bundle of"])?;

    let renamed = format!(
        "{} takes the place of the former {}",
        NODE_NAMES[2], NODE_NAMES[1]
    );
    rack.run_and_show(2, "cias recover --yes --force", &[&renamed, "is set aside"])?;
    for (index, id) in [(2, GATEWAY), (1, 101), (2, 102)] {
        rack.wait_for_guest_writes(index, id)?;
    }
    founder.run("grep old-gateway /etc/pve/local/qemu-server/100.conf")?;
    rack.wait_on(2, rack.shell().has_gateway_backup_job)?;
    rack.wait_until_joined(3)?;
    writers.stop_and_check(rack)?;

    rack.wait_on(2, WAITS_FOR_DATA_DISK)?;
    rack.run_and_show(1, "cias recover --accept --yes", &[])?;
    rack.wait_on_each("! ls /data/disk1/cias-recovery/kept-chunks")
}

/// The images are created after the Master's last bundle, so only its change log has them.
fn cut_power_under_writers(rack: &Rack, master: usize) -> Result<DiskWriters> {
    // An export renews the copy of /etc/pve, which otherwise takes a minute.
    let server = &rack.servers[master];
    let now = server.run("date +%s")?;
    rack.wait_on(master, &format!("[ $(date +%s) -gt {now} ]"))?;
    server.run("echo '# last' >>/etc/pve/datacenter.cfg && cias bundle /root/last")?;
    rack.wait_on(master, &format!(
        "[ $(grep -aoP -m1 'settings_at\":\\K[0-9]+' /data/disk1/cias-recovery/*/bundle) -gt {now} ]"
    ))?;
    rack.wait_on_each("cias bundle | grep 'disk1: written'")?;
    rack.wait_on(master, WAITS_FOR_DATA_DISK)?;

    let writers = DiskWriters::start(rack, &[0], Pace::Slow, 1)?;
    writers.wait_for_flushes(rack)?;
    // A slow machine must not make the failover manager end the waiting just before the cut.
    rack.wait_on(master, &format!("manager=$(</run/sendsigs.omit.d/cias-steward); {WAITS_FOR_DATA_DISK} && kill -STOP $manager \
         && grep ' 1000$' /run/mfsmaster-quorum || {{ kill -CONT $manager; false; }}"))?;
    rack.cut_site_power()?;
    rack.note("all system disks are lost");
    Ok(writers)
}
