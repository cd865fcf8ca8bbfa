//! Adds rules to the datacenter's firewall, each of them once: a record shows which the
//! administrator has had the chance to change or delete.
//!
//! The file is edited directly, because `pvesh` would put a new rule before the administrator's.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_site::Network;

use super::pve_firewall::{self, CLUSTER_FIREWALL, Traffic};
use crate::pmxcfs::{self, cias::FIREWALL_RULES};

const RULES_HEADING: &str = "[RULES]";

/// Stands between one of our rules and its purpose.
const OWN_COMMENT: &str = " # CIAS: ";

/// Traffic that every node accepts.
pub struct AcceptRule {
    pub traffic: Traffic,
    /// `None` for any sender.
    pub source: Option<Network>,
    pub purpose: &'static str,
}

impl AcceptRule {
    /// The rule without its comment, spelled as Proxmox VE writes it back.
    fn text(&self) -> String {
        let source = self.source.map(|network| format!(" -source {network}"));
        format!(
            "IN ACCEPT{} -p {}",
            source.unwrap_or_default(),
            self.traffic.as_arguments("-dport")
        )
    }
}

/// Adds the `wanted` rules that are new, and removes our unchanged ones that are no longer wanted.
pub fn update(root: &Sysroot, wanted: &[AcceptRule]) -> Result<()> {
    let new_record: String = wanted.iter().map(|rule| rule.text() + "\n").collect();
    let record = pmxcfs::read_or_empty(root, FIREWALL_RULES)?;
    if record == new_record {
        return Ok(());
    }

    pmxcfs::with_lock(root, "firewall-cluster", || {
        let file = pmxcfs::path(CLUSTER_FIREWALL);
        let text = pmxcfs::read_or_empty(root, &file)?;
        // Who has switched the firewall on without our rules has chosen what may pass.
        let is_administrators = record.is_empty() && pve_firewall::is_enabled(&text);
        if !is_administrators {
            let new_text = edit(&text, &record, wanted);
            pmxcfs::write_text(root, &file, &new_text)?;
            log::info!("firewall: updated the rules of CIAS in {file}");
        }
        // The record comes last, so that an interrupted change is repeated.
        pmxcfs::write_shared(&root.path(FIREWALL_RULES), new_record)
    })
}

/// Whether the datacenter's firewall has any rule or option besides ours.
pub fn has_administrators_lines(root: &Sysroot) -> Result<bool> {
    let text = pmxcfs::read_or_empty(root, &pmxcfs::path(CLUSTER_FIREWALL))?;
    let is_ours =
        |line: &str| line.is_empty() || line == RULES_HEADING || line.contains(OWN_COMMENT);
    Ok(!text.lines().map(str::trim).all(is_ours))
}

fn edit(text: &str, record: &str, wanted: &[AcceptRule]) -> String {
    let was_added = |rule: &str| record.lines().any(|line| line == rule);
    let is_outdated = |line: &str| {
        line.split_once(OWN_COMMENT).is_some_and(|(rule, _)| {
            was_added(rule) && !wanted.iter().any(|wanted| wanted.text() == rule)
        })
    };
    let mut lines: Vec<String> = text
        .lines()
        .filter(|line| !is_outdated(line))
        .map(str::to_owned)
        .collect();

    for rule in wanted.iter().filter(|rule| !was_added(&rule.text())) {
        let line = format!("{}{OWN_COMMENT}{}", rule.text(), rule.purpose);
        if !lines.contains(&line) {
            append_rule(&mut lines, line);
        }
    }
    lines.join("\n") + "\n"
}

/// The first rule that matches decides, so the last place overrides nothing.
fn append_rule(lines: &mut Vec<String>, rule: String) {
    let is_heading = |line: &String| line.trim().eq_ignore_ascii_case(RULES_HEADING);
    let Some(heading) = lines.iter().rposition(is_heading) else {
        lines.extend([RULES_HEADING.to_owned(), rule]);
        return;
    };
    let section = lines[heading + 1..]
        .iter()
        .take_while(|line| !line.trim_start().starts_with('['));
    let end = heading + 1 + section.count();
    lines.insert(end, rule);
}

#[cfg(test)]
mod tests {
    use cias_host::outcome::ErrorClass;
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};

    use super::*;

    const FILE: &str = "/etc/pve/firewall/cluster.fw";

    fn cluster() -> Tree {
        Tree::from_text("/etc/pve/local -> nodes/n\n")
    }

    fn rule(port: u16) -> AcceptRule {
        AcceptRule {
            traffic: Traffic::Tcp(port..=port),
            source: Some(Network::DEFAULT_LAN),
            purpose: "joins",
        }
    }

    fn line(port: u16) -> String {
        format!("IN ACCEPT -source 10.0.0.0/8 -p tcp -dport {port} # CIAS: joins\n")
    }

    /// What becomes of the file's `text` when the site wants these `ports`.
    fn updated(tree: &Tree, text: &str, ports: &[u16]) -> String {
        put(&tree.root().path(FILE), text);
        let wanted: Vec<_> = ports.iter().copied().map(rule).collect();
        update(&tree.root(), &wanted).unwrap();
        tree.root().read_text(FILE).unwrap()
    }

    #[test]
    fn our_rules_follow_the_administrators_and_are_not_doubled_after_a_power_cut() {
        let own = "[rules]\nIN DROP -source 10.0.0.9\n";
        let group = "[group web]\nIN ACCEPT\n";
        let wanted = format!("{own}{}{group}", line(1));
        assert_eq!(updated(&cluster(), &format!("{own}{group}"), &[1]), wanted);
        assert_eq!(updated(&cluster(), &wanted, &[1]), wanted);
    }

    #[test]
    fn a_rule_that_was_deleted_disabled_or_changed_stays_so_when_the_site_changes() {
        let tree = cluster();
        updated(&tree, "", &[1, 2, 3, 4]);

        let edited = format!("[RULES]\n|{}{}", line(2), line(3).replace("/8", "/24"));
        assert_eq!(
            updated(&tree, &format!("{edited}{}", line(4)), &[1, 2, 5]),
            format!("{edited}{}", line(5))
        );
    }

    #[test]
    fn a_firewall_that_was_on_before_is_not_opened() {
        let tree = cluster();
        for text in ["[OPTIONS]\nenable: 1\n", "[OPTIONS]\nenable: 0\n"] {
            assert_eq!(updated(&tree, text, &[1]), text);
        }
    }

    #[test]
    fn nothing_is_written_without_the_lock_or_the_record() {
        for (directory, class) in [
            ("/etc/pve/priv/lock/firewall-cluster", ErrorClass::TryLater),
            (FIREWALL_RULES, ErrorClass::Failed),
        ] {
            let tree = Tree::from_text(&format!("/etc/pve/local -> nodes/n\n{directory}/\n"));
            assert_fails(update(&tree.root(), &[rule(1)]), class, directory);
            assert!(tree.root().exists(directory) && !tree.root().exists(FILE));
        }
    }
}
