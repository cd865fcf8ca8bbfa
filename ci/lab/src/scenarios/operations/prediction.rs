//! Guests get settings that are drawn from a seed, and their node dies. Exactly those must run again
//! of which CIAS has said so. The scenario itself does not know which settings allow a restart.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::Value;

use crate::node_shell::define_guest_command;
use crate::rack::{NODE_NAMES, Rack};
use crate::scenarios::power_cuts::seed;

/// What an administrator does to the running VM `$id`. `add` appends a line to its configuration.
const CHANGES: &[&str] = &[
    "true",
    "add ide2: local:iso/drivers.iso,media=cdrom",
    "add ide3: a_mfs:iso/drivers.iso,media=cdrom",
    "add unused0: local:$id/local.raw",
    "add virtio1: local:$id/local.raw",
    "add hostpci0: 01:00.0",
    "add usb0: host=1234:5678",
    "add startup: order=1",
    "qm set $id -onboot 0",
    "qm stop $id",
];

/// The stand-ins start a guest whatever its memory and bridges, so only the Master's planner minds them.
const PVE3_CHANGES: &[&str] = &[
    "sed -i 's/^memory: .*/memory: 4000000/' $config",
    "add net0: virtio=52:54:00:00:00:01,bridge=vmbr7",
];

const PVE9_CHANGES: &[&str] = &[
    "add ide0: local:$id/vm-$id-cloudinit.raw,media=cdrom",
    "add future-key: 1",
    "ha-manager remove vm:$id || ! grep $id /etc/pve/ha/resources.cfg",
    "add hookscript: local:snippets/everywhere",
];

/// With these changes a VM remains an HA resource even if it stays down, so each has a VM of its own.
/// `rule` adds an HA rule for it. `$here` is its node, `$next` runs the VM `$neighbour`, and
/// `$last` is the third.
const HA_CHANGES: &[&str] = &[
    "rule node \"nodes $here\"",
    "rule node \"nodes $here,$next\" 'strict 1'",
    "rule node \"nodes $here\" 'strict 1'",
    "rule node 'affinity negative' \"nodes $next\" 'strict 1'",
    "rule node 'affinity negative' \"nodes $next,$last\" 'strict 1'",
    "with=$neighbour rule resource 'affinity negative'",
    "rule node \"nodes $here,$next\" && with=$neighbour rule resource 'affinity negative'",
    "ha-manager set $id -max_restart 0 && add hookscript: local:snippets/only-here",
    "ha-manager set $id -max_restart 0 && add ide0: local:$id/vm-$id-cloudinit.raw,media=cdrom \
     && add cicustom: user=local:snippets/only-here",
];

/// How many of those are drawn.
const HA_CHANGE_COUNT: usize = 5;

/// The shell functions of the changes.
const FUNCTIONS: &str = r#"add() { echo "$*" >>$config; }; rule() {
    text=$(echo "$1-affinity: $1-$id"; shift; printf '\t%s\n' "resources vm:$id${with:+,vm:$with}" "$@")
    printf '%s\n\n' "$text" >>/etc/pve/ha/rules.cfg; }"#;

const LXC_LINES: [&str; 3] = [
    "lxc.signal.halt: SIGTERM",
    "lxc.cgroup2.devices.allow: c 10:200 rwm",
    "lxc.mount.entry: /dev/dri dev/dri none bind",
];

const ADD_BRIDGE: &str =
    "ip link add vmbr7 type bridge && ln -s /sys/.kernel/class/net/vmbr7 /sys/class/net";

const ADD_CD_IMAGES: &str = "for storage in /var/lib/vz /mnt/mfs/a; do \
    mkdir -p $storage/template/iso && : >$storage/template/iso/drivers.iso; done";

/// The id that `start_shared_container` uses.
const CONTAINER: u32 = 110;
/// The VM on the server that follows the victim.
const NEIGHBOUR: u32 = 200;
const FIRST_VM: u32 = 201;

