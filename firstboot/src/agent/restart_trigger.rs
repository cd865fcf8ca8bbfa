//! Notices when the program, the site file or the priority that the agent started with has changed.
//! The agent then ends, and init starts it again.

use cias_cluster::enrol::site_copy;
use cias_health::status::is_journal_locked;
use cias_host::startup;
use cias_host::system::Sysroot;
use cias_machine::eligibility::read_own_priority;
use cias_site::decode::decode;
use cias_site::installed;
use cias_state::pause;

pub(crate) struct RestartTrigger {
    /// The site file as it was at the start.
    site_text: String,
    own_priority: Option<u8>,
}

impl RestartTrigger {
    /// Reads the current files. Call this before the site is loaded, so that no change is missed.
    pub(crate) fn capture(root: &Sysroot) -> Self {
        Self {
            site_text: read_site_text(root).unwrap_or_default(),
            own_priority: read_own_priority(root).unwrap_or_default(),
        }
    }

    /// What has changed, if an agent that is started now would behave differently.
    pub(crate) fn reason_to_restart(&mut self, root: &Sysroot) -> Option<&'static str> {
        if startup::is_executable_replaced() {
            return Some("its program was replaced");
        }
        if root.exists(pause::LEFT_MARKER) {
            return Some("this node has left its cluster");
        }
        if self.has_site_changed(root) {
            return Some("/etc/cias/site.toml has changed");
        }
        if read_own_priority(root).is_ok_and(|priority| priority != self.own_priority)
            && !is_journal_locked(root)
        {
            return Some("/etc/cias/priority has changed");
        }
        None
    }

    /// An invalid file does not count, because somebody may still be writing it; nor does a change
    /// during a `cias run`, which may change the file again.
    fn has_site_changed(&mut self, root: &Sysroot) -> bool {
        let Some(text) = read_site_text(root).filter(|text| *text != self.site_text) else {
            return false;
        };
        if site_copy::without_key(&self.site_text).as_ref() == Some(&text) {
            // The node has joined: only the join key was removed.
            self.site_text = text;
            return false;
        }
        !is_journal_locked(root) && installed::load(root).is_ok()
    }
}

/// Reads only a plain file: a pipe would block until it has a writer.
fn read_site_text(root: &Sysroot) -> Option<String> {
    let path = root.path(installed::SITE_FILE);
    if !path.is_file() {
        return None;
    }
    let bytes = std::fs::read(path).ok()?;
    Some(decode(&bytes).text)
}

#[cfg(test)]
mod tests {
    use cias_host::files;
    use cias_host::testing::Tree;
    use cias_site::testing::example;

    use super::*;

    #[test]
    fn a_valid_new_priority_is_a_change() {
        let tree = Tree::from_text("/etc/cias/\n");
        let root = tree.root();
        let mut trigger = RestartTrigger::capture(&root);
        for (text, wanted) in [("", false), ("101\n", false), ("80\n", true)] {
            files::write(&root.path("/etc/cias/priority"), text, 0o644).unwrap();
            assert_eq!(trigger.reason_to_restart(&root).is_some(), wanted, "{text}");
        }
    }

    #[test]
    fn another_valid_site_file_is_a_change_and_a_join_key_that_was_removed_is_none() {
        let tree = Tree::from_text("/etc/cias/\n");
        let root = tree.root();
        let write =
            |text: &str| files::write(&root.path(installed::SITE_FILE), text, 0o600).unwrap();
        let before = example();
        let joined = site_copy::without_key(&before).unwrap();
        for (text, wanted) in [
            (before.clone(), false),
            (before.clone() + "[network]\nvrid = 51\n", true),
            (before.clone() + "[network]\nvrid = 999\n", false),
            (before.clone() + "[netw", false),
            (joined.clone(), false),
            (joined + "[network]\nvrid = 51\n", true),
        ] {
            write(&before);
            let mut trigger = RestartTrigger::capture(&root);
            write(&text);
            assert_eq!(trigger.reason_to_restart(&root).is_some(), wanted, "{text}");
        }

        // The key is removed from a file in UTF-16, too, and the result is UTF-8.
        let marked = format!("\u{feff}{before}");
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        files::write(&root.path(installed::SITE_FILE), wide, 0o600).unwrap();
        let mut trigger = RestartTrigger::capture(&root);
        write(&site_copy::without_key(&before).unwrap());
        assert_eq!(trigger.reason_to_restart(&root), None, "UTF-16");

        let mut trigger = RestartTrigger::capture(&root);
        std::fs::remove_file(root.path(installed::SITE_FILE)).unwrap();
        assert_eq!(trigger.reason_to_restart(&root), None, "it is gone");
    }
}
