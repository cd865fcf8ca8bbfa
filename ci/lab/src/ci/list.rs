//! What CI runs once the programs are built, the most valuable first.

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The scenario of the job's name.
    Scenario,
    /// A command, from the repository's directory.
    Command(&'static [&'static str]),
}

/// One thing that CI runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    /// The job's name; for a scenario, the scenario's.
    pub name: &'static str,
    /// What is done.
    pub work: Work,
    /// The job's duration in seconds, on a quick machine that also runs another job.
    pub seconds: u32,
    /// No other job may run at the same time.
    pub alone: bool,
    /// The job that makes what this one begins with.
    pub after: Option<&'static str>,
}

const fn scenario(name: &'static str, seconds: u32) -> Job {
    Job {
        name,
        work: Work::Scenario,
        seconds,
        alone: false,
        after: None,
    }
}

/// Forms and saves a cluster of three servers with all services, which need the whole machine.
const THREE: Job = Job {
    alone: true,
    ..scenario("three-nodes", 520)
};

/// A scenario that starts from that cluster.
const fn of_three(name: &'static str, seconds: u32) -> Job {
    Job {
        name,
        seconds,
        after: Some(THREE.name),
        ..THREE
    }
}

const fn command(name: &'static str, seconds: u32, words: &'static [&'static str]) -> Job {
    Job {
        work: Work::Command(words),
        ..scenario(name, seconds)
    }
}

/// The node's program as it is released.
const NODE: &str = "target/x86_64-unknown-linux-musl/release/cias-firstboot";

/// All jobs but the scenario `one-node`, which `ci/test` runs itself.
/// If there is too little time for one, those after it may still be short enough.
pub const LIST: &[Job] = &[
    command(
        "simulated guards",
        20,
        &[NODE, "simulate", "guard", "--runs", "1000"],
    ),
    command("model of the guard", 30, &["ci/model/check"]),
    // These tests take both processors.
    Job {
        alone: true,
        ..command("old target", 300, &["ci/old-target"])
    },
    THREE,
    of_three("master-killed", 360),
    of_three("master-isolated", 360),
    scenario("remove-dead", 300),
    scenario("database-corrupt", 300),
    scenario("nemesis", 360),
    scenario("readme", 300),
    scenario("cman-dead", 300),
    scenario("watcher-restores", 240),
    scenario("maintenance-refusals", 150),
    scenario("package-mismatch", 240),
    scenario("restores", 360),
    scenario("busy-disks", 101),
    scenario("refused", 27),
    scenario("package", 11),
    of_three("services", 420),
    scenario("tool", 640),
    scenario("pxe", 370),
    scenario("media", 120),
    command(
        "documents",
        10,
        &[
            "cargo",
            "test",
            "--locked",
            "--workspace",
            "--all-features",
            "-q",
            "--test",
            "it",
            "--",
            "--ignored",
            "documents::",
            "--nocapture",
        ],
    ),
    command(
        "failovers in namespaces",
        230,
        &[
            "target/debug/lab",
            "soak",
            "by-hand",
            "hung",
            "programs-hang",
            "witness",
            "last-node",
        ],
    ),
    command(
        "failover with MooseFS 3.0",
        50,
        &["target/debug/lab", "soak", "hung", "--host-moosefs"],
    ),
    command(
        "faults that last, in namespaces",
        400,
        &[
            "target/debug/lab",
            "soak",
            "master-deaf",
            "founder-boots-alone",
            "guests-cable-pulled",
            "etc-pve-lost",
        ],
    ),
    scenario("site-maintenance", 180),
    scenario("maintenance-last-copy", 400),
    scenario("doctor-guests", 180),
    scenario("medium-left-in", 240),
    scenario("power-cut-disks", 380),
    scenario("join-interrupted", 600),
    command(
        "simulated sites",
        150,
        &[NODE, "simulate", "--runs", "2000"],
    ),
    scenario("power-cut-install", 474),
    scenario("attacker", 168),
    scenario("power-cut-identity", 357),
    scenario("nic-loss", 80),
    scenario("vendor-label", 71),
    scenario("not-founder", 25),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario;

    #[test]
    fn every_scenario_of_the_list_is_there() {
        for job in LIST.iter().filter(|job| job.work == Work::Scenario) {
            assert!(
                scenario::all().any(|each| each.name == job.name),
                "{}",
                job.name
            );
        }
    }
}