/// Each guest's outcome, by id.
type Prediction = BTreeMap<u32, String>;

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let seed = seed()?;
    let mut rng = Rng::with_seed(seed);
    let victim = rng.usize(..3);
    let observer = (victim + 1) % 3;
    rack.note(&format!("seed {seed}: server {victim} will die"));

    let changes = draw_changes(rack, &mut rng);
    if rack.has_ha_manager() {
        create_snippets_and_neighbour(rack, victim)?;
    }
    create_guests(rack, victim, &changes)?;
    if rack.has_ha_manager() {
        let line = LXC_LINES[rng.usize(..LXC_LINES.len())];
        rack.note(&format!("guest {CONTAINER}: {line}"));
        rack.servers[victim].run(&format!(
            "echo '{line}' >>/etc/pve/local/lxc/{CONTAINER}.conf"
        ))?;
    }

    let prediction = rack.retry(|| read_settled_prediction(rack, observer, victim, &changes))?;
    rack.run_and_show(
        observer,
        "cias status",
        &["would restart", "would stay down"],
    )?;
    ensure!(
        prediction.len() == changes.len() + usize::from(rack.has_ha_manager()),
        "a guest is missing in {prediction:?}"
    );
    for id in with_outcome(&prediction, "stays-down") {
        rack.retry(|| {
            let mails = rack.count_mails(&[&format!("[failover:{id}]")])
                + rack.count_mails(&["[memory]", &format!(" {id}")]);
            ensure!(
                mails > 0,
                "no mail says that guest {id} has lost its protection"
            );
            Ok(())
        })?;
    }

    // ha-manager may have acted on a stop only now.
    let prediction = rack.retry(|| read_settled_prediction(rack, observer, victim, &changes))?;
    rack.sync_disks()?;
    rack.servers[victim].power_off()?;
    let predicted = with_outcome(&prediction, "restarts");
    let check = || {
        let mut running =
            &running_guests(rack, observer)? | &running_guests(rack, (victim + 2) % 3)?;
        running.remove(&NEIGHBOUR);
        ensure!(
            running == predicted,
            "the guests {running:?} run again, but {predicted:?} were predicted"
        );
        Ok(())
    };
    rack.retry(check)?;
    wait_until_failover_ends(rack, victim)?;
    check()?;
    rack.note(&format!("exactly the guests {predicted:?} run again"));

    let loss = format!("{} is unreachable", NODE_NAMES[victim]);
    rack.wait_for_mail(&[&loss, "restart on other nodes"])?;
    let mut mails = rack.mail_texts();
    mails.retain(|mail| mail.contains(&loss));
    for id in with_outcome(&prediction, "stays-down") {
        let says_so = |line: &str| {
            let list = line
                .split_once(" stays down")
                .or(line.split_once(" stay down"));
            list.is_some_and(|(list, _)| {
                list.starts_with("    guest")
                    && list.contains(&format!(" {id}"))
                    && !list.ends_with("may")
            })
        };
        ensure!(
            mails.iter().flat_map(|mail| mail.lines()).any(says_so),
            "no mail says that guest {id} stays down: {mails:#?}"
        );
    }
    Ok(())
}

/// Each change has a VM of its own, and some more VMs get two.
fn draw_changes(rack: &Rack, rng: &mut Rng) -> BTreeMap<u32, String> {
    let of_platform = if rack.has_ha_manager() {
        PVE9_CHANGES
    } else {
        PVE3_CHANGES
    };
    let mut all = [CHANGES, of_platform].concat();
    rng.shuffle(&mut all);

    let singles = all.chunks(1);
    let pairs = all.chunks(2).take(4);
    let mut of_ha = HA_CHANGES.to_vec();
    rng.shuffle(&mut of_ha);
    of_ha.truncate(if rack.has_ha_manager() {
        HA_CHANGE_COUNT
    } else {
        0
    });
    let drawn = singles.chain(pairs).chain(of_ha.chunks(1));
    (FIRST_VM..)
        .zip(drawn.map(|changes| changes.join(" && ")))
        .collect()
}

fn create_snippets_and_neighbour(rack: &Rack, victim: usize) -> Result<()> {
    for server in &rack.servers {
        server.run("mkdir -p /var/lib/vz/snippets && : >/var/lib/vz/snippets/everywhere")?;
    }
    rack.servers[victim].run(": >/var/lib/vz/snippets/only-here")?;

    let define = define_guest_command(NEIGHBOUR, "a_mfs", "-name idle");
    rack.servers[(victim + 1) % 3].run(&format!("{define} && qm start {NEIGHBOUR}"))?;
    rack.wait_until_guest_protected(NEIGHBOUR)?;
    rack.wait_on_each("grep local:snippets/everywhere /etc/pve/local/cias-snippets.json")
}

