// obsolete
#![expect(
    clippy::disallowed_methods,
    reason = "a lost line of the log changes nothing"
)]

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::{text, wait};

/// The log file of `cias run` and most other commands.
pub const FILE: &str = "/var/log/cias/firstboot.log";

/// How long the disk may take for [`Log::sync`].
const SYNC: Duration = Duration::from_secs(3);

/// A log. Secrets never get here: the runner keeps standard input out of its lines.
pub(crate) static FORWARD: Log = Log {
    file: None,
    quiet: false,
};

#[derive(Debug, Default)]
pub struct Log {
    file: Option<Mutex<File>>,
    quiet: bool,
}

impl Log {
    /// Writes to standard error only.
    pub fn stderr() -> Self {
        Self::default()
    }

    /// Appends to the file at `path` too, which only root can read.
    pub fn to_file(path: &Path) -> Result<Self> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)
            .with_context(|| format!("opening {}", path.display()))?;
        Ok(Self {
            file: Some(Mutex::new(file)),
            quiet: false,
        })
    }

    /// Keeps nothing, for tests and for `cias plan`, whose commands only read.
    pub fn silent() -> Self {
        Self {
            file: None,
            quiet: true,
        }
    }

    /// Tells a person: standard error and the file.
    pub fn say(&self, line: &str) {
        if self.file.is_none() && !self.quiet {
            return log::info!("{line}");
        }
        if !self.quiet {
            eprintln!("cias: {}", text::message(line));
        }
        self.note(line);
    }

    /// Notes a detail, such as a command: the file only.
    pub fn note(&self, line: &str) {
        if self.file.is_none() && !self.quiet {
            return log::debug!("{line}");
        }
        let Some(file) = &self.file else { return };
        let stamp = humantime::format_rfc3339_seconds(SystemTime::now());
        let mut file = file
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        // One write for each line, so that lines of two processes never mix; a full disk must not stop the
        // work.
        let _ = file.write_all(format!("{stamp} {}\n", text::line(line)).as_bytes());
    }

    /// Puts the lines so far onto the disk, for a restart that writes nothing out. A disk that fails or hangs
    /// must not stop that restart.
    pub fn sync(&self) {
        crate::logging::sync();
        let Some(file) = &self.file else { return };
        let copy = file
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .try_clone();
        wait::within(SYNC, move || copy?.sync_data());
    }
}
