//! The checks of an `/etc/pve` that has quorum.

use std::ops::RangeInclusive;

use anyhow::Result;
use cias_cluster::enrol::keys;
use cias_cluster::ledger_store;
use cias_cluster::peers::NodeSshKeys;
use cias_election::founder::ledger::LedgerState;
use cias_guests::takeover::site_maintenance;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::ha_fencing::{self, HaDaemon};
use cias_platform::cluster::{self, conf, credentials};
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha_status::{ARM_COMMAND, DISARMED_CAUSE, HaStatus};
use cias_platform::guests::{BACKUP_PROGRAM, GuestKind, commands, ha};
use cias_platform::init;
use cias_platform::pmxcfs::{self, BACKUP_SCHEDULE, BACKUP_SCHEDULE_LINK};
use cias_status_page::problem::{FindingKind, Fix, Problem};

use super::ProbedNode;

pub(super) fn check_cluster_conf(system: &System, _: &ProbedNode) -> Option<Problem> {
    let root = &system.root;
    let stack = cluster::of(root);
    let shared_conf = stack.shared_conf;
    let local_conf = stack.local_conf;

    let message = if !root.exists(shared_conf) {
        format!("{shared_conf} is missing: after a boot each node would stand alone")
    } else if root.read_trimmed(shared_conf) != root.read_trimmed(local_conf) {
        format!(
            "{local_conf} is missing or differs from {shared_conf}: after a boot {} would not find the cluster",
            stack.daemon
        )
    } else {
        return None;
    };
    Some(
        Problem::of_kind(FindingKind::ClusterConf, "cluster-conf", message)
            .with_fix(Fix::ClusterConf),
    )
}

/// Compares the address ledger with the cluster's list of nodes.
pub(super) fn check_half_joined(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    if !node.is_master || !root.exists(cluster::of(root).shared_conf) {
        return Ok(Vec::new());
    }
    let ledger = ledger_store::read(root)?;
    let names = conf::configured_nodes(root)?;

    let mut findings = Vec::new();
    for entry in ledger.entries() {
        let name = &entry.identity.name;
        let message = match (entry.state, names.contains(name)) {
            (LedgerState::Offered, true) => {
                "has a vote in the cluster, and its join is not complete: it goes on by itself once it is on; if it is gone, remove it"
            }
            (LedgerState::Member, false) | (LedgerState::Retired, true) => "is half removed",
            _ => continue,
        };
        let id = format!("half-joined:{name}");
        findings.push(
            Problem::of_kind(FindingKind::HalfJoined, id, format!("{name} {message}"))
                .with_command(format!("cias remove {name}")),
        );
    }
    Ok(findings)
}

pub(super) fn check_ha_is_armed(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    // A maintenance of the site disarms it too, and has a finding of its own.
    if site_maintenance::is_active(&system.root) {
        return Ok(None);
    }
    let Some(operation) = ha_fencing::disarmed_by(&system.root) else {
        return check_ha_is_running(system);
    };
    let message = format!(
        "{operation} has disarmed its HA manager, which restarts no guests: let that command finish, or run it again; \
         use the remedy only if you have given it up"
    );
    Ok(Some(
        Problem::of_kind(FindingKind::NoMaster, "ha-disarmed", message)
            .with_command(ha_fencing::arm_advice()),
    ))
}

/// Finds a `disarm-ha` of the administrator's, which lasts until it is undone.
pub(super) fn check_site_ha_is_armed(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    let status = HaStatus::try_read(&system.root)?.unwrap_or_default();
    let message = format!(
        "{DISARMED_CAUSE}, so no guest is restarted if its node fails: the remedy arms it, once the work is done for which it was disarmed"
    );
    let finding = Problem::of_kind(FindingKind::Service, "site-ha-disarmed", message)
        .with_command(ARM_COMMAND);
    Ok(status.is_disarmed().then_some(finding))
}

/// Finds a daemon of the HA manager that was left stopped, as by a repair that was killed.
fn check_ha_is_running(system: &System) -> Result<Option<Problem>> {
    if ha::ha_manager_guests(&system.root)?.is_empty() {
        return Ok(None);
    }

    for daemon in HaDaemon::STOP_ORDER {
        // After a power cut, init starts the daemons only once there is a quorum.
        if !ha_fencing::is_running(system, daemon)?
            && !init::of(&system.root).is_start_pending(system, daemon.service())?
        {
            let message =
                "its HA manager is stopped, so that its guests are not restarted if it fails";
            let finding = Problem::of_kind(FindingKind::Service, "ha-stopped", message);
            return Ok(Some(finding.with_command(ha_fencing::START_ADVICE)));
        }
    }
    Ok(None)
}

