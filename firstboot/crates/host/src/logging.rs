//! The sink behind the `log` macros: standard error, and a file that outlives the boot.
//!
//! | level     | standard error     | file |
//! |-----------|--------------------|------|
//! | `error!`  | always             | yes  |
//! | `warn!`   | always             | yes  |
//! | `info!`   | unless `--quiet`   | yes  |
//! | `debug!`  | with `--verbose`   | yes  |
//!
//! A program calls [`init`] once, and a command that keeps a log calls [`to_file`]. Secrets must
//! never be logged; the runner keeps a command's standard input out of its lines.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::marker::PhantomData;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use log::{Level, LevelFilter, Metadata, Record};

use crate::colour::Palette;
use crate::{clock, files, text, wait};

/// The log file of `cias run` and most other commands.
pub const FIRSTBOOT_LOG: &str = "/var/log/cias/firstboot.log";

const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Unset in tests, which therefore print nothing and share no log file.
static PROGRAM: OnceLock<Program> = OnceLock::new();

/// Calls its second argument, which writes a line of the given level to standard error.
pub type StderrWrapper = fn(Level, &dyn Fn());

static STDERR_WRAPPER: OnceLock<StderrWrapper> = OnceLock::new();

/// The open log files, oldest first.
static OPEN_FILES: Mutex<Vec<Arc<File>>> = Mutex::new(Vec::new());

thread_local! {
    static DESTINATION: RefCell<Destination> = RefCell::default();
}

/// The options `--verbose` and `--quiet`.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Verbosity {
    /// Also print details, such as each command that is run
    #[arg(long, global = true, conflicts_with = "quiet")]
    pub verbose: bool,
    /// Print no progress messages, only results, warnings and errors
    #[arg(long, global = true)]
    pub quiet: bool,
}

impl Verbosity {
    fn stderr_level(self) -> Level {
        if self.verbose {
            Level::Debug
        } else if self.quiet {
            Level::Warn
        } else {
            Level::Info
        }
    }
}

struct Program {
    prefix: &'static str,
    stderr_level: Level,
}

/// Starts logging to standard error, where each line begins with `prefix`, such as `"cias: "`.
/// Only the first call has an effect.
pub fn init(prefix: &'static str, verbosity: Verbosity) {
    PROGRAM.get_or_init(|| Program {
        prefix,
        stderr_level: verbosity.stderr_level(),
    });
    install_sink();
}

/// Whether lines of this level appear on standard error. Progress bars follow [`Level::Info`].
pub fn is_shown(level: Level) -> bool {
    PROGRAM
        .get()
        .is_some_and(|program| level <= program.stderr_level)
}

/// Appends the calling thread's lines to `path`, which only root can read, until the scope is
/// dropped. Threads without a scope of their own write to the oldest file that is still open, so a
/// daemon calls this once for all its threads.
#[expect(clippy::disallowed_methods, reason = "a lost log line changes nothing")]
pub fn to_file(path: &Path) -> Result<LogScope> {
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("opening {}", path.display()))?;
    let file = Arc::new(file);
    open_files().push(Arc::clone(&file));

    let mut scope = Destination::File(Arc::downgrade(&file)).enter();
    scope.opened = Some(file);
    Ok(scope)
}

/// Sends the calling thread's lines to its own log file, or else to the oldest open one, even if
/// the thread is muted. Returns `None` if no file is open.
pub(crate) fn to_open_file() -> Option<LogScope> {
    let own = Destination::current().file();
    let file = own.or_else(|| Destination::OldestFile.file())?;
    Some(Destination::File(Arc::downgrade(&file)).enter())
}

/// Hides the calling thread's lines until the scope is dropped, except from `--verbose`. This is
/// for dry runs and periodic checks that share their code with the real work.
pub fn mute() -> LogScope {
    Destination::Muted.enter()
}

/// Writes an error to the file only, because the caller returns it and it is printed on exit.
pub fn record_error(message: &str) {
    append(&Destination::current(), Level::Error, message);
}

/// As [`record_error`], for the failure of work that is tried again or can be done without.
pub fn record_if_failed<T>(result: Result<T>) {
    if let Err(error) = result {
        record_error(&format!("{error:#}"));
    }
}

/// Writes a warning to the file only, for work whose standard error is the console or a peer.
pub fn record_warning(message: &str) {
    append(&Destination::current(), Level::Warn, message);
}

/// Flushes the log file to disk before a reset that would lose it. A failing or hanging disk must
/// not hold up that reset, so the result is ignored.
pub fn sync() {
    if let Some(file) = Destination::current().file() {
        wait::within(SYNC_TIMEOUT, move || files::sync_file(&file));
    }
}

/// Where a thread's lines go. A worker thread enters the destination of the thread that spawned it.
#[derive(Clone, Debug, Default)]
pub enum Destination {
    #[default]
    OldestFile,
    /// Only the scope that opened the file keeps it open. A worker that hangs must not, since an
    /// open file prevents the read-only remount at shutdown.
    File(Weak<File>),
    Muted,
}

