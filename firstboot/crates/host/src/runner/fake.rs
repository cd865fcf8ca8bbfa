//! A runner for tests, which records commands and answers from rules instead of running anything.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    clippy::return_self_not_must_use,
    reason = "only tests use this"
)]

use std::io::BufReader;
use std::marker::PhantomData;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;

use super::host::cancelled_because;
use super::{CancelToken, Command, Output, Runner, RunningCommand, table};
use crate::outcome::ErrorClass;
use crate::system::{Sysroot, System};

type SideEffect = Box<dyn Fn() + Send + Sync>;
type ComputedOutput = Box<dyn Fn(&str) -> Output + Send + Sync>;
type DialogPeer = Arc<dyn Fn(UnixStream) + Send + Sync>;

/// Names the table against which a [`FakeRunner`] checks calls.
pub trait ProgramTable: Sync {
    fn rows() -> &'static [table::ProgramSpec];
}

/// The few programs that the tests of this crate call through a fake.
#[cfg(test)]
#[derive(Default)]
pub struct TestPrograms;

#[cfg(test)]
impl ProgramTable for TestPrograms {
    fn rows() -> &'static [table::ProgramSpec] {
        const TEXT: &str = "ethtool\n -P\nmodprobe\n -q -r";
        static ROWS: std::sync::OnceLock<Vec<table::ProgramSpec>> = std::sync::OnceLock::new();
        ROWS.get_or_init(|| table::parse(TEXT))
    }
}

#[cfg(test)]
pub type Fake = FakeRunner<TestPrograms>;

/// Answers each command by the first rule whose prefix matches its line; without a rule it succeeds
/// silently. Commands outside the table are errors, as on a node. Time passes only in `sleep`.
#[derive(Default)]
pub struct FakeRunner<T> {
    table: PhantomData<T>,
    rules: Vec<(String, Output)>,
    side_effects: Vec<(String, SideEffect)>,
    answers: Vec<(String, ComputedOutput)>,
    speaker: Option<DialogPeer>,
    lines: Mutex<Vec<String>>,
    slept: Mutex<Duration>,
    cut: Option<usize>,
    cut_after: Option<String>,
    is_cut: AtomicBool,
    hangs: Option<String>,
}

impl<T: ProgramTable> FakeRunner<T> {
    /// A system with the files of `root` and this runner.
    pub fn on(&self, root: Sysroot) -> System<'_> {
        System::new(root, self)
    }

    /// Commands that begin with `line` print `stdout`.
    pub fn prints(mut self, line: &str, stdout: &str) -> Self {
        let output = Output {
            stdout: stdout.into(),
            ..Output::default()
        };
        self.rules.push((line.into(), output));
        self
    }

    /// Commands that begin with `line` exit with `code` and print `stderr`.
    pub fn fails(mut self, line: &str, code: i32, stderr: &str) -> Self {
        let output = Output {
            code,
            stdout: String::new(),
            stderr: stderr.into(),
        };
        self.rules.push((line.into(), output));
        self
    }

    /// Commands that begin with `line` also run `effect`, which may change the machine.
    pub fn does(mut self, line: &str, effect: impl Fn() + Send + Sync + 'static) -> Self {
        self.side_effects.push((line.into(), Box::new(effect)));
        self
    }

    /// Commands that begin with `line` and have no fixed rule get the output that `answer`
    /// computes.
    pub fn answers(
        mut self,
        line: &str,
        answer: impl Fn(&str) -> Output + Send + Sync + 'static,
    ) -> Self {
        self.answers.push((line.into(), Box::new(answer)));
        self
    }

    /// Plays the command's side of every [`RunningCommand`].
    pub fn speaks(mut self, speaker: impl Fn(UnixStream) + Send + Sync + 'static) -> Self {
        self.speaker = Some(Arc::new(speaker));
        self
    }

    /// Cuts the power: `point` 0 is before the first command, 1 after it, 2 before the second, and
    /// so on. All later commands fail.
    pub fn cut_at(mut self, point: usize) -> Self {
        self.cut = Some(point);
        self
    }

    /// Cuts the power once the first command that begins with `line` has done its work.
    pub fn cut_after(mut self, line: &str) -> Self {
        self.cut_after = Some(line.into());
        self
    }

    /// A command that begins with `line` hangs until [`Command::cancelled_by`] ends it.
    pub fn hangs(mut self, line: &str) -> Self {
        self.hangs = Some(line.into());
        self
    }

    fn check_power(&self, point: usize) -> Result<()> {
        if self.cut.is_some_and(|cut| point >= cut) || self.is_cut.load(Ordering::SeqCst) {
            return Err(ErrorClass::Interrupted.error("the power is gone"));
        }
        Ok(())
    }

    /// The lines of all commands so far.
    pub fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }

    /// The sum of all pauses.
    pub fn time_slept(&self) -> Duration {
        *self.slept.lock().unwrap()
    }

    fn record(&self, command: &Command) -> Result<String> {
        table::check_command(T::rows(), command)?;
        let line = command.line();
        let index = {
            let mut lines = self.lines.lock().unwrap();
            lines.push(line.clone());
            lines.len() - 1
        };

        self.check_power(2 * index)?;
        for (_, effect) in self
            .side_effects
            .iter()
            .filter(|(prefix, _)| line.starts_with(prefix))
        {
            effect();
        }
        if self
            .cut_after
            .as_ref()
            .is_some_and(|prefix| line.starts_with(prefix))
        {
            self.is_cut.store(true, Ordering::SeqCst);
        }
        self.check_power(2 * index + 1)?;
        Ok(line)
    }

    fn answer(&self, line: &str) -> Output {
        if let Some((_, output)) = self
            .rules
            .iter()
            .find(|(prefix, _)| line.starts_with(prefix))
        {
            return output.clone();
        }

        match self
            .answers
            .iter()
            .find(|(prefix, _)| line.starts_with(prefix))
        {
            Some((_, answer)) => answer(line),
            None => Output::default(),
        }
    }
}

impl<T: ProgramTable> Runner for FakeRunner<T> {
    fn output(&self, command: &Command) -> Result<Output> {
        let line = self.record(command)?;
        if self
            .hangs
            .as_ref()
            .is_some_and(|hangs| line.starts_with(hangs))
        {
            let (token, reason) = command.cancellation.clone().unwrap_or_default();
            assert!(
                token.sleep(Duration::from_secs(30)),
                "`{line}` hangs for ever"
            );
            return Err(cancelled_because(reason));
        }
        Ok(self.answer(&line))
    }

    fn converse(&self, command: &Command) -> Result<RunningCommand> {
        let line = self.record(command)?;
        let (ours, theirs) = UnixStream::pair()?;
        let speaker = self.speaker.clone();
        let exited = CancelToken::default();
        let on_exit = exited.clone();
        let speaking = std::thread::spawn(move || {
            match speaker {
                Some(speak) => speak(theirs),
                None => drop(theirs),
            }
            on_exit.cancel();
        });

        let output = BufReader::new(ours.try_clone()?);
        let answer = self.answer(&line);
        Ok(RunningCommand::new(
            ours.try_clone()?,
            output,
            exited,
            move || {
                ours.shutdown(std::net::Shutdown::Both)?;
                speaking
                    .join()
                    .map_err(|_| anyhow::anyhow!("the other side panicked"))?;
                Ok(answer)
            },
        ))
    }

    fn now(&self) -> Duration {
        self.time_slept()
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        *self.slept.lock().unwrap() += pause;
        Ok(())
    }
}
