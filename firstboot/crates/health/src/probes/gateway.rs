//! Whether the gateway VM answers for DNS and the proxy.

use std::time::Duration;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_guests::gateway::probe::{GatewayAnswers, GatewayProber, GatewayState};
use cias_host::system::System;
use cias_status_page::promises::Problem;

use super::{Check, Outcome, ProbedNode, failed, pending, warning};

/// One id for all states, so that an outage is one problem from the crash to the first answer.
const GATEWAY_PROBLEM: &str = "gateway";

/// How long the VM may take from its start to its first answers.
const BOOT_TIME: Duration = Duration::from_mins(3);

#[derive(Default)]
pub(super) struct GatewayService {
    prober: GatewayProber,
    /// For how long the VM had run when it last answered.
    answered_after: Option<Duration>,
}

impl Check for GatewayService {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let start = format!("qm start {GATEWAY_VM_ID}");
        let problem = match self.prober.service(&system.root, &node.site)? {
            GatewayState::NotInSite => return Ok(None),
            GatewayState::Running(answers) => return Ok(Some(self.check_answers(answers))),
            GatewayState::SettingUp => pending(GATEWAY_PROBLEM, "the gateway VM is being set up"),
            GatewayState::Moving => {
                pending(GATEWAY_PROBLEM, "the gateway VM is moving to the Master")
            }
            GatewayState::Missing => warning(GATEWAY_PROBLEM, "the gateway VM does not exist")
                .with_command("cias status"),
            GatewayState::StoppedByUser => {
                warning(GATEWAY_PROBLEM, "the gateway VM was stopped by a user").with_command(start)
            }
            GatewayState::Crashed => {
                failed(GATEWAY_PROBLEM, "the gateway VM has crashed").with_command(start)
            }
            GatewayState::Down => {
                failed(GATEWAY_PROBLEM, "the gateway VM does not run").with_command(start)
            }
        };
        self.answered_after = None;
        Ok(Some(vec![problem]))
    }
}

impl GatewayService {
    fn check_answers(&mut self, answers: GatewayAnswers) -> Vec<Problem> {
        let errors: Vec<String> = [answers.dns, answers.proxy]
            .into_iter()
            .filter_map(Result::err)
            .collect();
        if errors.is_empty() {
            self.answered_after = answers.running_for;
            let Err(reason) = answers.login else {
                return Vec::new();
            };
            let message = format!("the Master cannot manage the gateway VM: {reason}");
            return vec![warning("gateway-login", message)];
        }

        // A VM that has run for less time than before was started again.
        self.answered_after
            .take_if(|before| answers.running_for < Some(*before));
        let is_young = answers.running_for.is_some_and(|time| time < BOOT_TIME);
        if is_young && self.answered_after.is_none() {
            return vec![pending(GATEWAY_PROBLEM, "the gateway VM is booting")];
        }
        let message = format!("the gateway VM does not serve: {}", errors.join("; "));
        vec![failed(GATEWAY_PROBLEM, message)]
    }
}
