//! The messages that have not left this node: in our queue, in postfix's, or refused for good.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_site::Site;
use cias_status_page::readings::READINGS_DIR;

use crate::{NotifyChannel, SendOutcome, mail, mail_log, queue};

const POSTFIX_SPOOL: &str = "/var/spool/postfix";

/// postfix makes a queue file executable once it is complete.
const COMPLETE_MAIL_BIT: u32 = 0o100;

/// The headers and the first lines of a message fit into this. Other programs' mails may be large.
const MESSAGE_HEAD_BYTES: u64 = 64 << 10;

const POSTSUPER_TIMEOUT: Duration = Duration::from_secs(10);

/// The names of the messages that wait for `channel`. A message keeps its name while it waits.
pub fn waiting_messages(root: &Sysroot, channel: NotifyChannel) -> Result<BTreeSet<String>> {
    Ok(waiting_files(root, channel)?.into_keys().collect())
}

/// Whether a message with `text` near its beginning may still wait for `channel`.
pub(crate) fn holds_text(root: &Sysroot, channel: NotifyChannel, text: &str) -> Result<bool> {
    // One listing can miss a message that postfix moves to another queue.
    let mut paths = waiting_files(root, channel)?;
    paths.extend(waiting_files(root, channel)?);

    for path in paths.values() {
        if read_head(root, path)?.is_none_or(|head| head.contains(text)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the messages for `channel` that have all `texts` near their beginning.
pub(crate) fn withdraw(system: &System, channel: NotifyChannel, texts: &[&str]) -> Result<()> {
    let root = &system.root;
    for (name, path) in waiting_files(root, channel)? {
        let head = read_head(root, &path)?.unwrap_or_default();
        if !texts.iter().all(|text| head.contains(text)) {
            continue;
        }
        if path.starts_with(POSTFIX_SPOOL) {
            let delete = Command::new("postsuper").args(["-d", &name]);
            system.runner.run(&delete.timeout(POSTSUPER_TIMEOUT))?;
        } else {
            files::remove(&root.path(&path))?;
        }
    }
    Ok(())
}

/// `None` if the message has just been moved or sent.
fn read_head(root: &Sysroot, path: &str) -> Result<Option<String>> {
    let file = match File::open(root.path(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut head = Vec::new();
    file.take(MESSAGE_HEAD_BYTES).read_to_end(&mut head)?;
    Ok(Some(String::from_utf8_lossy(&head).into_owned()))
}

/// The path of each waiting message, by its name.
fn waiting_files(root: &Sysroot, channel: NotifyChannel) -> Result<BTreeMap<String, String>> {
    let mut paths = BTreeMap::new();
    for directory in queue::QUEUE_DIRS {
        add_queue_files(root, directory, &mut paths)?;
    }
    let suffix = format!("-{}.json", channel.as_str());
    paths.retain(|name, _| name.ends_with(&suffix) && !name.starts_with('.'));

    if channel == NotifyChannel::Mail {
        for queue in ["maildrop", "incoming"] {
            add_queue_files(root, &format!("{POSTFIX_SPOOL}/{queue}"), &mut paths)?;
        }
        paths.retain(|_, path| !is_unfinished_mail(root, path));
        for queue in ["active", "deferred"] {
            add_queue_files(root, &format!("{POSTFIX_SPOOL}/{queue}"), &mut paths)?;
        }
    }
    Ok(paths)
}

/// A power cut can leave an unfinished mail in the spool, which postfix neither sends nor lists.
fn is_unfinished_mail(root: &Sysroot, path: &str) -> bool {
    let metadata = root.path(path).metadata();
    path.starts_with(POSTFIX_SPOOL)
        && metadata.is_ok_and(|file| file.mode() & COMPLETE_MAIL_BIT == 0)
}

/// postfix spreads some queues over directories whose names have one letter.
fn add_queue_files(
    root: &Sysroot,
    directory: &str,
    paths: &mut BTreeMap<String, String>,
) -> Result<()> {
    for name in root.try_list_dir(directory)? {
        let path = format!("{directory}/{name}");
        if name.len() == 1 {
            add_queue_files(root, &path, paths)?;
        } else {
            paths.insert(name, path);
        }
    }
    Ok(())
}

fn refusal_marker(channel: NotifyChannel) -> String {
    format!("{READINGS_DIR}/{}-refused", channel.as_str())
}

/// Whether `channel` has refused a message for good, and has accepted none since.
pub fn was_refused(root: &Sysroot, channel: NotifyChannel) -> bool {
    root.exists(&refusal_marker(channel))
}

/// Records the outcome of the last mail to the administrator, which has just left postfix's queue.
/// Without a log, it counts as sent.
pub(crate) fn record_last_mail(system: &System, site: &Site) {
    let outcome = mail_log::last_outcome(system, mail::recipient(site));
    let outcome = outcome.unwrap_or(SendOutcome::Accepted);
    record_outcome(&system.root, NotifyChannel::Mail, &outcome);
}

pub(crate) fn record_outcome(root: &Sysroot, channel: NotifyChannel, outcome: &SendOutcome) {
    let marker = root.path(&refusal_marker(channel));
    let recorded = match outcome {
        SendOutcome::Accepted if marker.exists() => files::remove(&marker),
        SendOutcome::PermanentFailure(_) if root.exists(READINGS_DIR) => {
            files::write(&marker, "", 0o644)
        }
        _ => Ok(()),
    };
    if let Err(error) = recorded {
        logging::record_warning(&format!("{error:#}"));
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_mail_that_was_never_finished_does_not_wait() {
        let tree = Tree::from_text("/var/spool/postfix/maildrop/\n/var/spool/postfix/incoming/\n");
        let root = tree.root();
        for (file, mode) in [
            ("maildrop/A1", 0o644),
            ("maildrop/B2", 0o744),
            ("incoming/C3", 0o600),
            ("incoming/D4", 0o700),
        ] {
            files::write(&root.path(&format!("{POSTFIX_SPOOL}/{file}")), "x", mode).unwrap();
        }

        let waiting = waiting_messages(&root, NotifyChannel::Mail).unwrap();
        assert_eq!(Vec::from_iter(waiting), ["B2", "D4"]);
    }
}