impl Destination {
    pub fn current() -> Self {
        DESTINATION.with_borrow(Self::clone)
    }

    pub fn enter(self) -> LogScope {
        install_sink();
        LogScope {
            previous: DESTINATION.replace(self),
            opened: None,
            not_send: PhantomData,
        }
    }

    fn file(&self) -> Option<Arc<File>> {
        match self {
            Self::File(file) => file.upgrade(),
            Self::OldestFile if PROGRAM.get().is_some() => open_files().first().cloned(),
            Self::OldestFile | Self::Muted => None,
        }
    }
}

/// Restores the thread's previous [`Destination`] when dropped.
#[derive(Debug)]
#[must_use = "the scope ends when it is dropped"]
pub struct LogScope {
    previous: Destination,
    opened: Option<Arc<File>>,
    not_send: PhantomData<*const ()>,
}

impl Drop for LogScope {
    fn drop(&mut self) {
        DESTINATION.set(std::mem::take(&mut self.previous));
        if let Some(opened) = &self.opened {
            open_files().retain(|file| !Arc::ptr_eq(file, opened));
        }
    }
}

fn open_files() -> MutexGuard<'static, Vec<Arc<File>>> {
    OPEN_FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn install_sink() {
    // This fails only if the sink is already installed.
    if log::set_logger(&Sink).is_ok() {
        log::set_max_level(LevelFilter::Debug);
    }
}

struct Sink;

impl log::Log for Sink {
    fn enabled(&self, metadata: &Metadata) -> bool {
        metadata.level() <= Level::Debug
    }

    fn log(&self, record: &Record) {
        let message = record.args().to_string();
        let destination = Destination::current();
        let visibility = match destination {
            Destination::Muted => Level::Debug,
            _ => record.level(),
        };

        if is_shown(visibility) {
            print(record.level(), &message);
        }
        append(&destination, record.level(), &message);
    }

    fn flush(&self) {}
}

fn label(level: Level) -> &'static str {
    match level {
        Level::Error => "error:",
        Level::Warn => "warning:",
        Level::Info => "info:",
        Level::Debug | Level::Trace => "debug:",
    }
}

fn print(level: Level, message: &str) {
    let prefix = PROGRAM.get().map_or("", |program| program.prefix);
    let message = text::message(message);
    let label = label(level);
    let line = match level {
        Level::Error => format!("{prefix}{} {message}\n", Palette::stderr().error(label)),
        Level::Warn => format!("{prefix}{} {message}\n", Palette::stderr().warning(label)),
        Level::Info => format!("{prefix}{message}\n"),
        Level::Debug | Level::Trace => format!("{prefix}{label} {message}\n"),
    };
    write_stderr(level, &line);
}

/// Lets a program take its progress bar off the screen while a line is printed. Only the first call
/// has an effect.
pub fn wrap_stderr(wrapper: StderrWrapper) {
    STDERR_WRAPPER.get_or_init(|| wrapper);
}

/// Writes whole lines in one piece, so that nothing from another thread lands in between.
pub fn write_stderr(level: Level, lines: &str) {
    let write = || {
        // A closed standard error must not stop the work.
        let _ = std::io::stderr().write_all(lines.as_bytes());
    };
    match STDERR_WRAPPER.get() {
        Some(wrapper) => wrapper(level, &write),
        None => write(),
    }
}

fn append(destination: &Destination, level: Level, message: &str) {
    let Some(file) = destination.file() else {
        return;
    };
    let time = clock::timestamp();
    let line = format!("{time} {} {}\n", label(level), text::line(message));
    // One write for each line keeps the lines of different threads and processes apart. A full disk
    // must not stop the work.
    let _ = file.as_ref().write_all(line.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::testing::CapturedLog;

    #[test]
    fn a_message_cannot_forge_a_second_line() {
        let captured = CapturedLog::start();
        log::debug!("found a\n2001-01-01T10:00:00Z enrol: n has joined\u{1b}[2J");
        assert_eq!(
            captured.lines(),
            ["debug: found a\\n2001-01-01T10:00:00Z enrol: n has joined\\u{1b}[2J"]
        );
    }

    #[test]
    fn the_file_is_appended_to_and_only_its_owner_can_read_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("firstboot.log");
        for line in ["one", "two"] {
            let _log = to_file(&path).unwrap();
            log::info!("{line}");
        }

        assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 2);
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    #[test]
    fn a_worker_that_outlives_the_scope_does_not_keep_the_file_open() {
        let captured = CapturedLog::start();
        let inherited = Destination::current();
        assert!(inherited.file().is_some());

        drop(captured);
        assert!(inherited.file().is_none());
    }
    #[test]
    fn the_innermost_scope_gets_the_line() {
        let outer = CapturedLog::start();
        log::warn!("before");
        {
            let inner = CapturedLog::start();
            record_error("inside");
            let _muted = mute();
            log::error!("hidden");
            assert_eq!(inner.lines(), ["error: inside"]);
        }
        log::info!("after");
        assert_eq!(outer.lines(), ["warning: before", "info: after"]);
    }
}
