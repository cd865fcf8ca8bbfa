//! All jobs of CI: each scenario and soak fault on each of its platforms, and the long checks.

use super::job::CiJob;
use super::job::JobSize::{self, Containers, OneProcessor, Soak, WholeMachine};
use crate::base::ImageVariant;
use crate::{scenarios, soak};

/// The jobs that every run begins with. `ci/test` has run `master-dies` before.
pub(super) const CORE: &[&str] = &[
    "upgrade",       // from the last release
    "maintenance@9", // `cias maintenance`, and the Master is switched by hand
    "restores",      // guests come back from their backups
    "day-two",       // `cias site apply`, and a further node
    "leave",
    "remove-dead@9",
    "site-power-cut",
    "cluster-forms@9",
    "one-node", // an installation in QEMU
];

/// The checks that follow the core in every run that has time for them.
pub(super) const AFTER_CORE: &[&str] = &[
    "simulated-masters",
    "models",
    "package",
    "documents",
    "python",
    "old-target",
];

/// The jobs that only a release needs.
pub(super) const RELEASE_JOBS: &[&str] = &[
    // These compile the programs again.
    "demo",
    "demo@9",
    "readme-install",
    "tool",
    "upgrade-first",
    "upgrade-second",
    "upgrade-second@9",
    // The first of these compiles ZFS's kernel module.
    "zfs-data-pool",
    "zfs-mirror-bios",
    "zfs-mirror-uefi",
    // These repeat other jobs' faults on an idle machine, to time them.
    "soak-nodes",
    "soak-nodes@9",
    // These repeat `pve9-install` and the tests with failpoints.
    "pve9-install-bios",
    "power-cut-disks",
    "power-cut-identity",
    // Ceph misses its deadlines on a machine that is slow and busy.
    "ceph-by-hand",
    "ceph-departures",
    "ceph-faults",
    "ceph-life",
    "ceph-repairs",
    "ceph-volume",
];

/// The node's program as it is released.
const NODE_PROGRAM: &str = "target/x86_64-unknown-linux-musl/release/cias-firstboot";

/// Where `ci/jobs` keeps a node program with failpoints.
const FAILPOINT_PROGRAM: &str = "target/lab/failpoints/cias-firstboot";

/// Runs the ignored black-box tests whose filter follows, from the build that `ci/test` has made.
const IGNORED_TESTS: &str =
    "cargo test --locked --workspace --all-features -q --test it -- --ignored";

const PYTHON_CHECKS: &str =
    "cd ci/lab/standins && pyflakes3 ceph zfs && mypy --strict --cache-dir /dev/null ceph zfs";

/// The size and the seconds of a scenario.
fn scenario_cost(name: &str) -> (JobSize, u32) {
    match name {
        "package" | "refused" | "not-founder" => (OneProcessor, 30),
        "busy-disks" | "media" | "vendor-label" | "pve9-media" => (OneProcessor, 120),
        "gateway-on-iso" | "medium-left-in" | "one-node" => (OneProcessor, 240),
        "power-cut-disks" | "power-cut-identity" => (OneProcessor, 700),
        "mixed-nics" | "power-cut-install" | "services-one-node" => (OneProcessor, 420),
        "pve9-install" | "pve9-install-bios" | "pve9-pxe" => (OneProcessor, 600),
        "pxe" | "tagged-lan" => (WholeMachine, 350),
        "system-volume" | "pve9-system-volume" => (OneProcessor, 450),
        "ceph-by-hand" | "ceph-departures" | "ceph-faults" | "ceph-repairs" => (OneProcessor, 900),
        "ceph-life" => (OneProcessor, 1200),
        "ceph-volume" => (WholeMachine, 900),
        "zfs-data-pool" | "zfs-mirror-bios" | "zfs-mirror-uefi" => (OneProcessor, 2400),
        "try" | "pve9-try" => (OneProcessor, 700),
        "gateway-crash" => (WholeMachine, 300),
        "manual-setup" | "tool" => (WholeMachine, 640),
        "gateway" | "late-joiner" => (WholeMachine, 520),
        "readme-install" | "three-nodes" => (WholeMachine, 1200),
        "health" | "nemesis-networks" | "update" => (Containers, 800),
        "alerts" | "alerts-mixed" | "alerts-once" | "guides" | "guides-removal"
        | "two-networks" | "upgrade-first" | "upgrade-second" => (Containers, 600),
        "day-two"
        | "doctor"
        | "maintenance"
        | "maintenance-last-copy"
        | "join-cut"
        | "metadata-server-dies"
        | "leave-cut"
        | "nemesis"
        | "rebuild-cut"
        | "recover-one"
        | "recover-three"
        | "failed-moves"
        | "restores"
        | "founder-reinstalled"
        | "no-data-disk"
        | "closed-storage"
        | "corosync-split"
        | "database-guest"
        | "silent-ports"
        | "two-sites"
        | "mini-pcs"
        | "upgrade" => (Containers, 400),
        _ => (Containers, 220),
    }
}

pub(super) fn job(name: &str, size: JobSize, seconds: u32, command: String) -> CiJob {
    CiJob {
        name: name.to_owned(),
        command,
        size,
        seconds,
        measured: None,
        is_core: CORE.contains(&name),
    }
}