/// Finds the guests that ha-manager no longer tries to start, as when `MooseFS` was missing for long.
pub(super) fn check_ha_resources(system: &System, node: &ProbedNode) -> Vec<Problem> {
    let status = HaStatus::read(&system.root);
    let mut findings = Vec::new();
    for id in status.failed_resources(&node.identity.name) {
        let message = format!(
            "the HA manager has given up on {id}: `journalctl -u pve-ha-lrm` shows why; once that is repaired, the remedy starts the guest"
        );
        // ha-manager refuses a start until it has acted on the first command.
        let remedy = format!(
            "ha-manager set {id} --state disabled && until ha-manager set {id} --state started; do sleep 5; done"
        );
        findings.push(
            Problem::of_kind(FindingKind::Service, format!("ha-error:{id}"), message)
                .with_command(remedy),
        );
    }
    findings
}

/// Whether this cluster's CA has not signed the certificate. The consoles of guests then fail.
pub(crate) fn is_of_another_cluster(system: &System, certificate: &str) -> bool {
    let paths = [pmxcfs::ROOT_CA_CERTIFICATE, certificate]
        .map(|path| system.root.path(path).display().to_string());
    let verified = system.runner.output(
        &Command::new("openssl")
            .args(["verify", "-CAfile"])
            .args(paths),
    );
    // Complaints about the dates are ignored: they say more about the clock than about the
    // certificate.
    let is_foreign = |output: String| {
        ["unable to get", "signature failure", "signed certificate"]
            .iter()
            .any(|phrase| output.contains(phrase))
    };
    system.root.exists(certificate)
        && verified.is_ok_and(|output| is_foreign(output.stdout + &output.stderr))
}

pub(super) fn check_credentials(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let certificate = pmxcfs::node_tls_certificate(&node.identity.name);
    let mut wrong = credentials::find_missing(root)?;
    if is_of_another_cluster(system, &certificate) {
        wrong.push(certificate);
    }
    let is_listed = NodeSshKeys::read_local(root).is_some_and(|own| {
        root.read_trimmed(keys::CLUSTER_AUTHORIZED_KEYS)
            .is_some_and(|authorized| authorized.contains(&own.root))
    });
    if !is_listed {
        wrong.push(keys::CLUSTER_AUTHORIZED_KEYS.to_owned());
    }

    let finding = |file: &String| {
        let name = file.rsplit('/').next().unwrap_or_default();
        Problem::of_kind(FindingKind::Credentials, format!("credentials:{name}"),
            format!("{file} is missing or does not fit this node: its web page, consoles or migrations fail"),
        )
        .with_fix(Fix::Credentials)
    };
    Ok(wrong.iter().map(finding).collect())
}

