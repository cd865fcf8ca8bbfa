//! Servers in containers become a cluster, on either platform.

use anyhow::{Result, ensure};
use cias_platform::Platform;
use toml_edit::value;

use super::service_checks;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::cluster::unpin_founder;
use crate::net::LabNetwork;
use crate::node_shell::{create_guest_command, online_count_is, quorum_is};
use crate::rack::{NODE_NAMES, Rack, Traffic};

/// All scenarios of this module.
pub(crate) const ALL: &[Scenario] = &[
    Scenario {
        name: "silent-ports",
        description: "behind switch ports that pass nothing one server waits and two create a cluster each, and all become one cluster afterwards",
        image: ImageVariant::Services,
        run: silent_ports,
    },
    Scenario {
        name: "corosync-split",
        description: "two of three nodes stay apart in corosync until the agent of one stops cman, and then have quorum",
        image: ImageVariant::Services,
        run: corosync_split,
    },
    Scenario {
        name: "join-cut",
        description: "servers in containers lose power at four moments of their way into the cluster, and each is a node once",
        image: ImageVariant::Services,
        run: join_cut,
    },
    Scenario {
        name: "metadata-server-dies",
        description: "the founder's metadata server ends while `cias run` waits for it, and again as voting begins, and the cluster still forms",
        image: ImageVariant::Services,
        run: metadata_server_dies,
    },
    Scenario {
        name: "mixed-platforms",
        description: "a server of the other platform waits, says why, and creates no second cluster",
        image: ImageVariant::Services,
        run: mixed_platforms,
    },
    Scenario {
        name: "without-moosefs",
        description: "a site without MooseFS leaves its data disks untouched, a new Master lets a server join, and the old one returns",
        image: ImageVariant::Services,
        run: without_moosefs,
    },
];

/// A rack whose site pins no founder.
fn unpinned_rack<'n>(lab: &'n Lab, net: &'n LabNetwork, name: &'n str) -> Result<Rack<'n>> {
    let mut rack = Rack::new(lab, net, name)?;
    unpin_founder(&mut rack.site);
    Ok(rack)
}

fn silent_ports(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = unpinned_rack(lab, &net, "silent-ports")?;
    for (index, waits) in [false, false, true].into_iter().enumerate() {
        rack.site["role"]["wait_for_lan"] = value(waits);
        rack.add_server()?;
        rack.drop_traffic(Traffic::Port(index))?;
        rack.servers[index].power_on()?;
    }
    rack.wait_on(2, "grep -r 'hears neither the router' /etc/issue*")?;
    for index in [0, 1] {
        rack.wait_on(index, "cias status | grep '(founder, .*): done'")?;
        rack.wait_on(index, "ls /data/*/cias-recovery/*/bundle")?;
    }
    rack.servers[2].run("grep listening /run/cias/agent.json")?;
    rack.note("two servers have a cluster each, and the third waits");

    for index in 0..3 {
        rack.pass_traffic(Traffic::Port(index))?;
    }
    rack.retry(|| {
        ensure!(rack.boot_counts().contains(&2), "no founder has rebooted");
        Ok(())
    })?;
    rack.note("one founder has given way");
    rack.wait_until_healthy(3)?;

    let boots = rack.boot_counts();
    ensure!(
        boots.iter().sum::<u32>() == 4,
        "found {boots:?} boots, wanted one reboot"
    );
    // A chunkserver refuses a disk with the id of another file system.
    rack.wait_on_each("[ -s /data/disk1/.metaid ]")?;
    let read_id = "od -An -tx1 /data/disk1/.metaid";
    let id = rack.servers[2].run(read_id)?;
    for index in [0, 1] {
        rack.servers[index].run_expecting(read_id, 0, &[&id])?;
    }
    rack.wait_on_each("hostname | dd of=/mnt/mfs/a/$HOSTNAME conv=fsync")?;
    rack.wait_on_each("[ ! -e /var/lib/cias/join-key ] && ! cias status | grep 'another founder'")?;
    // The bundles of the cluster that was given up would confuse a recovery.
    rack.wait_on_each("[ $(ls /data/*/cias-recovery | grep -cEx '[0-9a-f]{16}') = 1 ]")
}

