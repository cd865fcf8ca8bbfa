//! Notices a setup that takes longer than expected, whether a step hangs, is retried or never
//! begins. Keeps the [`WaitRecord`] for `cias status` and the doctor, and sends one mail for each
//! such step. Reads neither `/etc/pve` nor `MooseFS`, which may be what hangs.

use std::time::Duration;

use anyhow::Result;
use cias_health::status::{NodeStatus, OverallState, is_journal_locked};
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_platform::init;
use cias_platform::programs::quiet_runner;
use cias_site::installed;
use cias_state::repeated_error::RepeatedError;
use cias_state::runtime::{self, RuntimeStatus};
use cias_state::slow_step::{SlowStep, WaitRecord};
use cias_state::step::EXPECTED_STEP_DURATION;
use cias_state::{journal, pause};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Where the setup stands.
struct CurrentWait {
    /// The step, or the stage if it is at none.
    step: String,
    reason: String,
    /// When the wait began at the latest.
    since: Duration,
    expected: Duration,
    /// `cias run` has mailed the failure itself.
    has_failed: bool,
}

/// Starts the thread, which ends with the process. `time_scale` divides all waits.
pub(super) fn start(root: &Sysroot, time_scale: u32) {
    let root = root.clone();
    std::thread::spawn(move || {
        let runner = quiet_runner();
        let system = System::new(root, &runner);
        let mut errors = RepeatedError::default();
        loop {
            std::thread::sleep(POLL_INTERVAL / time_scale);
            errors.observe(&poll(&system, clock::monotonic(), time_scale));
        }
    });
}

fn poll(system: &System, now: Duration, time_scale: u32) -> Result<()> {
    let root = &system.root;
    let journal = journal::read(root)?.unwrap_or_default();
    let status = NodeStatus::from_journal(&journal, false);
    let previous = WaitRecord::read(root);
    let Some(wait) = current_wait(system, &status, now)? else {
        if previous != WaitRecord::default() {
            WaitRecord::default().write(root)?;
        }
        return Ok(());
    };

    let record = next_record(&previous, &wait, &status, now, time_scale);
    // The record comes first: if it cannot be written, every poll would send the mail.
    if record != previous {
        record.write(root)?;
    }
    if let Some(sentence) = &record.overdue
        && !wait.has_failed
        && !previous.mailed.contains(&wait.step)
    {
        let site = installed::load(root)?;
        let event = Event::still_waits(&site, &cias_notify::local_node(root), &wait.step, sentence);
        cias_notify::send_event(system, &site, event);
    }
    Ok(())
}

/// `None` if the setup is complete, or is not meant to go on.
fn current_wait(
    system: &System,
    status: &NodeStatus,
    now: Duration,
) -> Result<Option<CurrentWait>> {
    let root = &system.root;
    if let Some(step) = SlowStep::read(root) {
        return Ok(Some(CurrentWait {
            step: step.name,
            reason: step.reason,
            since: step.since,
            expected: step.expected,
            has_failed: false,
        }));
    }

    let Some(stage) = &status.stage else {
        return Ok(None);
    };
    let agent = runtime::read(root)?.map_or_default(|agent| agent.published);
    if agent.stopped.is_some()
        || pause::ensure_not_paused(root).is_err()
        || !root.exists(installed::SITE_FILE)
    {
        return Ok(None);
    }

    let step = match &status.step {
        Some(step) => step.name.clone(),
        None => format!("stage {stage}"),
    };
    let mut reasons = Vec::from_iter(status.error.clone());
    if status.name.is_none() {
        reasons.extend(agent.silence_reason.clone());
        reasons.extend(agent.election_problems());
    }
    if reasons.is_empty() {
        reasons.push(reason_outside_journal(system, agent));
    }
    Ok(Some(CurrentWait {
        step,
        reason: reasons.join("; "),
        since: now,
        expected: EXPECTED_STEP_DURATION,
        has_failed: status.state == OverallState::Failed,
    }))
}

/// Why a stage is unfinished whose journal gives no reason.
fn reason_outside_journal(system: &System, agent: RuntimeStatus) -> String {
    let reason = if is_journal_locked(&system.root) {
        "`cias run` is at work".to_owned()
    } else {
        match init::of(&system.root).starting_services(system) {
            Ok(services) if services.is_empty() => {
                "it waits for the boot or the agent to start `cias run`".to_owned()
            }
            Ok(services) => format!("it waits for the start of {}", services.join(", ")),
            Err(error) => format!("it waits for the boot, and init does not answer: {error:#}"),
        }
    };

    // A retry clears the journal's reason, and a failure between the stages leaves none.
    match agent.run_outcome {
        Some(outcome) => format!("{reason}; after the last run the agent said: {outcome}"),
        None => reason,
    }
}

