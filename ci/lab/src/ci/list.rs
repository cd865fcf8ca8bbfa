//! All jobs of CI: each scenario and soak fault on each of its platforms, and the long checks.

use super::job::CiJob;
use super::job::JobSize::{self, Containers, OneProcessor, Soak, WholeMachine};
use crate::base::ImageVariant;
use crate::{scenarios, soak};

/// The jobs of every run: one or more for each feature. They start in this order, which has the
/// long ones early and keeps Ceph apart from emulated servers. `ci/test` has run `master-dies@9`.
pub(super) const CORE: &[&str] = &[
    "package",
    "documents",
    "ceph-repairs",
    "master-dies",
    "cluster-forms@9",
    "maintenance@9",
    "upgrade-alone",
    "restores",
    "day-two",
    "leave@9",
    "remove-dead@9",
    "site-power-cut",
    "one-node",
    "update",
    "closed-storage@9",
    "alerts",
    "two-networks",
    "repair",
    "soak-killed",
    "tour@9", // the demo: the README, and `cias-builder try` installs a server
    "recover-one@9",
    "prediction@9",
    "failing-disk",
    "attacker",
    "mini-pcs",
    "status-page",
    "hooks",
    "gateway-moves",
    "without-moosefs",
    "pve9-contract",
    "address-range",
    "disk-removal",
    "power-cuts-3",
    "power-flicker",
    "doctor-guests",
    "two-histories",
    "declared-storage@9",
    "mail-relay",
    "models",
    "simulated-masters",
];

/// The subjects that run only before a release, or by name. Each compiles the programs again,
/// needs many minutes of emulation or an idle machine, or uses Debian's backports or unstable. All other jobs take turns after the core.
pub(super) const RELEASE_JOBS: &[&str] = &[
    "ceph-life",
    "ceph-volume",
    "demo",
    "gateway",
    "gateway-crash",
    "gateway-on-iso",
    "iotests",
    "late-joiner",
    "medium-left-in",
    "mixed-nics",
    "nine-nodes",
    "power-cut-install",
    "pve9-new-kernel",
    "pve9-pxe",
    "pve9-system-volume",
    "pve9-try",
    "pxe",
    "readme-install",
    "soak-nodes",
    "storage-new-qemu",
    "sweeps",
    "system-volume",
    "try",
    "zfs-mirror",
];

/// Runs the ignored black-box tests whose filter follows, from the build that `ci/test` has made.
const IGNORED_TESTS: &str =
    "cargo test --locked --workspace --all-features -q --test it -- --ignored";

fn scenario_size(name: &str) -> JobSize {
    let is_emulated = scenarios::QEMU_SCENARIOS.iter().any(|it| it.name == name);
    let is_heavy = ["ceph-", "gateway-on-", "pve9-", "try", "zfs-"]
        .iter()
        .any(|prefix| name.starts_with(prefix));
    match name {
        "ceph-volume" | "gateway" | "gateway-crash" | "pxe" | "readme-install" => WholeMachine,
        "pve9-contract" => Containers,
        _ if is_emulated || is_heavy => OneProcessor,
        _ => Containers,
    }
}

/// A line that runs the lab. Its namespaces take all servers and networks with them if it is
/// stopped.
fn lab_command(arguments: &str) -> String {
    format!("ci/in-memory \"$LAB\" {arguments} --slower $SLOWER")
}

fn on_pve9(original: &CiJob) -> CiJob {
    CiJob {
        name: format!("{}@9", original.name),
        command: format!("{} --pve9", original.command),
        size: original.size,
    }
}

/// An emulated node with all services has no time to spare for an unoptimised program, and
/// `readme-install` compares its builder with the released one.
fn needs_released_programs(name: &str) -> bool {
    let prefixes = [
        "ceph-volume",
        "gateway",
        "pve9-",
        "readme-",
        "system-volume",
        "try",
        "zfs-",
    ];
    let exceptions = ["gateway-moves", "pve9-contract", "pve9-media"];
    prefixes.iter().any(|prefix| name.starts_with(prefix)) && !exceptions.contains(&name)
}

fn with_released_programs(lab_command: &str) -> String {
    format!(
        "CARGO_BUILD_JOBS=1 ci/build released && {lab_command} --builder target/released/cias-builder \
         --firstboot target/released/cias-firstboot"
    )
}

