//! Stand-in: records calls and answers from a script instead of running anything. For tests only.

use std::io::BufReader;
use std::marker::PhantomData;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;

use super::host::needless;
use super::{Cancel, Command, Dialog, Output, Runner, table};
use crate::outcome::Class;
use crate::system::{Sysroot, System};

type Action = Box<dyn Fn() + Send + Sync>;
type Answer = Box<dyn Fn(&str) -> Output + Send + Sync>;
type Speaker = Arc<dyn Fn(UnixStream) + Send + Sync>;

/// Names the table against which a [`FakeRunner`] checks calls.
pub trait ProgramTable: Sync {
    const ROWS: &'static [table::Row];
}

/// The few programs that the tests of this crate call through a fake.
#[cfg(test)]
#[derive(Default)]
pub struct TestPrograms;

#[cfg(test)]
impl ProgramTable for TestPrograms {
    const ROWS: &'static [table::Row] = &[
        test_row("ethtool", &["-P"]),
        test_row("modprobe", &["-q", "-r"]),
    ];
}

#[cfg(test)]
const fn test_row(program: &'static str, options: &'static [&'static str]) -> table::Row {
    table::Row {
        program,
        package: "",
        version: "",
        options,
        values: &[],
        source: "",
    }
}

#[cfg(test)]
pub type Fake = FakeRunner<TestPrograms>;

/// Answers each call by the first rule whose beginning fits its line; calls without a rule succeed in
/// silence. Calls outside the table are errors, as on the real machine. No time passes.
#[derive(Default)]
pub struct FakeRunner<T> {
    table: PhantomData<T>,
    rules: Vec<(String, i32, String, String)>,
    deeds: Vec<(String, Action)>,
    answers: Vec<(String, Answer)>,
    speaker: Option<Speaker>,
    lines: Mutex<Vec<String>>,
    rested: Mutex<Duration>,
    cut: Option<usize>,
    cut_after: Option<String>,
    is_cut: AtomicBool,
    hangs: Option<String>,
}

impl<T: ProgramTable> FakeRunner<T> {
    /// What a step may touch: these files, and these commands.
    pub fn on(&self, root: Sysroot) -> System<'_> {
        System::new(root, self)
    }

    /// Calls whose line begins with `line` print `stdout`.
    pub fn prints(mut self, line: &str, stdout: &str) -> Self {
        self.rules
            .push((line.into(), 0, stdout.into(), String::new()));
        self
    }

    /// Calls whose line begins with `line` end with `code` and print `stderr`.
    pub fn fails(mut self, line: &str, code: i32, stderr: &str) -> Self {
        self.rules
            .push((line.into(), code, String::new(), stderr.into()));
        self
    }

    /// Calls whose line begins with `line` also run `deed`, which may change the machine.
    pub fn does(mut self, line: &str, deed: impl Fn() + Send + Sync + 'static) -> Self {
        self.deeds.push((line.into(), Box::new(deed)));
        self
    }

    /// Calls whose line begins with `line` and that have no rule get the output that `answer` makes of the
    /// line.
    pub fn answers(
        mut self,
        line: &str,
        answer: impl Fn(&str) -> Output + Send + Sync + 'static,
    ) -> Self {
        self.answers.push((line.into(), Box::new(answer)));
        self
    }

    /// The other side of every conversation.
    pub fn speaks(mut self, speaker: impl Fn(UnixStream) + Send + Sync + 'static) -> Self {
        self.speaker = Some(Arc::new(speaker));
        self
    }

    /// Cuts the power: `point` 0 is before the first call, 1 after it, 2 before the second, and so on. All
    /// later calls fail.
    pub fn cut_at(mut self, point: usize) -> Self {
        self.cut = Some(point);
        self
    }

    /// Cuts the power once the first call whose line begins with `line` has done its work.
    pub fn cut_after(mut self, line: &str) -> Self {
        self.cut_after = Some(line.into());
        self
    }

    /// The call whose line begins with `line` hangs until [`Command::until`] ends it.
    pub fn hangs(mut self, line: &str) -> Self {
        self.hangs = Some(line.into());
        self
    }

    fn pass(&self, point: usize) -> Result<()> {
        if self.cut.is_some_and(|cut| point >= cut) || self.is_cut.load(Ordering::SeqCst) {
            return Err(Class::Interrupted.error("the power is gone"));
        }
        Ok(())
    }

    /// The lines of all calls so far.
    pub fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }

    /// The sum of all pauses.
    pub fn rested(&self) -> Duration {
        *self.rested.lock().unwrap()
    }

    fn record(&self, call: &Command) -> Result<String> {
        table::check(T::ROWS, call)?;
        let line = call.line();
        let count = {
            let mut lines = self.lines.lock().unwrap();
            lines.push(line.clone());
            lines.len() - 1
        };
        self.pass(2 * count)?;
        for (_, deed) in self
            .deeds
            .iter()
            .filter(|(start, _)| line.starts_with(start))
        {
            deed();
        }
        if self
            .cut_after
            .as_ref()
            .is_some_and(|start| line.starts_with(start))
        {
            self.is_cut.store(true, Ordering::SeqCst);
        }
        self.pass(2 * count + 1)?;
        Ok(line)
    }

    fn answer(&self, line: &str) -> Output {
        let rule = self.rules.iter().find(|rule| line.starts_with(&rule.0));
        let made = || {
            let answer = self
                .answers
                .iter()
                .find(|answer| line.starts_with(&answer.0));
            answer.map_or_else(Output::default, |(_, answer)| answer(line))
        };
        rule.map_or_else(made, |(_, code, stdout, stderr)| Output {
            code: *code,
            stdout: stdout.clone(),
            stderr: stderr.clone(),
        })
    }
}

impl<T: ProgramTable> Runner for FakeRunner<T> {
    fn output(&self, call: &Command) -> Result<Output> {
        let line = self.record(call)?;
        if self
            .hangs
            .as_ref()
            .is_some_and(|hangs| line.starts_with(hangs))
        {
            let (gone, why) = call.until.clone().unwrap_or_default();
            assert!(
                gone.sleep(Duration::from_secs(30)),
                "`{line}` hangs for ever"
            );
            return Err(needless(why));
        }
        Ok(self.answer(&line))
    }

    fn converse(&self, call: &Command) -> Result<Dialog> {
        let line = self.record(call)?;
        let (ours, theirs) = UnixStream::pair()?;
        let speaker = self.speaker.clone();
        let gone = Cancel::default();
        let tell = gone.clone();
        let speaking = std::thread::spawn(move || {
            let said = speaker.map(|speak| speak(theirs));
            tell.ask();
            said
        });
        let output = BufReader::new(ours.try_clone()?);
        let answer = self.answer(&line);
        Ok(Dialog::new(ours.try_clone()?, output, gone, move || {
            ours.shutdown(std::net::Shutdown::Both)?;
            speaking
                .join()
                .map_err(|_| anyhow::anyhow!("the other side panicked"))?;
            Ok(answer)
        }))
    }

    fn now(&self) -> Duration {
        self.rested()
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        *self.rested.lock().unwrap() += pause;
        Ok(())
    }
}
