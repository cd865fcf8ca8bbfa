//! What CI runs once the programs are built, the most valuable first.

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// The scenario of the job's name.
    Scenario,
    /// A scenario of both platforms, on Proxmox VE 9.
    ScenarioOnPve9(&'static str),
    /// A command, from the repository's directory.
    Command(&'static [&'static str]),
}

/// One thing that CI runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CiJob {
    /// The job's name; for a scenario, the scenario's.
    pub name: &'static str,
    /// What is done.
    pub kind: JobKind,
    /// The job's duration in seconds, on a quick machine that also runs another job.
    pub seconds: u32,
    /// No other job may run at the same time.
    pub(crate) runs_alone: bool,
    /// The job that makes what this one begins with.
    pub after: Option<&'static str>,
}

const fn scenario(name: &'static str, seconds: u32) -> CiJob {
    CiJob {
        name,
        kind: JobKind::Scenario,
        seconds,
        runs_alone: false,
        after: None,
    }
}

const fn on_pve9(name: &'static str, scenario_name: &'static str, seconds: u32) -> CiJob {
    CiJob {
        kind: JobKind::ScenarioOnPve9(scenario_name),
        ..scenario(name, seconds)
    }
}

/// Forms and saves a cluster of three servers with all services, which need the whole machine.
const THREE_NODES_JOB: CiJob = CiJob {
    runs_alone: true,
    ..scenario("three-nodes", 520)
};

/// A scenario that starts from that cluster.
const fn after_three_nodes(name: &'static str, seconds: u32) -> CiJob {
    CiJob {
        name,
        seconds,
        after: Some(THREE_NODES_JOB.name),
        ..THREE_NODES_JOB
    }
}

const fn command(name: &'static str, seconds: u32, words: &'static [&'static str]) -> CiJob {
    CiJob {
        kind: JobKind::Command(words),
        ..scenario(name, seconds)
    }
}

/// Tests TLS to old servers with the proxy and OpenSSL of the image that `gateway` has made.
const IMAGE_TLS_JOB: CiJob = CiJob {
    after: Some("gateway"),
    ..command(
        "TLS of the gateway's image",
        20,
        &[
            "env",
            // Tests run in the directory of their package.
            "CIAS_GATEWAY_SYSTEM=../target/lab/run/with-services/gateway-image/system",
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
            "gateway::proxy::the_images_",
        ],
    )
};

/// The node's program as it is released.
const NODE_PROGRAM: &str = "target/x86_64-unknown-linux-musl/release/cias-firstboot";

/// All jobs but the scenario `one-node`, which `ci/test` runs itself.
/// If there is too little time for one, those after it may still be short enough.
pub const CI_JOBS: &[CiJob] = &[
    command(
        "simulated guards",
        20,
        &[NODE_PROGRAM, "simulate", "guard", "--runs", "1000"],
    ),
    command("model of the guard", 30, &["ci/model/check"]),
    // These tests take both processors.
    CiJob {
        runs_alone: true,
        ..command("old target", 300, &["ci/old-target"])
    },
    scenario("master-dies", 240),
    on_pve9("cluster-forms on 9", "cluster-forms", 200),
    scenario("pve9-install", 600),
    scenario("master-cut-off", 200),
    on_pve9("master-dies on 9", "master-dies", 200),
    scenario("remove-dead", 300),
    on_pve9("remove-dead on 9", "remove-dead", 200),
    scenario("database-corrupt", 300),
    THREE_NODES_JOB,
    scenario("nemesis", 360),
    scenario("status-page", 180),
    scenario("readme", 300),
    scenario("cman-dead", 300),
    // Three nodes, an emulated VM and a browser take both processors.
    CiJob {
        runs_alone: true,
        ..scenario("gateway", 480)
    },
    IMAGE_TLS_JOB,
    scenario("watcher-restores", 240),
    scenario("maintenance-refusals", 150),
    scenario("package-mismatch", 240),
    scenario("restores", 360),
    scenario("busy-disks", 101),
    scenario("refused", 27),
    scenario("package", 11),
    after_three_nodes("services", 420),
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
    scenario("tagged-lan", 400),
    scenario("medium-left-in", 240),
    scenario("power-cut-disks", 380),
    scenario("join-interrupted", 600),
    command(
        "simulated sites",
        150,
        &[NODE_PROGRAM, "simulate", "--runs", "2000"],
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
    use crate::scenarios;

    #[test]
    fn every_scenario_of_the_list_is_there() {
        for job in CI_JOBS.iter().filter(|job| job.kind == JobKind::Scenario) {
            assert!(
                scenarios::all().any(|each| each.name == job.name),
                "{}",
                job.name
            );
        }
        for job in CI_JOBS {
            if let JobKind::ScenarioOnPve9(name) = job.kind {
                assert!(scenarios::on_pve9().any(|each| each.name == name), "{name}");
            }
        }
    }
}