/// A line that runs the lab. Its namespaces take all servers and networks with them if it is
/// stopped.
fn lab_command(arguments: &str) -> String {
    format!("ci/in-memory \"$LAB\" {arguments} --slower $SLOWER")
}

fn on_pve9(original: &CiJob) -> CiJob {
    let size = match original.name.as_str() {
        // A Master of 0.2.0 keeps its role only if systemd restarts its election daemon within a
        // lease, which needs a free processor.
        "upgrade-second" => WholeMachine,
        _ => original.size,
    };
    job(
        &format!("{}@9", original.name),
        size,
        original.seconds,
        format!("{} --pve9", original.command),
    )
}

fn scenario_job(name: &str) -> CiJob {
    let test = lab_command(&format!("test {name}"));
    let command = match name {
        "leave-cut" | "rebuild-cut" => format!("{test} --unpacked {FAILPOINT_PROGRAM}"),
        "upgrade-first" => format!("ci/earlier ca2d6a9 target/lab/first-release && {test}"),
        "upgrade-second" => format!("ci/earlier c5087539 target/lab/second-release && {test}"),
        // The test of TLS needs the image that the scenario makes. It runs in `firstboot`.
        "gateway" => format!(
            "{test} && CIAS_GATEWAY_SYSTEM=../target/lab/run/with-services/gateway-image/system \
             {IGNORED_TESTS} gateway::proxy::the_images_"
        ),
        _ => test,
    };
    let (size, seconds) = scenario_cost(name);
    job(name, size, seconds, command)
}

fn scenario_jobs() -> Vec<CiJob> {
    let mut jobs = Vec::new();
    for scenario in scenarios::all() {
        let job = scenario_job(scenario.name);
        let runs_on_pve9 = scenarios::on_pve9().any(|other| other.name == scenario.name);
        if runs_on_pve9 && scenario.image != ImageVariant::Pve9 {
            jobs.push(on_pve9(&job));
        }
        jobs.push(job);
    }
    jobs
}

/// The faults that share a cluster are one job, which is named after the first.
fn soak_jobs() -> Vec<CiJob> {
    let mut jobs = Vec::new();
    for faults in soak::ALL_FAULTS.chunk_by(soak::SoakFault::leaves_cluster_for) {
        let faults: Vec<&str> = faults.iter().map(|fault| fault.name).collect();
        let name = format!("soak-{}", faults[0]);
        let command = lab_command(&format!("soak {}", faults.join(" ")));
        jobs.push(match faults[0] {
            soak::TAKEOVER_CUT => {
                let command = format!("{command} --unpacked {FAILPOINT_PROGRAM}");
                job(&name, Soak, 500, command)
            }
            "million-files" => job(&name, OneProcessor, 300, command),
            "master-away" | "final-metadata" => job(&name, Soak, 360, command),
            _ => job(&name, Soak, 240, command),
        });
    }

    let with_moosefs_3 = lab_command("soak hung --host-moosefs");
    jobs.push(job("soak-moosefs-3", OneProcessor, 240, with_moosefs_3));

    // These rounds limit the writers' pauses, which other jobs would lengthen.
    let timed = job("soak-nodes", WholeMachine, 420, lab_command("soak-nodes"));
    jobs.extend([on_pve9(&timed), timed]);
    jobs
}

/// A cut of the site, of the Master and of another node, as far as the site has those.
fn power_cut_jobs() -> Vec<CiJob> {
    let mut jobs = Vec::new();
    for (nodes, cuts, seconds) in [(1, 2, 120), (2, 3, 220), (3, 3, 220)] {
        let command = lab_command(&format!("power-cuts --nodes {nodes} --cuts {cuts}"));
        let job = job(&format!("power-cuts-{nodes}"), Containers, seconds, command);
        jobs.extend([on_pve9(&job), job]);
    }
    jobs
}

fn check_jobs() -> Vec<CiJob> {
    let masters = format!("{NODE_PROGRAM} simulate guard --runs 1000");
    let founders = format!("{NODE_PROGRAM} simulate --runs 2000");
    let documents = format!("{IGNORED_TESTS} documents:: --nocapture");
    vec![
        job("simulated-masters", OneProcessor, 20, masters),
        job("simulated-founders", OneProcessor, 150, founders),
        job("models", OneProcessor, 120, "ci/model/check".into()),
        job("documents", OneProcessor, 10, documents),
        job("python", OneProcessor, 10, PYTHON_CHECKS.into()),
        job("old-target", WholeMachine, 300, "ci/old-target".into()),
        job("demo", WholeMachine, 600, "ci/demo".into()),
        job("demo@9", WholeMachine, 600, "ci/demo --pve9".into()),
    ]
}

pub(super) fn all_jobs() -> Vec<CiJob> {
    [scenario_jobs(), soak_jobs(), power_cut_jobs(), check_jobs()].concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_the_core_exists() {
        let jobs = all_jobs();
        let names: BTreeSet<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        assert_eq!(names.len(), jobs.len());
        for name in CORE.iter().chain(AFTER_CORE).chain(RELEASE_JOBS) {
            assert!(names.contains(name), "{name}");
        }
    }

    #[test]
    fn no_emulated_server_is_planned_as_a_container() {
        for scenario in scenarios::QEMU_SCENARIOS {
            let (size, _) = scenario_cost(scenario.name);
            assert!(size != Containers, "add {} to scenario_cost", scenario.name);
        }
    }
}
