//! Each finding of the doctor, and its remedy.

use anyhow::{Context, Result, ensure};
use cias_platform::Platform;
use cias_platform::cluster::daemon::KEEP_STOPPED_MARKER;
use serde::Deserialize;

use super::start_guest;
use crate::rack::{NODE_NAMES, Rack};

/// The kind of finding that a fault causes, the server, and the command that injects it.
type Fault<Command> = (&'static str, usize, Command);

/// The faults that are the same on both platforms.
const COMMON_FAULTS: &[Fault<&str>] = &[
    (
        "metalogger",
        1,
        "kill -STOP $(pgrep -x mfsmetalogger); mkdir /mnt/mfs/a/new",
    ),
    ("mount", 2, "kill -STOP $(pgrep -x mfsmount)"),
    // The marker file keeps the agent from restarting the chunkserver before the doctor runs.
    (
        "chunks",
        2,
        ": >/run/cias/services-ended; mfschunkserver stop",
    ),
    ("disk", 2, super::failing_disk::FAIL_DISK),
    ("metadata-server", 0, "kill -STOP $(pgrep -x mfsmaster)"),
    (
        "cron",
        1,
        "printf '\\n0 25 * * 7 root vzdump 101\\n' >>/etc/pve/vzdump.cron",
    ),
    ("cron", 2, "rm /etc/cron.d/vzdump"),
    ("clock", 2, "echo 3600 >/run/ahead"),
    (
        "lock",
        1,
        "echo 'lock: backup' >>/etc/pve/local/qemu-server/101.conf",
    ),
    (
        "lock",
        1,
        "echo 'lock: snapshot' >>/etc/pve/local/qemu-server/101.conf",
    ),
    ("credentials", 1, "rm /etc/pve/local/pve-ssl.key"),
    (
        "credentials",
        2,
        "cd /etc/pve/local && openssl req -x509 -key pve-ssl.key -subj /CN=other >pve-ssl.pem",
    ),
    (
        "credentials",
        1,
        "rm /etc/ssh/ssh_host_* && service lab-ssh-keys start && service ssh restart",
    ),
    (
        "host-name",
        2,
        "sed -i s/^10.254.1.2/10.254.9.9/ /etc/hosts",
    ),
    ("silent", 2, "service ssh stop"),
    ("silent", 2, "kill -STOP $(cat /run/pve-cluster.pid)"),
];

/// The faults that only Proxmox VE 9 can have. Guest 102 is a resource of its HA manager.
const PVE9_FAULTS: &[Fault<&str>] = &[
    (
        "firewall",
        1,
        r"printf '[OPTIONS]\nenable: 1\n' >/etc/pve/firewall/cluster.fw",
    ),
    ("service", 2, "systemctl kill --signal KILL pve-ha-lrm"),
    ("service", 0, "systemctl stop pve-ha-lrm"),
    (
        "no-master",
        2,
        "echo '`cias rebuild` on a lost node' >/var/lib/cias/ha-disarmed && systemctl stop pve-ha-lrm pve-ha-crm",
    ),
    (
        "service",
        0,
        "ha-manager set vm:102 -max_restart 0 -max_relocate 0 && qm set 102 -lock snapshot && kill $(cat /run/qemu-server/102.pid) \
         && timeout 200 sh -c 'until ha-manager status | grep error; do sleep 1; done' && qm unlock 102",
    ),
    ("lock", 1, "pct set 110 -lock backup"),
    ("lock", 1, "pct set 110 -lock snapshot"),
];

/// The faults of corosync and pmxcfs.
fn cluster_stack_faults(rack: &Rack) -> [Fault<String>; 6] {
    let shell = rack.shell();
    let conf = shell.local_cluster_conf;
    let stop_corosync = format!("service {} stop", shell.cluster_service);
    [
        ("cluster-conf", 2, format!("rm {conf}")),
        (
            "cluster-conf",
            1,
            format!(r#"sed -i -r 's/(config_version[=": ]+)[0-9]+/\11/' {conf}"#),
        ),
        (
            "cluster-conf",
            2,
            format!(
                "service pve-cluster stop; rm /var/lib/pve-cluster/config.db* {conf}; service pve-cluster start"
            ),
        ),
        ("pmxcfs-behind", 2, stop_corosync.clone()),
        (
            "cluster-key",
            2,
            format!("{stop_corosync}; {}", shell.replace_corosync_key),
        ),
        ("pmxcfs-down", 2, shell.end_pmxcfs.to_owned()),
    ]
}

/// A stand-in for a server's own clock, as containers share the machine's: `date` is ahead by the
/// seconds in a file.
const DATE_STANDIN: &str = r#"#!/bin/sh
case $1 in
    +%s) echo $(($(/usr/bin/date +%s) + $(cat /run/ahead 2>/dev/null || echo 0))) ;;
    -s) echo $((${2#@} - $(/usr/bin/date +%s))) >/run/ahead ;;
    *) exec /usr/bin/date "$@" ;;
esac
"#;

/// A finding as `cias doctor --json` has it.
#[derive(Debug, Deserialize)]
pub(crate) struct Finding {
    kind: String,
    pub(crate) node: String,
    found: String,
    #[serde(rename = "cure")]
    remedy: Option<String>,
}

fn run_doctor(rack: &Rack, doctor_server: usize) -> Result<Vec<Finding>> {
    let output = rack.servers[doctor_server].output("cias doctor --patient --json")?;
    let mut report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    let findings: Vec<Finding> =
        serde_json::from_value(report["findings"].take()).context(output.stderr)?;
    ensure!(
        output.code == i32::from(!findings.is_empty()),
        "found the exit code {} for {findings:?}",
        output.code
    );
    Ok(findings)
}

/// Waits until the doctor on `doctor_server` has a finding of this kind.
pub(crate) fn wait_for_finding(rack: &Rack, doctor_server: usize, kind: &str) -> Result<Finding> {
    let finding = rack.retry(|| {
        let mut findings = run_doctor(rack, doctor_server)?;
        let index = findings
            .iter()
            .position(|finding| finding.kind == kind)
            .with_context(|| format!("wanted {kind}, found {findings:#?}"))?;
        Ok(findings.swap_remove(index))
    })?;
    rack.note(&format!("{}: {}", finding.node, finding.found));
    Ok(finding)
}

fn wait_until_finding_gone(rack: &Rack, doctor_server: usize, kind: &str) -> Result<()> {
    rack.retry(|| {
        let findings = run_doctor(rack, doctor_server)?;
        // A node that was too slow to answer may still have the fault.
        let is_open = |finding: &Finding| {
            [kind, "slow"].contains(&&*finding.kind) || finding.found.contains("ssh fails")
        };
        ensure!(
            !findings.iter().any(is_open),
            "{kind} is still found: {findings:#?}"
        );
        Ok(())
    })
}

/// Waits for a finding, runs its remedy with this `answer` to its question, and waits until the
/// finding is gone.
pub(crate) fn apply_remedy(
    rack: &Rack,
    doctor_server: usize,
    kind: &str,
    answer: &str,
) -> Result<()> {
    let Finding { node, remedy, .. } = wait_for_finding(rack, doctor_server, kind)?;
    let index = NODE_NAMES
        .iter()
        .position(|name| *name == node)
        .context(node)?;

    // The remedy ends with 6 while the agent is at work, and `--fix` with 1 while anything else is
    // wrong.
    let remedy = remedy.context("the finding has no remedy")?;
    let line = format!(
        "while ({remedy}) <<<'{answer}'; code=$?; [ $code = 6 ]; do sleep 1; done; [ $code -le 1 ]"
    );
    rack.run_and_show(index, &line, &[])?;
    wait_until_finding_gone(rack, doctor_server, kind)
}

pub(crate) fn every_finding(rack: &mut Rack) -> Result<()> {
    start_guest(rack, 1, 101, "local")?;
    rack.servers[2].write_file("/usr/local/sbin/date", 0o755, DATE_STANDIN)?;
    rack.servers[2].write_file("/usr/sbin/date", 0o755, DATE_STANDIN)?;
    rack.retry(|| rack.run_and_show(1, "cias doctor", &["nothing is wrong"]))?;

    rack.change_lab_address("add", "10.254.1.2")?;
    wait_for_finding(rack, 2, "stranger")?;
    rack.change_lab_address("delete", "10.254.1.2")?;

    lost_key_is_found_and_comes_back(rack)?;
    if rack.platform == Platform::Pve3 {
        find_dropped_multicast(rack)?;
    }
    rack.wait_until_healthy(3)?;

    rack.servers[0].run("printf '# no end' >>/etc/pve/vzdump.cron")?;
    rack.wait_for_mail(&["NO BACKUP RUNS", "cias doctor --fix"])?;

    // The agent must not restart corosync or pmxcfs before the doctor has found it.
    rack.wait_on_each(&format!("touch {KEEP_STOPPED_MARKER}"))?;
    repair_each(rack, COMMON_FAULTS)?;
    repair_each(rack, &cluster_stack_faults(rack))?;
    for server in &rack.servers[1..] {
        server.run(&format!("service {} stop", rack.shell().cluster_service))?;
    }
    apply_remedy(rack, 0, "no-quorum", "")?;

    if rack.platform == Platform::Pve9 {
        find_faults_of_pve9(rack)?;
    }

    rack.wait_for_mail(&["/mnt/mfs hung on pve-rack-a-1-2"])?;
    ensure!(
        rack.count_mails(&["its last line has no end"]) == 1,
        "one finding was mailed twice"
    );
    rack.wait_until_healthy(3)
}

fn repair_each(rack: &Rack, faults: &[Fault<impl AsRef<str>>]) -> Result<()> {
    for (kind, index, command) in faults {
        let command = command.as_ref();
        rack.servers[*index].run(command)?;
        apply_remedy(rack, 0, kind, "").with_context(|| command.to_owned())?;
    }
    Ok(())
}

fn lost_key_is_found_and_comes_back(rack: &Rack) -> Result<()> {
    let keys = "/etc/pve/priv/authorized_keys";
    let lose_key = format!("sed -i /root@$HOSTNAME/d {keys}");
    let has_key = format!("grep root@$HOSTNAME {keys}");

    // The key is deleted at each try, because the agent may be quicker than the doctor.
    rack.wait_on(
        2,
        &format!("{lose_key} && cias doctor --patient | grep '{keys} is missing'"),
    )?;
    rack.wait_on(2, &has_key)?;

    // A try in which the agent has put the key back does not count for the doctor.
    let agent_repairs = "$(grep -c 'had lost this node.s key' /var/log/cias/agent.log)";
    rack.wait_on(
        2,
        &format!(
            "before={agent_repairs} && {lose_key} && {{ cias doctor --fix; {has_key}; }} \
             && [ {agent_repairs} = $before ]"
        ),
    )
}

fn find_dropped_multicast(rack: &Rack) -> Result<()> {
    let multicast = |action| {
        rack.servers[1].run(&format!(
            "iptables {action} INPUT -d 239.192.0.0/16 -j DROP"
        ))
    };
    multicast("-I")?;
    wait_for_finding(rack, 0, "multicast")?;
    multicast("-D")?;
    Ok(())
}

fn find_faults_of_pve9(rack: &Rack) -> Result<()> {
    rack.wait_until_healthy(3)?;
    rack.slow_ha_manager_down()?;
    start_guest(rack, 0, 102, "a_mfs")?;
    rack.wait_until_watchdog_armed(0, 102)?;
    rack.servers[1].run("pvesm set local -content images,iso,vztmpl,backup,rootdir && pct create 110 none -rootfs local:0.001")?;
    rack.expect_no_reset(|| repair_each(rack, PVE9_FAULTS))?;
    rack.servers[0].run("grep ' -p vrrp' /etc/pve/firewall/cluster.fw")?;

    let set_version = |index: usize, version: &str| {
        rack.servers[index].run(&format!(
            "sed -i '/^Package: pve-manager$/,/^$/s/^Version: .*/Version: {version}/' /var/lib/dpkg/status"
        ))
    };
    set_version(2, "10.0.1")?;
    wait_for_finding(rack, 0, "release")?;

    // What `apt upgrade` and `apt-mark hold` do within 9.x is no fault, once all nodes have it.
    set_version(2, "9.99.1")?;
    rack.servers[2]
        .run("dpkg-query -Wf '${Package} hold\\n' '*moosefs*' | dpkg --set-selections")?;
    rack.wait_on(2, "cias run && cias status | grep '9.99.1 is newer than'")?;
    rack.wait_on(2, "mfsmetalogger stop; cias run && pgrep -x mfsmetalogger")?;

    rack.wait_on(0, "grep 'different versions.*9.99.1 on.*--acknowledge pve-versions' <<<$(cias doctor --patient)")?;
    set_version(0, "9.99.1")?;
    set_version(1, "9.99.1")?;
    Ok(())
}
