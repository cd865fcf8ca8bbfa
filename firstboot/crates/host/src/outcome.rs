//! How a command ends: classes of errors and the exit codes that go with them.
//!
//! Errors travel as [`anyhow::Error`]. An [`ErrorClass`] in the chain decides the exit code; an
//! error without one is [`ErrorClass::Failed`].

use std::ffi::OsString;
use std::fmt;
use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::colour::Palette;
use super::text;

/// The exit codes, for `--help`.
pub const EXIT_CODES_HELP: &str = "Exit codes: 0 done, 1 failed, 2 usage, 3 bad input, 4 missing tool,\n\
                              5 refused for safety, 6 try later, 7 differs, 130 interrupted.\n\
                              With --json an error is {\"error\": {\"class\", \"code\", \"message\"}}.";

/// Whether a JSON document, such as a report with findings, has already been printed.
static IS_JSON_PRINTED: AtomicBool = AtomicBool::new(false);

/// Why a command did not succeed. The numbers are the documented exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorClass {
    /// Something that should have worked did not.
    Failed = 1,
    /// The command line was wrong.
    Usage = 2,
    /// The site file, the ISO or a package is not usable.
    BadInput = 3,
    /// A required program is not installed.
    MissingTool = 4,
    /// Going on could destroy data or split the cluster.
    Refused = 5,
    /// Nothing is wrong, but it is too early: no quorum, no Master.
    TryLater = 6,
    /// A dry run has found something to change.
    Differs = 7,
    /// The user pressed Ctrl-C.
    Interrupted = 130,
}

impl ErrorClass {
    /// Classes for which a retry would fail in the same way until somebody intervenes.
    pub const PERMANENT: [Self; 4] = [
        Self::Usage,
        Self::BadInput,
        Self::MissingTool,
        Self::Refused,
    ];

    /// The class as JSON names it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Usage => "usage",
            Self::BadInput => "bad-input",
            Self::MissingTool => "missing-tool",
            Self::Refused => "refused",
            Self::TryLater => "try-later",
            Self::Differs => "differs",
            Self::Interrupted => "interrupted",
        }
    }

    /// An error of this class. `message` says what was found, what was wanted, and the remedy.
    pub fn error(self, message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(ClassifiedError {
            class: self,
            message: message.into(),
        })
    }

    /// The class of the innermost [`ErrorClass::error`] that `error` wraps.
    pub fn of(error: &anyhow::Error) -> Self {
        error
            .chain()
            .find_map(|cause| cause.downcast_ref::<ClassifiedError>())
            .map_or(ErrorClass::Failed, |found| found.class)
    }
}

/// The error of a command that does not go on, for safety.
pub fn refused(why: impl fmt::Display) -> anyhow::Error {
    ErrorClass::Refused.error(format!("refused: {why}"))
}

/// Combines the errors of independent attempts into one of [`ErrorClass::Failed`].
pub fn join_errors(results: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let failed: Vec<String> = results
        .into_iter()
        .filter_map(|result| result.err().map(|error| format!("{error:#}")))
        .collect();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(ErrorClass::Failed.error(failed.join("; ")))
    }
}

/// The reply to a request from another machine.
pub type RemoteResult<T> = Result<T, RemoteError>;

/// An error on the wire: `[exit code, message]`.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoteError(i32, String);

impl From<anyhow::Error> for RemoteError {
    fn from(error: anyhow::Error) -> Self {
        Self(ErrorClass::of(&error) as i32, format!("{error:#}"))
    }
}

impl RemoteError {
    pub fn into_error(self) -> anyhow::Error {
        self.class().error(self.1)
    }

    /// As [`Self::into_error`], with the name of the `peer` in front of the message.
    pub fn into_error_from(self, peer: &str) -> anyhow::Error {
        self.class().error(format!("{peer}: {}", self.1))
    }

    /// An interruption on the other machine is a plain failure here, as is an unknown code.
    fn class(&self) -> ErrorClass {
        ErrorClass::PERMANENT
            .into_iter()
            .chain([ErrorClass::TryLater])
            .find(|class| *class as i32 == self.0)
            .unwrap_or(ErrorClass::Failed)
    }
}

