//! Problems as `cias doctor --json` prints them, and as the nodes exchange them.

use cias_status_page::problem::{FindingKind, Fix, Problem};
use cias_status_page::promises::PromiseState;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WireProblem {
    kind: FindingKind,
    node: String,
    found: String,
    cure: Option<String>,
    fix: Option<Fix>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    mailed: bool,
    problem: ProblemLabel,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProblemLabel {
    id: String,
    state: PromiseState,
}

impl From<Problem> for WireProblem {
    fn from(problem: Problem) -> Self {
        Self {
            kind: problem.kind,
            node: problem.node,
            found: problem.message,
            cure: problem.command,
            fix: problem.fix,
            mailed: problem.is_mailed,
            problem: ProblemLabel {
                id: problem.id,
                state: problem.state,
            },
        }
    }
}

impl From<WireProblem> for Problem {
    fn from(sent: WireProblem) -> Self {
        Self {
            id: sent.problem.id,
            state: sent.problem.state,
            command: sent.cure,
            fix: sent.fix,
            is_mailed: sent.mailed,
            ..Self::of_node(sent.kind, &sent.node, sent.found)
        }
    }
}

pub(crate) fn serialize<S: Serializer>(problems: &[Problem], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(problems.iter().cloned().map(WireProblem::from))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Problem>, D::Error> {
    let sent = Vec::<WireProblem>::deserialize(input)?;
    Ok(sent.into_iter().map(Problem::from).collect())
}