fn scenario_job(name: &str) -> CiJob {
    let mut test = lab_command(&format!("test {name}"));
    if needs_released_programs(name) {
        test = with_released_programs(&test);
    }
    let command = match name {
        "upgrade" | "upgrade-alone" => format!("ci/earlier && {test}"),
        // The test of TLS needs the image that the scenario makes. It runs in `firstboot`.
        "gateway" => format!(
            "{test} && CIAS_GATEWAY_SYSTEM=../target/lab/run/with-services/gateway-image/system \
             {IGNORED_TESTS} gateway::proxy::the_images_"
        ),
        _ => test,
    };
    CiJob::new(name, scenario_size(name), &command)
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
        let size = match faults[0] {
            "million-files" => OneProcessor,
            _ => Soak,
        };
        jobs.push(CiJob::new(&name, size, &command));
    }

    let with_moosefs_3 = lab_command("soak hung --host-moosefs");
    jobs.push(CiJob::new("soak-moosefs-3", OneProcessor, &with_moosefs_3));
    jobs
}

/// A cut of the site, of the Master and of another node, as far as the site has those.
fn power_cut_jobs() -> Vec<CiJob> {
    let mut jobs = Vec::new();
    for (nodes, cuts) in [(1, 2), (2, 3), (3, 3)] {
        let command = lab_command(&format!("power-cuts --nodes {nodes} --cuts {cuts}"));
        let job = CiJob::new(&format!("power-cuts-{nodes}"), Containers, &command);
        jobs.extend([on_pve9(&job), job]);
    }
    jobs
}

fn check_jobs() -> Vec<CiJob> {
    // `ci/check-release` simulates more runs, with the optimised program.
    let masters = "target/bin/cias-firstboot simulate guard --runs 100";
    let documents = format!("{IGNORED_TESTS} documents:: --nocapture");
    let with_packages = |command| {
        format!("target/bin/cias-builder packages storage --out target/storage && {command}")
    };
    let sweeps = with_packages("CIAS_SWEEP=all ci/cargo-tests slow");
    let storage_soak = with_packages("ci/in-memory target/bin/storage-lab soak 42 1");
    let on_new_qemu = with_packages(
        "ci/storage-lab/with-newest-qemu ci/in-memory target/bin/storage-lab soak 60 2",
    );
    let iotests = with_packages("ci/storage-lab/iotests");
    let tour = "ci/in-memory \"$LAB\" run --pve9";
    // The stand-in of pmxcfs copies its whole database for each write. Unoptimised, that takes
    // seconds among nine nodes.
    let nine_nodes = format!(
        "cargo build -q --locked --release -p pve-standins && {} \
         --standins target/x86_64-unknown-linux-musl/release/pve-standins",
        with_released_programs(&lab_command("many-nodes --nodes 9 --pve9"))
    );
    let demo = CiJob::new("demo", WholeMachine, "ci/demo");
    // These rounds limit the writers' pauses, which other jobs would lengthen.
    let timed = CiJob::new(
        "soak-nodes",
        WholeMachine,
        "ci/soak --timed --slower $SLOWER",
    );
    vec![
        CiJob::new("simulated-masters", OneProcessor, masters),
        CiJob::new("models", OneProcessor, "ci/model/check"),
        CiJob::new("documents", OneProcessor, &documents),
        CiJob::new("sweeps", WholeMachine, &sweeps),
        CiJob::new("storage-soak", Soak, &storage_soak),
        CiJob::new("storage-new-qemu", Soak, &on_new_qemu),
        CiJob::new("iotests", Soak, &iotests),
        CiJob::new("released", WholeMachine, "ci/check-release"),
        CiJob::new("tour@9", OneProcessor, tour),
        CiJob::new("nine-nodes@9", WholeMachine, &nine_nodes),
        on_pve9(&timed),
        timed,
        on_pve9(&demo),
        demo,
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
        for name in CORE {
            assert!(names.contains(name), "{name}");
        }
        for name in RELEASE_JOBS {
            assert!(jobs.iter().any(|job| job.subject() == *name), "{name}");
        }
    }
}
