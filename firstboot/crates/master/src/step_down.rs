//! A founder that has stopped in favour of another one gives up everything that both would have:
//! keepalived, the enrolment service, the founder's address and the metadata server. Clients must
//! reach only the other founder.

use anyhow::Result;
use cias_host::system::System;
use cias_machine::facts::ServerFacts;
use cias_site::NicRules;
use cias_state::agent;
use cias_state::agent::{AGENT_STATE_FILE, AgentStateFile};

use crate::ActionOutcome;
use crate::services::{self, StopReason};

/// Why this server has stopped, if it has.
pub fn read_stop_reason(system: &System, rules: &NicRules) -> Result<Option<agent::StopReason>> {
    let root = &system.root;
    if !root.try_exists(AGENT_STATE_FILE)? {
        return Ok(None);
    }

    let facts = ServerFacts::gather_with_rules(root, system.runner, rules);
    Ok(match agent::read(root, &facts.hardware_id())? {
        AgentStateFile::Valid(state) => state.stopped,
        AgentStateFile::Missing | AgentStateFile::Unusable(_) => None,
    })
}

/// Gives those services up until the next boot. Idempotent.
pub fn withdraw(system: &System) -> ActionOutcome {
    match services::stop(system, StopReason::GivingWay) {
        Ok(()) => ActionOutcome::Withdrawn,
        Err(error) => ActionOutcome::Failed(format!("{error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;
    use crate::services::tests::with_metadata_server;

    #[test]
    fn the_metadata_server_is_stopped() {
        let tree = Tree::from_text("/usr/sbin/mfsmaster = x\n");
        let fake = with_metadata_server();
        let system = fake.on(tree.root());
        assert_eq!(withdraw(&system), ActionOutcome::Withdrawn);
        let lines = fake.lines();
        assert!(lines.contains(&"mfsmaster stop".into()), "{lines:?}");
    }

    #[test]
    fn one_failure_does_not_skip_the_other_steps() {
        // An address that this machine has.
        let journal = r#"{"schema": 1, "role": "founder", "place": {"address": "127.0.0.1", "name": "n", "fqdn": "n.x"}, "stages": []}"#;
        let tree = Tree::from_text(&format!(
            "/var/lib/cias/journal.json = {journal}\n/run/cias/enrol-sshd.pid = 7\n/proc/7/stat = 7 (sshd) S\n"
        ));
        let fake = Fake::default().fails("start-stop-daemon", 1, "no");
        let system = fake.on(tree.root());
        assert!(
            matches!(withdraw(&system), ActionOutcome::Failed(reason) if reason.contains("start-stop-daemon"))
        );
        assert!(
            fake.lines()
                .iter()
                .any(|line| line.starts_with("ip addr del")),
            "{:?}",
            fake.lines()
        );
    }
}