fn next_record(
    previous: &WaitRecord,
    wait: &CurrentWait,
    status: &NodeStatus,
    now: Duration,
    time_scale: u32,
) -> WaitRecord {
    let mut record = previous.clone();

    // A retry passes through the earlier steps again, which must not reset a later step's time.
    let is_unfinished = |name: &str| {
        let mut steps = status.stages.iter().flat_map(|stage| &stage.steps);
        steps.any(|step| step.name == name && !step.progress.is_done())
    };
    record
        .since
        .retain(|name, _| *name == wait.step || is_unfinished(name));
    let since = *record.since.entry(wait.step.clone()).or_insert(wait.since);
    let waited = now.saturating_sub(since) * time_scale;

    record.reason = Some(wait.reason.clone());
    record.overdue = None;
    if waited >= wait.expected {
        let minutes = waited.as_secs() / 60;
        record.overdue = Some(format!(
            "\"{}\" is not done after {minutes} minutes: {}",
            wait.step, wait.reason
        ));
    }
    if record.overdue.is_some() || wait.has_failed {
        record.mailed.insert(wait.step.clone());
    }
    record
}

#[cfg(test)]
mod tests {
    use cias_host::files;
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};
    use cias_state::journal::WorkProgress::{self, Done, Failed, Pending, Waiting, Working};
    use cias_state::journal::{Journal, StepRecord};

    use super::*;

    fn node() -> Tree {
        let tree = Tree::from_text("/etc/hostname = n\n/etc/cias/\n/run/cias/\n/proc/7/\n");
        let site_file = tree.root().path(installed::SITE_FILE);
        files::write(&site_file, cias_site::testing::example(), 0o600).unwrap();
        tree
    }

    fn set_stage(
        root: &Sysroot,
        progress: WorkProgress,
        reason: Option<&str>,
        steps: &[WorkProgress],
    ) {
        let records = ["format", "mount"]
            .iter()
            .zip(steps)
            .map(|(name, progress)| StepRecord {
                name: (*name).to_owned(),
                progress: *progress,
                warnings: Vec::new(),
            });
        let updated = Journal::open(root).unwrap().update(|state| {
            state.stage_mut(journal::IDENTITY_STAGE).progress = Done;
            let stage = state.stage_mut(journal::PROVISION_STAGE);
            stage.progress = progress;
            stage.reason = reason.map(str::to_owned);
            stage.steps = records.collect();
        });
        updated.unwrap();
    }

    fn status_at(system: &System, minute: u64) -> NodeStatus {
        poll(system, Duration::from_mins(minute), 1).unwrap();
        NodeStatus::read(&system.root).unwrap()
    }

    #[test]
    fn a_step_that_is_retried_for_changing_reasons_is_mailed_once() {
        let tree = node();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        for (minute, progress, reason, steps, is_overdue, mails) in [
            (0, Waiting, Some("no Master"), [Done, Failed], false, 0),
            (4, Working, None, [Working, Failed], false, 0),
            (5, Waiting, Some("refused"), [Done, Failed], true, 1),
            (6, Working, None, [Working, Failed], false, 1),
            (900, Waiting, Some("no Master"), [Done, Failed], true, 1),
            (901, Done, None, [Done, Done], false, 1),
            (902, Waiting, Some("no Master"), [Done, Failed], false, 1),
            (907, Waiting, Some("no Master"), [Done, Failed], true, 2),
        ] {
            set_stage(&system.root, progress, reason, &steps);
            let overdue = status_at(&system, minute).overdue;
            assert_eq!(
                (overdue.is_some(), fake.lines().len()),
                (is_overdue, mails),
                "minute {minute}"
            );
        }
    }

    #[test]
    fn a_step_that_keeps_failing_is_shown_but_gets_no_second_kind_of_mail() {
        let tree = node();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        set_stage(&system.root, Failed, Some("broken"), &[Failed]);
        status_at(&system, 0);
        assert_eq!(
            status_at(&system, 9).overdue.unwrap(),
            "\"format\" is not done after 9 minutes: broken"
        );

        set_stage(&system.root, Working, None, &[Working]);
        status_at(&system, 10);
        assert_eq!(fake.lines(), [""; 0]);
    }

    #[test]
    fn a_pending_stage_names_the_service_that_is_starting() {
        let tree = node();
        let root = tree.root();
        let wanted = "it waits for the start of pveproxy";
        set_stage(&root, Pending, None, &[]);
        files::write(
            &root.path("/proc/7/cmdline"),
            "/bin/sh\0/etc/rc2.d/S20pveproxy\0start\0",
            0o644,
        )
        .unwrap();
        assert_eq!(
            status_at(&Fake::default().on(tree.root()), 0)
                .error
                .unwrap(),
            wanted
        );

        cias_platform::testing::mark_as_pve9(&root);
        let fake = Pve9Fake::default().prints(
            "systemctl list-units --state=activating",
            "pveproxy.service loaded activating start-pre start PVE API Proxy Server\n",
        );
        let overdue = status_at(&fake.on(tree.root()), 5).overdue.unwrap();
        assert!(overdue.ends_with(wanted), "{overdue}");
    }
}