/// The switch stands in for the bug of corosync 1.4.5, which the lab's corosync does not have: it
/// keeps the nodes apart until one has stopped cman.
fn corosync_split(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "corosync-split")?;
    rack.form_cluster(3)?;
    let master = rack.wait_for_holder_of_vip()?;
    let other = (master + 1) % 3;
    let masters_corosync = rack.servers[master].run("pgrep -x corosync")?;

    rack.drop_traffic(Traffic::Corosync)?;
    rack.cut_power(&[(master + 2) % 3])?;
    rack.wait_on(
        other,
        "grep 'stays apart.*restarts cman' /var/log/cias/agent.log && ! pgrep -x corosync",
    )?;
    rack.pass_traffic(Traffic::Corosync)?;

    rack.wait_on_each("hostname >/etc/pve/from-$HOSTNAME")?;
    rack.servers[master].run_expecting("pgrep -x corosync", 0, &[&masters_corosync])?;
    Ok(())
}

fn join_cut(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "join-cut")?;
    rack.grow_to(1)?;

    let cluster_conf = rack.shell().cluster_conf;
    let is_configured = format!("grep {} {cluster_conf}", NODE_NAMES[1]);
    rack.add_server()?;
    for (index, moment) in [
        (1, "hostname | grep ^pve-"),
        // The founder has lost its quorum here, until the second node comes or is removed again.
        (0, is_configured.as_str()),
        (1, quorum_is(true).as_str()),
    ] {
        rack.servers[1].power_on()?;
        rack.wait_on(index, &promptly(moment))?;
        rack.servers[1].power_off()?;
        rack.note(&format!("the power was cut after `{moment}`"));
    }

    rack.servers[1].power_on()?;
    rack.wait_until_healthy(2)?;
    rack.servers[1].run_expecting("hostname", 0, &[NODE_NAMES[1]])?;

    lose_session_of_join(&mut rack)
}

/// A third server joins, but neither it nor the Master's session lives to record that.
fn lose_session_of_join(rack: &mut Rack) -> Result<()> {
    let name = NODE_NAMES[2];
    let cluster_conf = rack.shell().cluster_conf;
    let master = rack.wait_for_holder_of_vip()?;
    rack.add_server()?.power_on()?;
    rack.wait_on(
        master,
        &promptly(&format!(
            "grep {name} {cluster_conf} && pkill -STOP -f '^[^ ]*cias-firstboot enrol serve'"
        )),
    )?;
    rack.wait_on(2, &promptly(&quorum_is(true)))?;
    rack.servers[2].power_off()?;
    rack.servers[master].run(&format!(
        "pkill -KILL -f '^[^ ]*cias-firstboot enrol serve' && cias status | grep '{name} .* offered'"
    ))?;

    rack.servers[2].power_on()?;
    rack.wait_until_healthy(3)?;
    rack.wait_for_mail(&[&format!("{name} has joined")])
}

fn metadata_server_dies(lab: &Lab) -> Result<()> {
    const KILL_BEFORE_FIRST_SAVE: &str = "grep -q ' /mnt/mfs ' /proc/mounts \
        && [ -s /var/lib/mfs/chunkserverid.mfs ] \
        && [ -e /var/lib/cias/moosefs-begun ] && pkill -KILL -ox mfsmaster";
    const IS_MOUNT_AWAITED: &str = "grep -q 'request_wait_answer\\|fuse' /proc/$run/task/*/wchan \
                                    || pgrep -P $run ^mfsget";
    const SERVER_TESTS: &str = "$(grep -c 'started: mfsmaster test' /var/log/cias/firstboot.log)";
    const RESTARTS_BY_AGENT: &str = "$(grep -c 'mfsmaster goes on with' /var/log/cias/agent.log)";

    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "metadata-server-dies")?;
    rack.add_server()?.power_on()?;
    rack.wait_on(0, &promptly(KILL_BEFORE_FIRST_SAVE))?;
    rack.wait_on(0, "[ ! -e /var/lib/cias/moosefs-begun ]")?;
    rack.grow_to(1)?;
    rack.note("the file system was created again");
    service_checks::check_killed_daemons_return(&rack, 0)?;

    for signal in ["TERM", "KILL"] {
        rack.wait_on(0, "cias run")?;
        rack.servers[0].run(&format!(
            "echo {signal} | dd of=/mnt/mfs/{signal} conv=fsync"
        ))?;

        // The kernel still accepts connections for a stopped server, so the run goes on to the mount.
        // Until it has tested the server, a wait in FUSE is one for /etc/pve.
        rack.servers[0].run(&format!(
            "tests={SERVER_TESTS}; pkill -STOP -ox mfsmaster; setsid cias run &>/dev/null & run=$!; {}",
            promptly(&format!("[ {SERVER_TESTS} -gt $tests ] && {{ {IS_MOUNT_AWAITED}; }}"))
        ))?;
        let server = rack.servers[0].run("pgrep -ox mfsmaster")?;
        let restarts = rack.servers[0].run(&format!("echo {RESTARTS_BY_AGENT}"))?;

        // A server that ends cleanly still answers for a moment, which must not let the run finish.
        rack.servers[0].run(&format!(
            "pkill -STOP -x mfsmount; kill -{signal} {server}; kill -CONT {server}; {}",
            promptly(&format!("! kill -0 {server} && pkill -CONT -x mfsmount"))
        ))?;

        rack.wait_on(0, "mfsmaster test")?;
        rack.servers[0].run(&format!("[ {RESTARTS_BY_AGENT} -gt {restarts} ]"))?;
        rack.servers[0].run_expecting(&format!("cat /mnt/mfs/{signal}"), 0, &[signal])?;
        rack.note(&format!("the server is back after SIG{signal}"));
    }

    rack.add_server()?.power_on()?;
    rack.add_server()?;
    rack.wait_on(1, "hostname | grep ^pve-")?;
    rack.servers[2].power_on()?;
    rack.wait_on(
        0,
        &promptly("[ -e /var/lib/cias/votes ] && pkill -KILL -ox mfsmaster"),
    )?;
    rack.wait_until_healthy(3)?;
    rack.servers[2].run_expecting("cat /mnt/mfs/{TERM,KILL}", 0, &["TERM", "KILL"])?;
    Ok(())
}

