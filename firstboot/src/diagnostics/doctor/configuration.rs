//! What can be wrong in an `/etc/pve` that has quorum.

use anyhow::Result;

use super::chart::{Node, Test};
use super::finding::{Finding, Kind};
use super::fix::Fix;
use crate::cluster::enrol::keys;
use crate::cluster::members::{CONF, COPY};
use crate::cluster::peers::Keys;
use crate::cluster::{conf, credentials, ledger_store};
use crate::election::ledger::State;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::master::guests::config::{self, Config};

/// The backups' table for cron.
pub const SCHEDULE: &str = "/etc/pve/vzdump.cron";

/// The link to it in cron's own folder, which `pvecm updatecerts` makes.
const LINK: &str = "/etc/cron.d/vzdump";

pub const TESTS: [(&str, Test); 6] = [
    ("cluster.conf", cluster_conf),
    ("keys and certificates", keys),
    ("the backups' schedule", schedule),
    ("the guests' locks", locks),
    ("the VMs' cache modes", super::drive_cache::findings),
    ("the set-aside disks", super::failover::set_aside_disks),
];

fn cluster_conf(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let mut all = Vec::new();
    if !root.has(CONF) {
        all.push(
            node.finding(
                Kind::ClusterConf,
                format!("{CONF} is missing: after a boot each node would stand alone"),
            )
            .fixed_by(Fix::ClusterConf),
        );
    } else if root.attribute(CONF) != root.attribute(COPY) {
        let found = format!(
            "{COPY} is missing or differs from {CONF}: after a boot cman would not find the cluster"
        );
        all.push(
            node.finding(Kind::ClusterConf, found)
                .fixed_by(Fix::ClusterConf),
        );
    }
    let ledger = ledger_store::read(root)?;
    let names = conf::nodes(root);
    for entry in ledger
        .entries()
        .filter(|_| node.is_master && root.has(CONF))
    {
        let name = &entry.place.name;
        let found = match (entry.state, names.contains(name)) {
            (State::Offered, true) => {
                "has a vote in cluster.conf, and its join is not complete: it goes on by itself once it is on; if it is gone, remove it"
            }
            (State::Member, false) | (State::Retired, true) => "is half removed",
            _ => continue,
        };
        all.push(
            node.finding(Kind::HalfJoined, format!("{name} {found}"))
                .cured_by(format!("cias remove {name}")),
        );
    }
    Ok(all)
}

/// The certificate of a node's web page.
pub fn certificate(name: &str) -> String {
    format!("/etc/pve/nodes/{name}/pve-ssl.pem")
}

/// Has the cluster's authority not signed it? Consoles of guests then fail.
pub fn is_of_another_cluster(system: &System, certificate: &str) -> bool {
    let paths = ["/etc/pve/pve-root-ca.pem", certificate]
        .map(|path| system.root.path(path).display().to_string());
    let verified = system.runner.output(
        &Command::new("openssl")
            .args(["verify", "-CAfile"])
            .args(paths),
    );
    // Its dates say more of the clock than of the certificate.
    let is_foreign = |said: String| {
        ["unable to get", "signature failure", "signed certificate"]
            .iter()
            .any(|word| said.contains(word))
    };
    system.root.has(certificate)
        && verified.is_ok_and(|output| is_foreign(output.stdout + &output.stderr))
}

fn keys(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let certificate = certificate(&node.place.name);
    let mut wrong = credentials::missing(root)?;
    wrong.extend(is_of_another_cluster(system, &certificate).then_some(certificate));
    let is_listed = Keys::own(root).is_some_and(|own| {
        root.attribute(keys::FILE)
            .is_some_and(|all| all.contains(&own.root))
    });
    wrong.extend((!is_listed).then(|| keys::FILE.to_owned()));
    let finding = |file| {
        node.finding(
            Kind::Credentials,
            format!("{file} is missing or does not fit this node: its web page, consoles or migrations fail"),
        )
        .fixed_by(Fix::Credentials)
    };
    Ok(wrong.iter().map(finding).collect())
}

