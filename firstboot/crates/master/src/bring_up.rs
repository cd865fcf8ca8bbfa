//! Applies the election's result to a node that is already running: first its identity, then the
//! services that a boot would have started with that identity, then the rest of the setup.
//!
//! A reboot would do the same, but meanwhile the other servers would elect another founder.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::{address_conflict, networks};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output};
use cias_host::system::{Sysroot, System};
use cias_host::{files, interfaces};
use cias_platform::init::{self, ServiceAction};
use cias_platform::network;
use cias_site::Site;
use cias_state::slow_step::StepObserver;
use cias_state::step::EXPECTED_STEP_DURATION;
use cias_state::{journal, pause};

use crate::services::{self, StopReason};
use crate::without_error_label;

/// Enough to format many large disks.
const STAGE_TIMEOUT: Duration = Duration::from_hours(24);

/// The exit code of a panic. That of a killed process is higher.
const PANIC_EXIT_CODE: i32 = 101;

/// How an action of the agent ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    /// The node is set up.
    Done,
    /// The action comes too early, or another `cias run` is in progress.
    TryLater(String),
    /// The cluster's services were stopped.
    Left,
    /// This founder has given up the addresses and services that another founder may have, too.
    Withdrawn,
    /// The action failed, and a retry may succeed.
    Failed(String),
    /// The action failed and would fail again, so an administrator must step in.
    Refused(String),
}

impl ActionOutcome {
    fn failure(is_final: bool, reason: String) -> Self {
        if is_final {
            Self::Refused(reason)
        } else {
            Self::Failed(reason)
        }
    }
}

/// Sets the node up completely. Idempotent.
pub fn set_up_node(system: &System, site: &Site) -> ActionOutcome {
    if let Err(error) = pause::ensure_not_paused(&system.root) {
        return ActionOutcome::TryLater(error.to_string());
    }

    let identity = run_stage(system, "identity");
    if identity != ActionOutcome::Done {
        return identity;
    }

    let addresses: Vec<_> = interfaces::local_addresses()
        .into_iter()
        .map(|own| own.address)
        .collect();
    if let Err(error) = start_network_and_services(system, site, &addresses) {
        return outcome_of_error(&error);
    }

    provision(system)
}

/// Runs the stage *provision*, on a node that has its address and its services.
pub fn provision(system: &System) -> ActionOutcome {
    run_stage(system, "provision")
}

fn run_stage(system: &System, stage: &str) -> ActionOutcome {
    let command = stage_command(&system.root, stage);
    outcome_of_stage(system.runner.output(&command))
}

/// Stops the cluster's services on a node that was removed, so that it cannot confuse the others.
pub fn leave_cluster(system: &System) -> ActionOutcome {
    match services::stop(system, StopReason::Removed) {
        Ok(()) => ActionOutcome::Left,
        Err(error) => ActionOutcome::Failed(format!("{error:#}")),
    }
}

/// The command that runs `stage`. The program is looked up by name, like every other one.
fn stage_command(root: &Sysroot, stage: &str) -> Command {
    let mut command = Command::new("cias-firstboot").timeout(STAGE_TIMEOUT);
    if !root.is_real() {
        command = command
            .arg("--root")
            .arg(root.path("/").display().to_string());
    }
    command.args(["run", "--stage", stage])
}

fn outcome_of_stage(result: Result<Output>) -> ActionOutcome {
    let output = match result {
        Ok(output) => output,
        Err(error) => return outcome_of_error(&error),
    };

    // The exit code alone decides the outcome. The last line of stderr only explains it.
    let last_line = output.stderr.lines().last().unwrap_or_default();
    let message = without_error_label(last_line).to_owned();
    match output.code {
        0 => ActionOutcome::Done,
        code if code == ErrorClass::TryLater as i32 => ActionOutcome::TryLater(message),
        // A process that was killed or has panicked has given no reason of its own.
        code if code >= PANIC_EXIT_CODE => {
            ActionOutcome::Failed(format!("exit code {code}: {message}"))
        }
        // `cias run` may have mailed its reason, and only the same text counts as a duplicate.
        code => {
            let is_final = ErrorClass::PERMANENT
                .iter()
                .any(|class| *class as i32 == code);
            ActionOutcome::failure(is_final, message)
        }
    }
}

fn outcome_of_error(error: &anyhow::Error) -> ActionOutcome {
    match ErrorClass::of(error) {
        ErrorClass::TryLater => ActionOutcome::TryLater(format!("{error:#}")),
        class => {
            ActionOutcome::failure(ErrorClass::PERMANENT.contains(&class), format!("{error:#}"))
        }
    }
}

/// Sets the node's address unless it is among `addresses`, and starts the services in dependency
/// order. A running service is left alone.
fn start_network_and_services(system: &System, site: &Site, addresses: &[Ipv4Addr]) -> Result<()> {
    // The boot script also runs the stage *provision*, whose join would unmount /etc/pve while
    // pve-cluster is starting.
    let _lock = files::try_lock(&system.root.path(journal::JOURNAL_LOCK_FILE), || {
        format!(
            "`cias run` is at work on this node (it holds {}), and the services are started after it",
            journal::JOURNAL_LOCK_FILE
        )
    })?;

    StepObserver::new(system).observe(
        "start the network and Proxmox VE",
        EXPECTED_STEP_DURATION,
        |system| start_under_lock(system, site, addresses),
    )
}

