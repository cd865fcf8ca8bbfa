//! Secrets that the user names on the command line or in the environment, as a CI job does.

use std::fmt;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use super::shown::escape_invisible;
use super::source::{self, MAX_SITE_BYTES, TextFile};

/// The text of a secrets file, which replaces `site.secrets_file`. It is read once, so that one
/// pipe can serve several loads.
#[derive(Clone)]
pub struct GivenSecrets {
    /// What findings show in place of a file name.
    pub(super) name: String,
    pub(super) content: TextFile,
    /// Set if other users can read the file.
    pub(super) warning: Option<String>,
}

impl fmt::Debug for GivenSecrets {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("GivenSecrets")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl GivenSecrets {
    /// Reads a file or a pipe at any path. `-` is standard input.
    pub fn from_path(path: &Path) -> Result<Self> {
        if path == Path::new("-") || path == Path::new("/dev/stdin") {
            return Self::from_stdin();
        }

        let name = path.display().to_string();
        refuse_secrets_as_name(&name, "the path of their file")?;

        if path
            .metadata()
            .is_ok_and(|found| found.file_type().is_fifo())
        {
            let pipe = File::open(path).map_err(|error| unreadable(&name, &error))?;
            return Self::from_stream(&name, pipe);
        }

        let content = source::read(path).map_err(|problem| unusable(&name, &problem))?;
        let warning = (content.is_shared() && !content.is_read_only).then(|| {
            escape_invisible(&format!(
                "{name}: has mode {:04o}, so other users may read the secrets: {}",
                content.mode,
                cias_host::modes::privacy_advice(path)
            ))
        });
        Ok(Self {
            name,
            content,
            warning,
        })
    }

    /// Takes the text in the environment variable `variable`.
    pub fn from_environment(variable: &str) -> Result<Self> {
        refuse_secrets_as_name(variable, "the name of their variable")?;

        let name = format!("${variable}");
        match std::env::var_os(variable) {
            Some(text) if !text.is_empty() => Self::from_bytes(&name, text.as_bytes()),
            // A CI service sets the variable to nothing if the job may not see the secret.
            Some(_) => Err(unusable(&name, "is empty")),
            None => Err(unusable(&name, "is not set")),
        }
    }

    /// Takes the contents of a secrets file. Findings show `name` in place of a file name.
    pub fn from_bytes(name: &str, bytes: &[u8]) -> Result<Self> {
        if bytes.len() > MAX_SITE_BYTES {
            let problem = format!("has more than {MAX_SITE_BYTES} bytes");
            return Err(unusable(name, &problem));
        }
        Ok(Self {
            name: name.to_owned(),
            content: TextFile::from_bytes(bytes),
            warning: None,
        })
    }

    fn from_stdin() -> Result<Self> {
        let name = "(standard input)";
        let stdin = std::io::stdin();
        if stdin.is_terminal() {
            return Err(unusable(name, "is a terminal"));
        }
        Self::from_stream(name, stdin)
    }

    fn from_stream(name: &str, stream: impl Read) -> Result<Self> {
        let mut bytes = Vec::new();
        stream
            .take(MAX_SITE_BYTES as u64 + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| unreadable(name, &error))?;
        Self::from_bytes(name, &bytes)
    }
}

/// Keeps the secrets out of the job's log when they are passed in place of their name.
fn refuse_secrets_as_name(name: &str, wanted: &str) -> Result<()> {
    let marks = ["\n", "[site", "PRIVATE KEY"];
    if marks.iter().any(|mark| name.contains(mark)) {
        return Err(ErrorClass::BadInput.error(format!(
            "the argument (not shown) looks like the secrets themselves: give {wanted}"
        )));
    }
    Ok(())
}

fn unreadable(name: &str, error: &std::io::Error) -> anyhow::Error {
    unusable(name, &format!("can't be read ({error})"))
}

fn unusable(name: &str, problem: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "{} {problem}: give the text of a secrets file, as `cias-builder init --secrets NAME` \
         writes it",
        escape_invisible(name)
    ))
}
