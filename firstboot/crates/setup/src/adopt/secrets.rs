//! What `cias setup` says about the secrets in the site file that it was given.

use cias_cluster::enrol::site_copy::{GivenSiteFiles, holds_join_key};
use cias_host::system::Sysroot;
use cias_host::text;

/// What will happen to the join key, as shown below the plan.
pub(crate) fn describe_plan(given: &GivenSiteFiles, keep_file: bool) -> String {
    let mut sentences = Vec::new();
    for path in &given.local {
        let shown = path.display();
        sentences.push(if keep_file {
            format!(
                "{shown} keeps the site's join key and other secrets, as --keep-file says: remove it from this node yourself"
            )
        } else {
            format!(
                "remove the join key from {shown} once this node has joined (--keep-file leaves it)"
            )
        });
    }
    for path in &given.external {
        let shown = path.display();
        sentences.push(format!(
            "{shown} is on another file system and keeps the site's join key: take it away from this node"
        ));
    }

    if sentences.is_empty() {
        return String::new();
    }
    let item = |sentence| text::line(&format!("    - {sentence}")) + "\n";
    let items: String = sentences.iter().map(item).collect();
    format!("site file\n{items}")
}

/// One sentence for each given file, saying which secrets it still holds after the setup.
pub(crate) fn remaining_secrets(root: &Sysroot, given: &GivenSiteFiles) -> Vec<String> {
    // Nothing removes the key while the record is unreadable, so the administrator is told to.
    let is_redaction_pending =
        GivenSiteFiles::recorded(root).is_ok_and(|recorded| !recorded.local.is_empty());
    let existing = given
        .local
        .iter()
        .chain(&given.external)
        .filter(|path| path.exists());

    existing.map(|path| {
        let shown = path.display();
        if !holds_join_key(path) {
            format!(
                "the join key was removed from {shown}; the site's other secrets are still in it and in /etc/cias/site.toml: remove {shown} \
                 if you do not need it here"
            )
        } else if is_redaction_pending && given.local.contains(path) {
            format!("{shown} holds the site's join key until this node has joined, which removes it")
        } else {
            format!("{shown} holds the site's join key: whoever gets it can join the cluster, so remove it from this node")
        }
    })
    .collect()
}