#[derive(Debug)]
struct ClassifiedError {
    class: ErrorClass,
    message: String,
}

impl fmt::Display for ClassifiedError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.message)
    }
}

impl std::error::Error for ClassifiedError {}

/// Prints the error, if any, and returns the exit code. With `--json` the error also goes to
/// standard output, unless a document has already been printed.
pub fn report_and_exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let class = ErrorClass::of(&error);
            let message = format!("{error:#}");
            let label = Palette::stderr().error("error:");
            let lines = format!("{label} {}\n", text::lines(&message));
            crate::logging::write_stderr(log::Level::Error, &lines);
            // Not filtered: JSON has its own escapes.
            print_json_error(class, &message);
            ExitCode::from(class as u8)
        }
    }
}

/// Unwraps the parsed command line. An invalid one exits as clap would, and with `--json` is also
/// reported as JSON.
pub fn parsed_or_exit<T>(result: Result<T, clap::Error>) -> T {
    result.unwrap_or_else(|error| {
        if error.use_stderr() {
            let text = error.render().to_string();
            let first_paragraph: Vec<&str> = text
                .lines()
                .take_while(|line| !line.is_empty())
                .map(str::trim)
                .collect();
            print_json_error(
                ErrorClass::Usage,
                first_paragraph.join(" ").trim_start_matches("error: "),
            );
        }
        error.exit()
    })
}

/// Records that a JSON document was printed, so that a later error does not add a second one.
pub fn mark_json_printed() {
    IS_JSON_PRINTED.store(true, Ordering::Relaxed);
}

fn print_json_error(class: ErrorClass, message: &str) {
    if !asks_for_json(std::env::args_os()) {
        return;
    }

    let was_printed = IS_JSON_PRINTED.swap(true, Ordering::Relaxed);
    if !was_printed {
        // If this fails, the exit code and standard error still report the error.
        let _ = writeln!(std::io::stdout(), "{:#}", error_document(class, message));
    }
}

fn error_document(class: ErrorClass, message: &str) -> Value {
    json!({"error": {"class": class.name(), "code": class as u8, "message": message}})
}

/// Looks for `--json` in the raw arguments, because an invalid command line has no parsed form.
fn asks_for_json(args: impl IntoIterator<Item = OsString>) -> bool {
    args.into_iter()
        .skip(1)
        .take_while(|arg| arg != "--")
        .any(|arg| arg == "--json")
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn json_is_asked_for_by_the_option_alone() {
        for (line, wanted) in [
            ("cias status --json", true),
            ("cias --json", true),
            ("cias status", false),
            ("--json status", false),
            ("cias check -- --json", false),
            ("cias check --out=--json", false),
        ] {
            assert_eq!(
                asks_for_json(line.split(' ').map(OsString::from)),
                wanted,
                "{line}"
            );
        }
    }

    #[test]
    fn a_remote_error_keeps_its_released_form_and_its_class() {
        let reply: RemoteResult<()> = Err(ErrorClass::Refused.error("in use").into());
        assert_eq!(
            serde_json::to_string(&reply).unwrap(),
            r#"{"Err":[5,"in use"]}"#
        );

        for (code, class) in [
            (5, ErrorClass::Refused),
            (6, ErrorClass::TryLater),
            (130, ErrorClass::Failed),
            (-1, ErrorClass::Failed),
        ] {
            let error = RemoteError(code, "no".into()).into_error_from("node2");
            assert_eq!(ErrorClass::of(&error), class);
            assert_eq!(error.to_string(), "node2: no");
        }
    }

    #[test]
    fn context_keeps_the_class() {
        let wrapped = Err::<(), _>(ErrorClass::Refused.error("disk in use"))
            .context("choosing a disk")
            .unwrap_err();
        assert_eq!(ErrorClass::of(&wrapped), ErrorClass::Refused);
        assert_eq!(format!("{wrapped:#}"), "choosing a disk: disk in use");
        assert_eq!(
            ErrorClass::of(&anyhow::anyhow!("plain")),
            ErrorClass::Failed
        );
    }
}
