//! Finds a mirror of Debian. An address does not prove that it is one, so each candidate is tried.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use cias_site::tables::{self, COUNTRY_TABLE_PATH};

use crate::formats::iso9660::IsoImage;

const MAX_TABLE_BYTES: u64 = 1 << 20;

/// The repositories of this host's apt that may be mirrors of Debian, the most likely first.
pub(crate) fn of_host(runner: &dyn Runner) -> Vec<String> {
    let repositories = |options: &[&str]| {
        let call = Command::new("apt-get").args(["indextargets", "--format", "$(REPO_URI)"]);
        match runner.run(&call.args(options.iter().copied())) {
            Ok(output) => output.stdout,
            Err(error) => {
                log::debug!("could not ask apt for its repositories: {error:#}");
                String::new()
            }
        }
    };

    // apt knows the label of a repository only after `apt-get update`. Before that, go by its URL,
    // although the repositories of many vendors end in the same way.
    let labelled = repositories(&["Origin: Debian", "Label: Debian"]);
    let all = repositories(&["--no-release-info"]);
    let by_url = all.lines().filter(|url| url.ends_with("/debian/"));
    labelled.lines().chain(by_url).map(str::to_owned).collect()
}

/// The mirror that the installer of Proxmox VE 3.2 knows for `country`.
pub(crate) fn of_country(image: &IsoImage, country: &str) -> Result<Option<String>> {
    let Some(entry) = image.resolve(COUNTRY_TABLE_PATH) else {
        return Ok(None);
    };
    let table = image.read(entry, MAX_TABLE_BYTES)?;
    let table = String::from_utf8_lossy(&table);
    Ok(tables::mirror_host(&table, country).map(|host| format!("http://{host}/debian")))
}

/// The result of the first of the `candidates` with which `attempt` succeeds. Otherwise the error
/// has the reason of each, and the class of the last.
pub(crate) fn try_each<T>(
    candidates: &[String],
    mut attempt: impl FnMut(&str) -> Result<T>,
) -> Result<T> {
    let mut tried = Vec::new();
    let mut errors = Vec::new();
    for mirror in candidates.iter().map(|url| url.trim_end_matches('/')) {
        if tried.contains(&mirror) {
            continue;
        }
        tried.push(mirror);
        match attempt(mirror) {
            Ok(found) => return Ok(found),
            Err(error) => {
                log::debug!("{error:#}");
                errors.push(error);
            }
        }
    }

    let Some(last) = errors.last() else {
        return Err(ErrorClass::Usage.error(
            "found no Debian mirror in this host's apt configuration or on an ISO: name one with \
             --mirror URL",
        ));
    };
    let reasons: Vec<String> = errors.iter().map(|error| format!("{error:#}")).collect();
    Err(ErrorClass::of(last).error(reasons.join("\n")))
}
