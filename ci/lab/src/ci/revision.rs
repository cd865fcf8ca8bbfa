//! Which sources a job has tested, according to git.

use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::SHARED_RESULTS;
use crate::harness::workstation::{path_arg, run_script};

/// Hashes the working tree without its documents and the file `$2`, in the new index `$3`.
const HASH_SOURCES: &str = "export GIT_INDEX_FILE=$3 && git add --all -- . ':!docs' ':!*.md' \":!$2\" \
    && git write-tree | cut -c -12";

/// A state of the working tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Revision {
    pub(super) commit: String,
    /// A hash of everything but the documents, whether it is committed or not.
    pub(super) sources: String,
}

impl Revision {
    pub(super) fn of(repository: &Path) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let index = path_arg(&directory.path().join("index"));
        Ok(Self {
            commit: run_in(repository, "git rev-parse HEAD | cut -c -8", &[])?,
            sources: run_in(repository, HASH_SOURCES, &[SHARED_RESULTS, &index])?,
        })
    }
}

/// The commit `first` and its descendants up to HEAD, as [`Revision::commit`] names them.
pub(super) fn commits_since(repository: &Path, first: &str) -> Result<Vec<String>> {
    let script = "{ git rev-parse --verify \"$2^{commit}\" && git rev-list --ancestry-path \"$2..HEAD\"; } | cut -c -8";
    let commits = run_in(repository, script, &[first])?;
    Ok(commits.lines().map(str::to_owned).collect())
}

/// The day of the last commit.
pub(super) fn commit_date(repository: &Path) -> Result<String> {
    run_in(repository, "git log -1 --format=%cs", &[])
}

/// Runs `script` in `repository`, with `args` from `$2` on.
fn run_in(repository: &Path, script: &str, args: &[&str]) -> Result<String> {
    let repository = path_arg(repository);
    let args = [&[repository.as_str()], args].concat();
    let output = run_script(&format!("cd \"$1\" && {script}"), &args)?;
    Ok(output.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: &str =
        "git add --all && git -c user.name=lab -c user.email=lab@example.com commit -qm change";

    #[test]
    fn only_a_change_of_code_gives_other_sources() {
        cias_host::needs_program!("git");
        let directory = tempfile::tempdir().unwrap();
        let repository = directory.path();
        let after = |script: &str| {
            run_in(repository, script, &[]).unwrap();
            Revision::of(repository).unwrap()
        };

        let first = after(&format!(
            "git init -q && mkdir ci docs && touch main.rs && {COMMIT}"
        ));
        let documented = after(&format!(
            "touch ci/README.md docs/a.svg {SHARED_RESULTS} && {COMMIT}"
        ));
        assert_eq!(documented.sources, first.sources);

        let edited = after("echo change >main.rs");
        assert_ne!(edited.sources, first.sources);
        let committed = after(COMMIT);
        assert_eq!(committed.sources, edited.sources);

        let since = commits_since(repository, "HEAD~").unwrap();
        assert_eq!(since, [documented.commit, committed.commit]);
        assert!(commits_since(repository, "unknown").is_err());
    }
}