/// The VMs are changed once they are protected.
fn create_guests(rack: &Rack, index: usize, changes: &BTreeMap<u32, String>) -> Result<()> {
    let server = &rack.servers[index];
    server.run(ADD_CD_IMAGES)?;
    // The lab's kernel has no table of OpenVZ containers, so those never count as running.
    if rack.has_ha_manager() {
        server.run(rack.shell().start_shared_container)?;
    } else {
        server.run(ADD_BRIDGE)?;
        rack.wait_on(index, "grep vmbr7 /etc/pve/local/cias-bridges.json")?;
    }
    for id in changes.keys() {
        let define = define_guest_command(*id, "a_mfs", "-name idle");
        let images = format!("/var/lib/vz/images/{id}");
        server.run(&format!(
            "{define} && mkdir -p {images} && : >{images}/local.raw && qm start {id}"
        ))?;
    }

    let [here, next, last] = [0, 1, 2].map(|step| NODE_NAMES[(index + step) % 3]);
    for (id, change) in changes {
        rack.wait_until_guest_protected(*id)?;
        rack.note(&format!("guest {id}: {change}"));
        server.run(&format!(
            "id={id} here={here} next={next} last={last} neighbour={NEIGHBOUR}; config=/etc/pve/local/qemu-server/$id.conf; {FUNCTIONS}; {change}"
        ))?;
    }
    Ok(())
}

/// Fails until the changes have taken effect, and `cias status`, the page and the metrics agree.
fn read_settled_prediction(
    rack: &Rack,
    observer: usize,
    victim: usize,
    changes: &BTreeMap<u32, String>,
) -> Result<Prediction> {
    let fetch = |index: usize, path| rack.servers[index].run(&rack.shell().print_status_page(path));
    let prediction = parse(&rack.servers[observer].run("cias status --json")?)?;
    let on_page = parse(&fetch(observer, "/status.json")?)?;
    ensure!(
        on_page == prediction,
        "the page says {on_page:?}, and `cias status` {prediction:?}"
    );

    let metrics = fetch(rack.master_and_term()?.0, "/metrics")?;
    let running = running_guests(rack, victim)?;
    for (id, outcome) in &prediction {
        let sample = format!("cias_guest_failover{{vmid=\"{id}\",outcome=\"{outcome}\"");
        ensure!(metrics.contains(&sample), "the metrics lack {sample}");
        let is_settled = match outcome.as_str() {
            "stays-off" => !running.contains(id),
            "restarts" | "needs-restore" | "stays-down" => running.contains(id),
            _ => false,
        };
        ensure!(is_settled, "guest {id} has the outcome {outcome}");
    }
    // The agent takes up to 20 s to remove a resource.
    for id in with_outcome(&prediction, "stays-down") {
        if !changes
            .get(&id)
            .is_some_and(|it| HA_CHANGES.contains(&it.as_str()))
        {
            rack.servers[observer].run(&format!(
                "! grep -sE '(vm|ct):{id}' /etc/pve/ha/manager_status"
            ))?;
        }
    }
    Ok(prediction)
}

fn parse(json: &str) -> Result<Prediction> {
    let status: Value = serde_json::from_str(json)?;
    let mut prediction = Prediction::new();
    for guest in status["guests"]
        .as_array()
        .context("the status has no guests")?
    {
        prediction.insert(
            serde_json::from_value(guest["id"].clone())?,
            serde_json::from_value(guest["failover"]["outcome"].clone())?,
        );
    }
    prediction.remove(&NEIGHBOUR);
    Ok(prediction)
}

fn with_outcome(prediction: &Prediction, wanted: &str) -> BTreeSet<u32> {
    let guests = prediction.iter().filter(|(_, outcome)| *outcome == wanted);
    guests.map(|(id, _)| *id).collect()
}

fn running_guests(rack: &Rack, index: usize) -> Result<BTreeSet<u32>> {
    let lists = rack.servers[index].run(&format!("qm list && {} list", rack.container_tool()))?;
    let rows = lists.lines().filter(|row| row.contains(" running"));
    Ok(rows
        .filter_map(|row| row.split_whitespace().next()?.parse().ok())
        .collect())
}

/// Afterwards no further guest of the server `victim` is about to start.
fn wait_until_failover_ends(rack: &Rack, victim: usize) -> Result<()> {
    let name = NODE_NAMES[victim];
    let has_ended = if rack.has_ha_manager() {
        // A resource for which the rules leave no node stays in `recovery`. The others have left that
        // state in one round.
        "status=$(ha-manager status) && ! grep -E '^service .*(fence|starting)' <<<$status"
            .to_owned()
    } else {
        format!(
            "grep 'has dealt with {name}' /var/log/cias/*.log && ! ls /etc/pve/priv/cias/moves/*"
        )
    };
    rack.wait_on(rack.wait_for_holder_of_vip()?, &has_ended)
}
