//! Events that a process holds back for a short time. Each has a file beside the queue, so that the
//! agent can send it if that process dies. In doubt, as after a step of the clock, it is sent twice.

use std::path::PathBuf;

use anyhow::Result;
use cias_host::clock::unix_now;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_site::Site;
use serde::{Deserialize, Serialize};

use crate::queue::{QUEUE_DIRS, in_writable_dir, unique_file_stem};
use crate::{Event, send_event, with_timestamp};

const FILE_SUFFIX: &str = "-held.json";

/// A living process has sent its event by then, even if each channel has timed out.
const ABANDONED_AFTER_SECONDS: u64 = 300;

#[derive(Serialize, Deserialize)]
pub(crate) struct HeldEvent {
    since: u64,
    event: Event,
}

/// Keeps `event` in a file while `send` runs.
pub(crate) fn keep_during(root: &Sysroot, event: &Event, send: impl FnOnce()) {
    let stored = store(root, event, unix_now());
    send();
    if let Err(error) = stored.and_then(|path| files::remove(&path)) {
        logging::record_warning(&format!("{error:#}"));
    }
}

fn store(root: &Sysroot, event: &Event, since: u64) -> Result<PathBuf> {
    let event = with_timestamp(event.clone());
    let json = serde_json::to_vec(&HeldEvent { since, event })?;
    in_writable_dir(root, |directory| {
        let path = directory.join(unique_file_stem(since) + FILE_SUFFIX);
        files::write(&path, &json, 0o600)?;
        Ok(path)
    })
}

/// Sends the events whose process has died. `now` is Unix time, which a reboot may have set back.
pub(crate) fn send_abandoned(system: &System, site: &Site, now: u64) {
    let root = &system.root;
    for directory in QUEUE_DIRS {
        for name in root.list_dir(directory) {
            let path = format!("{directory}/{name}");
            // The file goes first: on a read-only disk, each pass would send the event again.
            if name.ends_with(FILE_SUFFIX)
                && let Some(held) = root.read_json::<HeldEvent>(&path)
                && now.abs_diff(held.since) >= ABANDONED_AFTER_SECONDS
                && files::remove(&root.path(&path)).is_ok()
            {
                send_event(system, site, held.event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;
    use crate::{QueueSender, local_node};

    #[test]
    fn the_agent_sends_an_event_once_and_only_if_its_process_has_died() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let site = example_site();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let root = &system.root;
        let event = Event::step_failed(&site, &local_node(root), "a step", "why");
        let run_agent = || QueueSender::new(1).retry_due(&system, &site);

        keep_during(root, &event, || {
            assert_eq!(root.list_dir(QUEUE_DIRS[0]).len(), 1);
            run_agent();
        });
        send_abandoned(&system, &site, unix_now() + ABANDONED_AFTER_SECONDS);
        assert_eq!(fake.lines(), [""; 0]);

        store(root, &event, unix_now() - ABANDONED_AFTER_SECONDS).unwrap();
        run_agent();
        run_agent();
        assert_eq!(fake.lines().len(), 1);
    }
}