/// Does cron take this line of a table with a user's column?
fn is_sound(line: &str) -> bool {
    const NAMES: [&str; 2] = [
        "jan feb mar apr may jun jul aug sep oct nov dec",
        "sun mon tue wed thu fri sat",
    ];
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_variable = line
        .split_once('=')
        .is_some_and(|(name, _)| name.split_whitespace().count() == 1);
    let fields = [
        (0..=59, ""),
        (0..=23, ""),
        (1..=31, ""),
        (1..=12, NAMES[0]),
        (0..=7, NAMES[1]),
    ];
    let fits = |(word, (range, names)): (&&str, &(std::ops::RangeInclusive<u8>, &str))| {
        let is_value = |value: &str| {
            value.parse().is_ok_and(|number| range.contains(&number))
                || names
                    .split_whitespace()
                    .any(|name| name.eq_ignore_ascii_case(value))
        };
        word.split(',').all(|part| {
            let (span, step) = part.split_once('/').unwrap_or((part, "1"));
            step.parse::<u8>().is_ok_and(|step| step > 0)
                && (span == "*" || span.splitn(2, '-').all(is_value))
        })
    };
    match words.first() {
        Some(first) if first.starts_with('@') => words.len() > 2,
        Some(first) if !first.starts_with('#') && !is_variable => {
            words.len() > 6 && words.iter().zip(&fields).all(fits) && words[5] != "vzdump"
        }
        _ => true,
    }
}

/// The table with a comment for each line that cron refuses.
pub fn sound_schedule(text: &str) -> String {
    text.split_terminator('\n')
        .flat_map(|line| {
            [
                if is_sound(line) {
                    ""
                } else {
                    "# cron refuses this: "
                },
                line,
                "\n",
            ]
        })
        .collect()
}

fn schedule(system: &System, node: &Node) -> Result<Vec<Finding>> {
    if system.root.has(SCHEDULE) && !system.root.has(LINK) {
        let found = format!(
            "{LINK} is missing, by which cron finds {SCHEDULE}: NO BACKUP RUNS on this node"
        );
        return Ok(vec![
            node.finding(Kind::Cron, found).fixed_by(Fix::Credentials),
        ]);
    }
    let text = crate::host::files::edited(&system.root.path(SCHEDULE))?.unwrap_or_default();
    if !node.is_master || sound_schedule(&text) == text {
        return Ok(Vec::new());
    }
    let line = text
        .lines()
        .position(|line| !is_sound(line))
        .map_or("its last line has no end".to_owned(), |at| {
            format!("line {} is wrong", at + 1)
        });
    Ok(vec![
        node.finding(
            Kind::Cron,
            format!("{SCHEDULE}: {line}, so that cron drops the whole file: NO BACKUP RUNS"),
        )
        .fixed_by(Fix::Cron),
    ])
}

fn locks(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let me = &node.place.name;
    let mut all = Vec::new();
    for id in config::owned(root, me)? {
        let lock = Config::read(root, &config::file(me, id))?.lock;
        // A task of Proxmox VE has its kind and its guest in its title.
        let is_at_work = |word: &&str| {
            word.ends_with("vzdump")
                || word.starts_with("task UPID:")
                    && [":vzdump:", &format!(":{id}:")]
                        .iter()
                        .any(|part| word.contains(part))
        };
        if lock.is_empty()
            || !root
                .processes(|words| words.iter().any(is_at_work))
                .is_empty()
        {
            continue;
        }
        let finding = node.finding(
            Kind::Lock,
            format!(
                "guest {id} is locked by a {lock} that no longer runs: it neither starts nor is backed up"
            ),
        );
        // A snapshot or a migration may be half done, which a person should look at.
        all.push(if lock == "backup" {
            finding.fixed_by(Fix::Unlock(id))
        } else {
            finding.cured_by(format!("qm unlock {id}"))
        });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(sound_schedule(&format!("{line}\n")), format!("{line}\n"));
        }
        for line in [
            "0 24 * * 7 root vzdump",
            "0 2 * * root vzdump --all 1",
            "0 2 * * 7 vzdump 100",
            "0 2 * * 1, root true",
            "--storage a",
        ] {
            assert_eq!(
                sound_schedule(line),
                format!("# cron refuses this: {line}\n")
            );
        }
    }
}
