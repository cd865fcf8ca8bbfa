//! Lets a test read what it has logged.

use tempfile::NamedTempFile;

use crate::logging::{self, LogScope};

/// Collects the log lines of the calling thread until it is dropped.
pub struct CapturedLog {
    _scope: LogScope,
    file: NamedTempFile,
}

impl CapturedLog {
    pub fn start() -> Self {
        let file = NamedTempFile::new().unwrap();
        Self {
            _scope: logging::to_file(file.path()).unwrap(),
            file,
        }
    }

    /// The log as it is on disk, with time stamps.
    pub fn text(&self) -> String {
        std::fs::read_to_string(self.file.path()).unwrap()
    }

    /// The lines without their time stamps, such as `warning: no carrier`.
    pub fn lines(&self) -> Vec<String> {
        self.text()
            .lines()
            .map(|line| line.split_once(' ').unwrap().1.to_owned())
            .collect()
    }
}