fn start_under_lock(system: &System, site: &Site, addresses: &[Ipv4Addr]) -> Result<()> {
    let identity = journal::read(&system.root)?
        .and_then(|state| state.identity)
        .context("reading the node's address and name")?;
    if !addresses.contains(&identity.address) {
        log::info!(
            "agent: probes {}, and takes it if it is free",
            identity.address
        );
        // Checked before the address is up: a second holder would disturb the first one at once.
        if let Ok(interface) = interfaces::lan_interface(&system.root) {
            address_conflict::ensure_free(system, site, interface, identity.address)?;
        }

        // The LAN's address comes last, because it shows that all of this is done.
        networks::bring_up(system, site)?;
        network::of(&system.root)
            .driver
            .apply_address(system, identity.address)?;
    }

    log::info!("agent: starts the services of Proxmox VE");
    for name in init::installed_proxmox_services(&system.root) {
        if let Some(stderr) = init::control(system, name, ServiceAction::Start)? {
            // A boot would go on, too: cman has nothing to do before there is a cluster.
            log::warn!("agent: {name} did not start: {stderr}");
        }
    }
    Ok(())
}

/// Marks a removed node so that it joins again at its next boot, and reboots it. Frozen guests must
/// write nothing more, so nothing is shut down cleanly.
pub fn reboot_to_rejoin(system: &System) -> ActionOutcome {
    match mark_and_reboot(system) {
        Ok(()) => ActionOutcome::Left,
        Err(error) => outcome_of_error(&error),
    }
}

fn mark_and_reboot(system: &System) -> Result<()> {
    let root = &system.root;
    files::write(
        &root.path(pause::REJOIN_MARKER),
        journal::read_identity(root)?.name,
        0o644,
    )?;
    cias_platform::reboot::without_sync(system)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn the_exit_code_decides_the_outcome_and_the_last_line_explains_it() {
        let output = |code, stderr: &str| {
            Ok(Output {
                code,
                stdout: String::new(),
                stderr: stderr.into(),
            })
        };
        for (result, wanted) in [
            (output(0, "cias: step 1\n"), ActionOutcome::Done),
            (
                output(6, "cias: step 1\nerror: too early\n"),
                ActionOutcome::TryLater("too early".into()),
            ),
            (
                output(5, "error: no\n"),
                ActionOutcome::Refused("no".into()),
            ),
            (output(1, "error: no\n"), ActionOutcome::Failed("no".into())),
            (
                output(137, ""),
                ActionOutcome::Failed("exit code 137: ".into()),
            ),
            (
                Err(anyhow::anyhow!("gone")),
                ActionOutcome::Failed("gone".into()),
            ),
            (
                Err(ErrorClass::MissingTool.error("no ssh")),
                ActionOutcome::Refused("no ssh".into()),
            ),
        ] {
            assert_eq!(outcome_of_stage(result), wanted);
        }
    }

    #[test]
    fn only_a_test_names_a_root() {
        assert_eq!(
            stage_command(&Sysroot::default(), "identity").line(),
            "cias-firstboot run --stage identity"
        );
        let line = stage_command(&Sysroot::new("/tmp/x"), "provision").line();
        assert_eq!(line, "cias-firstboot --root /tmp/x/ run --stage provision");
    }

    #[test]
    fn no_run_begins_while_the_services_start_and_they_do_not_start_during_a_run() {
        let journal = r#"{"schema": 1, "role": "node", "place": {"address": "10.254.1.7", "name": "n", "fqdn": "n.x"}, "stages": []}"#;
        let tree = Tree::from_text(&format!(
            "/var/lib/cias/journal.json = {journal}\n/etc/init.d/pve-cluster = x\n"
        ));
        let addresses = [[10, 254, 1, 7].into()];

        let run = journal::Journal::open(&tree.root()).unwrap();
        let fake = Fake::default();
        let error = start_network_and_services(&fake.on(tree.root()), &example_site(), &addresses)
            .unwrap_err();
        assert!(
            matches!(outcome_of_error(&error), ActionOutcome::TryLater(_)),
            "{error:#}"
        );
        assert_eq!(fake.lines(), [""; 0]);
        drop(run);

        let root = tree.root();
        let fake = Fake::default().does("invoke-rc.d", move || {
            assert!(journal::Journal::open(&root).is_err());
        });
        start_network_and_services(&fake.on(tree.root()), &example_site(), &addresses).unwrap();
        assert_eq!(fake.lines(), ["invoke-rc.d pve-cluster start"]);
    }

    #[test]
    fn the_address_comes_first_and_services_in_their_order_and_one_that_fails_stops_nothing() {
        let journal = r#"{"schema": 1, "role": "node", "place": {"address": "10.254.1.7", "name": "n", "fqdn": "n.x"}, "stages": []}"#;
        let text = format!(
            "/var/lib/cias/journal.json = {journal}\n/etc/init.d/pveproxy = x\n/etc/init.d/cman = x\n/etc/init.d/pve-cluster = x\n"
        );
        let tree = Tree::from_text(&text);
        let services = [
            "invoke-rc.d pve-cluster start",
            "invoke-rc.d cman start",
            "invoke-rc.d pveproxy start",
        ];
        let network = ["ifdown vmbr0", "ifup vmbr0"];
        for (addresses, wanted) in [
            (
                vec![[10, 254, 1, 8].into()],
                [&network[..], &services].concat(),
            ),
            (
                vec![[127, 0, 0, 1].into(), [10, 254, 1, 7].into()],
                services.to_vec(),
            ),
        ] {
            let fake = Fake::default().fails("invoke-rc.d cman start", 1, "no cluster.conf");
            start_network_and_services(&fake.on(tree.root()), &example_site(), &addresses).unwrap();
            assert_eq!(fake.lines(), wanted);
        }
        let fake = Fake::default().fails("ifup", 1, "no such port");
        assert!(start_network_and_services(&fake.on(tree.root()), &example_site(), &[]).is_err());
        assert_eq!(
            fake.lines(),
            network,
            "no service starts without its address"
        );
    }
}
