//! Reports a panic with a backtrace, in the log and on standard error.

use std::backtrace::Backtrace;
use std::panic::PanicHookInfo;
use std::path::Path;

use nix::unistd::alarm;

use crate::logging;
use crate::system::Sysroot;

/// Gets the report of a command that has no log file open.
const CRASH_LOG: &str = "/var/log/cias/crash.log";

/// The other threads run on during the report. So if the disk or the console hangs, `SIGALRM` ends
/// the process after this time, and init restarts a daemon.
const REPORT_TIMEOUT_SECONDS: u32 = 5;

/// Has each later panic of this process reported, whatever `RUST_BACKTRACE` says.
pub fn report_panics(root: &Sysroot) {
    let crash_log = root.path(CRASH_LOG);
    std::panic::set_hook(Box::new(move |panic| {
        alarm::set(REPORT_TIMEOUT_SECONDS);
        report(panic, &crash_log);
        alarm::cancel();
    }));
}

fn report(panic: &PanicHookInfo, crash_log: &Path) {
    // Only root can write a log. Other users still get standard error.
    let _log = logging::to_open_file().or_else(|| logging::to_file(crash_log).ok());

    // The reason goes first, because the names of the functions have to be read from the disk.
    write_lines(&format!(
        "CIAS {} crashed; please report this with the bundle of `cias support`\n\
         thread {} of process {} {panic}\n",
        env!("CARGO_PKG_VERSION"),
        std::thread::current().name().unwrap_or("without a name"),
        std::process::id()
    ));
    // This format has the addresses, which are all that is left if the program has been replaced.
    write_lines(&format!("{:#}", Backtrace::force_capture()));
}

fn write_lines(text: &str) {
    for line in text.lines() {
        logging::record_error(line);
    }
    logging::write_stderr(log::Level::Error, &crate::text::lines(text));
}
