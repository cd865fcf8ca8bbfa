//! The exit codes of the stand-ins for Perl programs. A Perl program that dies exits with whatever
//! `errno` holds at that moment, so the code says nothing about the cause. The stand-ins use the
//! recorded code where there is a recording (tests/transcripts), and 255 elsewhere.

use std::fmt;

use nix::errno::Errno;

/// An error that ends the program with a certain exit code.
#[derive(Debug)]
struct ExitError {
    code: u8,
    message: String,
}

impl fmt::Display for ExitError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for ExitError {}

/// An error with this exit code, like Perl's `die`.
pub fn die(code: u8, message: impl Into<String>) -> anyhow::Error {
    anyhow::Error::new(ExitError {
        code,
        message: message.into(),
    })
}

/// The exit code of a program that ends with this error.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    error
        .downcast_ref::<ExitError>()
        .map_or(255, |failure| failure.code)
}

/// The text of Perl's `$!`.
pub fn strerror(error: &std::io::Error) -> String {
    error.raw_os_error().map_or_else(
        || error.to_string(),
        |code| Errno::from_raw(code).desc().to_owned(),
    )
}