/// The five time fields of a crontab line: the numbers that each allows, and the names.
const CRON_FIELDS: [(RangeInclusive<u8>, &str); 5] = [
    (0..=59, ""),
    (0..=23, ""),
    (1..=31, ""),
    (1..=12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    (0..=7, "sun mon tue wed thu fri sat"),
];

/// Whether cron accepts this line of a system crontab, which has a column for the user.
fn is_valid_cron_line(line: &str) -> bool {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let is_variable = line
        .split_once('=')
        .is_some_and(|(name, _)| name.split_whitespace().count() == 1);

    match columns.first() {
        Some(first) if first.starts_with('@') => columns.len() > 2,
        Some(first) if !first.starts_with('#') && !is_variable => {
            let has_valid_times = columns
                .iter()
                .zip(&CRON_FIELDS)
                .all(|(field, (numbers, names))| is_valid_cron_field(field, numbers, names));
            // `vzdump` in the user's column means that the user was forgotten.
            columns.len() > 6 && has_valid_times && columns[5] != BACKUP_PROGRAM
        }
        _ => true,
    }
}

/// A field is a list of `*`, `VALUE` or `VALUE-VALUE`, each with an optional `/STEP`.
fn is_valid_cron_field(field: &str, numbers: &RangeInclusive<u8>, names: &str) -> bool {
    let is_value = |value: &str| {
        value.parse().is_ok_and(|number| numbers.contains(&number))
            || names
                .split_whitespace()
                .any(|name| name.eq_ignore_ascii_case(value))
    };
    field.split(',').all(|part| {
        let (span, step) = part.split_once('/').unwrap_or((part, "1"));
        step.parse::<u8>().is_ok_and(|step| step > 0)
            && (span == "*" || span.splitn(2, '-').all(is_value))
    })
}

/// Turns each line that cron refuses into a comment, and ends the last line.
pub(crate) fn comment_out_invalid_lines(crontab: &str) -> String {
    let mut repaired = String::new();
    for line in crontab.split_terminator('\n') {
        if !is_valid_cron_line(line) {
            repaired.push_str("# cron refuses this: ");
        }
        repaired.push_str(line);
        repaired.push('\n');
    }
    repaired
}

pub(super) fn check_backup_schedule(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    if system.root.exists(BACKUP_SCHEDULE) && !system.root.exists(BACKUP_SCHEDULE_LINK) {
        let message = format!(
            "{BACKUP_SCHEDULE_LINK} is missing, by which cron finds {BACKUP_SCHEDULE}: NO BACKUP RUNS on this node"
        );
        // That fix runs `pvecm updatecerts`, which also makes the link.
        return Ok(Some(
            Problem::of_kind(FindingKind::Cron, "cron:link", message).with_fix(Fix::Credentials),
        ));
    }

    let crontab =
        cias_host::files::read_editable(&system.root.path(BACKUP_SCHEDULE))?.unwrap_or_default();
    if !node.is_master || comment_out_invalid_lines(&crontab) == crontab {
        return Ok(None);
    }

    let fault = match crontab.lines().position(|line| !is_valid_cron_line(line)) {
        Some(index) => format!("line {} is wrong", index + 1),
        None => "its last line has no end".to_owned(),
    };
    let message =
        format!("{BACKUP_SCHEDULE}: {fault}, so that cron drops the whole file: NO BACKUP RUNS");
    Ok(Some(
        Problem::of_kind(FindingKind::Cron, "cron", message).with_fix(Fix::Cron),
    ))
}

/// The locks that outlast their task: of a VM that hibernates, and of a container after `pct mount`.
const DELIBERATE_LOCKS: [&str; 2] = ["suspended", "mounted"];

/// Whether a process with this argument may hold the lock of guest `id`. A task of Proxmox VE has
/// its kind and its guest in its process title.
fn may_hold_lock(argument: &str, id: u32) -> bool {
    let is_task = argument.starts_with("task UPID:");
    let concerns_guest = argument.contains(":vzdump:") || argument.contains(&format!(":{id}:"));
    argument.ends_with(BACKUP_PROGRAM) || (is_task && concerns_guest)
}

pub(super) fn check_stale_locks(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let mut findings = Vec::new();
    // OpenVZ has no locks.
    for kind in [GuestKind::Vm, GuestKind::Lxc] {
        for id in config::guests_of_node(&system.root, &node.identity.name, kind)? {
            findings.extend(find_stale_lock(&system.root, node, kind, id)?);
        }
    }
    Ok(findings)
}

fn find_stale_lock(
    root: &Sysroot,
    node: &ProbedNode,
    kind: GuestKind,
    id: u32,
) -> Result<Option<Problem>> {
    let lock = GuestConfig::read(root, &kind.config_file(&node.identity.name, id))?.lock;
    if lock.is_empty() || DELIBERATE_LOCKS.contains(&lock.as_str()) {
        return Ok(None);
    }
    let holders =
        root.find_processes(|argv| argv.iter().any(|argument| may_hold_lock(argument, id)));
    if !holders.is_empty() {
        return Ok(None);
    }

    let message = format!(
        "guest {id} is locked by a {lock} that no longer runs: it neither starts nor is backed up"
    );
    let finding = Problem::of_kind(FindingKind::Lock, format!("lock:{id}"), message);
    // A snapshot or a migration may be half done, which the administrator should look at.
    Ok(Some(if lock == "backup" {
        finding.with_fix(Fix::Unlock(id))
    } else {
        finding.with_command(commands::unlock(kind, id).line())
    }))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_disarmed_ha_stack_is_a_finding_whose_remedy_arms_it() {
        let check = |status: &str| {
            let tree = Tree::from_text(&format!("/etc/pve/ha/manager_status = {status}\n"));
            check_site_ha_is_armed(&Pve9Fake::default().on(tree.root()), &example_node())
        };
        assert_eq!(check(r#"{"timestamp": 1}"#).unwrap(), None);

        let disarmed = r#"{"disarm": {"mode": "freeze", "state": "disarmed"}}"#;
        assert_eq!(summary(check(disarmed)), "warning site-ha-disarmed");
        let command = check(disarmed).unwrap().unwrap().command;
        assert_eq!(command.unwrap(), "ha-manager crm-command arm-ha");
    }

    #[test]
    fn only_lines_that_cron_refuses_become_comments() {
        for line in [
            "",
            " # 61",
            "PATH = \"/bin\"",
            "0 2 * * 7  root vzdump --x=1",
            "*/5 1-3,22 1 Jan mon-fri root true",
            "@daily root true",
        ] {
            assert_eq!(
                comment_out_invalid_lines(&format!("{line}\n")),
                format!("{line}\n")
            );
        }
        for line in [
            "0 24 * * 7 root vzdump",
            "0 2 * * root vzdump --all 1",
            "0 2 * * 7 vzdump 100",
            "0 2 * * 1, root true",
            "--storage a",
        ] {
            assert_eq!(
                comment_out_invalid_lines(line),
                format!("# cron refuses this: {line}\n")
            );
        }
    }
}
