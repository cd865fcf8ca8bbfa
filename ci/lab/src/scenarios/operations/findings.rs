//! Each finding of the doctor, and its remedy.

use anyhow::{Context, Result, ensure};
use cias_platform::cluster::daemon::KEEP_STOPPED_MARKER;
use serde::Deserialize;

use super::start_guest;
use crate::rack::{NODE_NAMES, Rack};

/// Each fault: the kind of finding that it causes, the server, and the command that injects it.
const FAULTS: &[(&str, usize, &str)] = &[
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
    (
        "disk",
        2,
        "until mfschunkserver stop; mount -o remount,ro /dev/xvdb; do :; done",
    ),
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
        2,
        "sed -i \"/root@$HOSTNAME/d\" /etc/pve/priv/authorized_keys",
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
    ("cluster-conf", 2, "rm /etc/cluster/cluster.conf"),
    (
        "cluster-conf",
        1,
        "sed -i 's/config_version=\"[0-9]*\"/config_version=\"1\"/' /etc/cluster/cluster.conf",
    ),
    (
        "cluster-conf",
        2,
        "service pve-cluster stop; rm /var/lib/pve-cluster/config.db* /etc/cluster/cluster.conf; service pve-cluster start",
    ),
    ("pmxcfs-behind", 2, "service cman stop"),
    (
        "cluster-key",
        2,
        "service cman stop; pvecm keygen /var/lib/pve-cluster/corosync.authkey",
    ),
    ("pmxcfs-down", 2, "kill -KILL $(cat /run/pve-cluster.pid)"),
    (
        "no-quorum",
        1,
        "ssh 10.254.1.2 service cman stop; service cman stop",
    ),
    ("silent", 2, "service ssh stop"),
    ("silent", 2, "kill -STOP $(cat /run/pve-cluster.pid)"),
];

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
    pub(crate) remedy: Option<String>,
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

    let multicast = |action| {
        rack.servers[1].run(&format!(
            "iptables {action} INPUT -d 239.192.0.0/16 -j DROP"
        ))
    };
    multicast("-I")?;
    wait_for_finding(rack, 0, "multicast")?;
    multicast("-D")?;
    rack.wait_until_healthy(3)?;

    rack.servers[0].run(
        "printf '# no end' >>/etc/pve/vzdump.cron; for look in 1 2 3; do cias watch health; done",
    )?;
    rack.wait_for_mail(&["NO BACKUP RUNS", "cias doctor --fix"])?;

    // The agent must not restart a stopped cman before the doctor has found it.
    rack.wait_on_each(&format!("touch {KEEP_STOPPED_MARKER}"))?;
    for (kind, index, fault) in FAULTS {
        rack.servers[*index].run(fault)?;
        apply_remedy(rack, 0, kind, "").context(*fault)?;
    }

    rack.wait_for_mail(&["/mnt/mfs hung on pve-rack-a-1-2"])?;
    ensure!(
        rack.count_mails(&["its last line has no end"]) == 1,
        "one finding was mailed twice"
    );
    rack.wait_until_healthy(3)
}
