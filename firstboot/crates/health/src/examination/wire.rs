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

pub(crate) fn serialize<S: Serializer>(problems: &[Problem], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(problems.iter().cloned().map(|problem| WireProblem {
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
    }))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Problem>, D::Error> {
    let problem = |sent: WireProblem| Problem {
        id: sent.problem.id,
        state: sent.problem.state,
        command: sent.cure,
        fix: sent.fix,
        is_mailed: sent.mailed,
        ..Problem::of_node(sent.kind, &sent.node, sent.found)
    };
    Ok(Vec::deserialize(input)?.into_iter().map(problem).collect())
}