/// A line that tries `condition` twenty times a second, to catch a short moment.
fn promptly(condition: &str) -> String {
    format!("for try in $(seq 1200); do {condition} && exit; sleep 0.05; done; false")
}

fn mixed_platforms(lab: &Lab) -> Result<()> {
    let other_image = match lab.platform() {
        Platform::Pve3 => ImageVariant::Pve9,
        Platform::Pve9 => ImageVariant::Services,
    };
    let other_lab = lab.with_image(other_image)?;

    let net = LabNetwork::new()?;
    let mut rack = unpinned_rack(lab, &net, "mixed-platforms")?;
    rack.grow_to(1)?;
    rack.add_server_of(&other_lab)?.power_on()?;

    rack.wait_on(
        1,
        "cias status | grep 'this server has Proxmox VE .* as the Master has'",
    )?;

    // Without its cluster in sight, the server must still not create one of its own.
    rack.cut_site_power()?;
    rack.servers[1].power_on()?;
    rack.wait_on(
        1,
        "cias status | grep 'this site has a cluster with Proxmox VE' || { cias status; false; }",
    )?;
    rack.note("the server waits, also after a boot");

    rack.servers[0].power_on()?;
    rack.wait_on(1, "cias status | grep 'a Master refused this server'")?;
    rack.servers[1].run("! hostname | grep '^pve-rack-a-[01]-' && ! pgrep corosync")?;
    Ok(())
}

fn without_moosefs(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "without-moosefs")?;
    rack.site["moosefs"]["enable"] = value(false);
    rack.site["disks"]["enable"] = value(false);
    rack.grow_to(3)?;
    rack.wait_until_healthy(3)?;
    for server in &rack.servers {
        server.run("! pgrep mfs && cmp -n 16M /dev/xvdb /dev/zero")?;
        server.run("grep -qs 'storage cias-backup' /etc/pve/vzdump.cron /etc/pve/jobs.cfg")?;
    }

    rack.servers[0].run(&create_guest_command(101, "local", ""))?;
    rack.servers[0].sync_disks()?;
    rack.servers[0].power_off()?;
    let master = rack.wait_for_holder_of_vip()?;
    rack.note(&format!("server {master} has the VIP"));

    rack.add_server()?.power_on()?;
    rack.wait_on(3, &online_count_is(3))?;
    rack.note("the former Master has missed a join, and returns");
    rack.servers[0].power_on()?;
    rack.wait_on(0, "pgrep -f ^guest-101/kvm")?;
    rack.note("its guest runs");
    rack.wait_until_healthy(4)?;
    ensure!(
        rack.wait_for_holder_of_vip()? == master,
        "the VIP has moved again"
    );
    Ok(())
}
