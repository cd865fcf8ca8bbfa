//! What `pvecm` makes for a node once its cluster has quorum: the certificate of its web page, its host key
//! in the list that all nodes share, and the link by which ssh reads that list.
//!
//! A `pvecm add` that was cut off before this leaves a member whose page does not work and that no other node
//! reaches by ssh, and the vendor's own scripts do not repair all of it (docs/facts.md 16). No exit code
//! shows it, so the files are checked.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};

use super::create::pvecm;
use super::daemons;
use super::members::Members;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::ssh_keys::Key;
use crate::host::system::{Sysroot, System};

/// The host keys that all nodes know.
pub const KNOWN: &str = "/etc/pve/priv/known_hosts";

/// Where ssh looks for them: a link to [`KNOWN`].
const LINK: &str = "/etc/ssh/ssh_known_hosts";

/// The schedule of the backups, which all nodes share.
const SCHEDULE: &str = "/etc/pve/vzdump.cron";

/// The link by which cron finds [`SCHEDULE`]. Proxmox VE makes it at the very end of the start of pve-cluster.
const SCHEDULE_LINK: &str = "/etc/cron.d/vzdump";

/// How long `pvecm updatecerts` may take.
const UPDATE: Duration = Duration::from_mins(3);

/// Services that read the certificate when they start.
const READERS: [&str; 2] = ["pvedaemon", "pveproxy"];

/// The files of this node that are missing or incomplete: `pvecm` writes them in place, so a power cut can
/// leave a part.
pub fn missing(root: &Sysroot) -> Result<Vec<String>> {
    let name = Members::read(root)?.unwrap_or_default().name;
    let mut missing = Vec::new();
    for path in pair(&name) {
        // A complete file has this line, whatever else a person added.
        if !text(root, &path)?
            .lines()
            .any(|line| line.starts_with("-----END "))
        {
            missing.push(path);
        }
    }
    let known = text(root, KNOWN)?;
    let is_known = |own: &String| {
        known
            .lines()
            .filter_map(Key::read)
            .any(|key| key.material == own)
    };
    if !own_keys(root).iter().any(is_known) {
        missing.push(KNOWN.to_owned());
    }
    if !std::fs::read_link(root.path(LINK)).is_ok_and(|target| target.ends_with("priv/known_hosts"))
    {
        missing.push(LINK.to_owned());
    }
    Ok(missing)
}

/// Is nothing left for [`complete`] to do? What cannot be read counts as missing.
pub fn are_complete(root: &Sysroot) -> bool {
    root.has(SCHEDULE_LINK) && missing(root).is_ok_and(|missing| missing.is_empty())
}

/// Makes what is missing, and the link without which this node would make no backups.
pub fn complete(system: &System) -> Result<()> {
    let root = &system.root;
    if !root.has(SCHEDULE_LINK) {
        files::make_folder(&root.path("/etc/cron.d"), 0o755)?;
        files::symlink(&root.path(SCHEDULE_LINK), SCHEDULE)?;
    }

    let lacking = missing(root)?;
    if lacking.is_empty() {
        return Ok(());
    }
    system.log.say(&format!(
        "this node lacks what `pvecm` makes last, and gets it now: {}",
        lacking.join(", ")
    ));
    let pair = pair(&Members::read(root)?.unwrap_or_default().name);
    // `pvecm` leaves existing files alone, even empty ones. If the key is broken, its certificate is useless,
    // too.
    let broken = pair
        .iter()
        .position(|path| lacking.contains(path))
        .map_or(&[][..], |first| &pair[first..]);
    for path in broken {
        files::remove(&root.path(path))?;
    }
    // It also takes over the host keys that stand in a plain file in the link's place.
    let complaint = pvecm(system.runner, &["updatecerts"], |call| call.limit(UPDATE))?;
    let left: Vec<String> = missing(root)?
        .into_iter()
        .filter(|path| path != LINK)
        .collect();
    if !left.is_empty() {
        let said = if complaint.is_empty() {
            "no error"
        } else {
            &complaint
        };
        return Err(Class::TryLater.error(format!(
            "`pvecm updatecerts` did not make {}, without which this node's page and ssh between the nodes do not work (it said: {said}): \
             run it by hand to see more",
            left.join(", ")
        )));
    }
    if !broken.is_empty() {
        daemons::restart(system, &READERS)?;
    }
    if lacking.iter().any(|path| path == LINK) {
        link(root)?;
    }
    Ok(())
}

/// Has ssh look at the host keys that all nodes share. What was in the link's place is kept beside it.
fn link(root: &Sysroot) -> Result<()> {
    let path = root.path(LINK);
    if root.has(LINK) {
        files::rename(&path, &root.path(&format!("{LINK}.before")))?;
    }
    files::symlink(&path, KNOWN)
}

/// The node's key and the certificate for it.
fn pair(name: &str) -> [String; 2] {
    ["key", "pem"].map(|kind| format!("/etc/pve/nodes/{name}/pve-ssl.{kind}"))
}

/// The text of a file; none if it is not there. One that cannot be read is an error: it may be whole.
fn text(root: &Sysroot, path: &str) -> Result<String> {
    match std::fs::read_to_string(root.path(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.with_context(|| format!("reading {path}")),
    }
}

/// This node's public host keys, without kind and comment.
fn own_keys(root: &Sysroot) -> Vec<String> {
    let names = root.names("/etc/ssh").into_iter();
    names
        .filter(|file| file.starts_with("ssh_host_") && file.ends_with("_key.pub"))
        .filter_map(|file| root.attribute(&format!("/etc/ssh/{file}")))
        .filter_map(|line| Key::read(&line).map(|key| key.material.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::Node;
    use super::*;
    use crate::cluster::create::Found;

    const KEY: &str = "/etc/pve/nodes/me/pve-ssl.key";
    const PEM: &str = "/etc/pve/nodes/me/pve-ssl.pem";

    /// A member with all of the files.
    fn member() -> Node {
        let node = Node::new();
        node.run(&Found::new(&node.site, &node.place), &node.commands())
            .unwrap();
        assert_eq!(missing(&node.root()).unwrap(), [""; 0]);
        node
    }

    #[test]
    fn a_member_gets_what_pvecm_did_not_come_to_at_the_next_run() {
        let step = |node: &Node| Found::new(&node.site, &node.place);
        let updates = "pvecm updatecerts";
        let restart = "service pveproxy restart";
        for (path, left, lacking, wanted) in [
            (KEY, None, &[KEY][..], &[updates, restart][..]),
            // The write was cut off.
            (
                KEY,
                Some("-----BEGIN RSA PRIVATE KEY-----\n"),
                &[KEY],
                &[updates, restart],
            ),
            (KEY, Some(""), &[KEY], &[updates, restart]),
            (PEM, Some(""), &[PEM], &[updates, restart]),
            (KNOWN, None, &[KNOWN], &[updates]),
            (
                KNOWN,
                Some("|1|salt|hash ssh-rsa OTHER\n"),
                &[KNOWN],
                &[updates],
            ),
            // A plain file, as before the node was in a cluster.
            (
                LINK,
                Some("|1|salt|hash ssh-rsa OTHER\n"),
                &[LINK],
                &[updates],
            ),
            (LINK, None, &[LINK], &[updates]),
        ] {
            let node = member();
            std::fs::create_dir_all(node.root().path("/etc/init.d")).unwrap();
            std::fs::write(node.root().path("/etc/init.d/pveproxy"), "").unwrap();
            let changed = node.root().path(path);
            std::fs::remove_file(&changed).unwrap();
            if let Some(text) = left {
                std::fs::write(&changed, text).unwrap();
            }
            assert_eq!(missing(&node.root()).unwrap(), lacking, "{path} {left:?}");
            let commands = node.commands();
            node.run(&step(&node), &commands).unwrap();
            assert_eq!(commands.lines(), wanted, "{path} {left:?}");
            assert_eq!(missing(&node.root()).unwrap(), [""; 0], "{path} {left:?}");
            node.is_member(path);
        }
    }

    #[test]
    fn a_member_whose_cron_does_not_find_the_backups_is_not_done() {
        let node = member();
        std::fs::remove_file(node.root().path(SCHEDULE_LINK)).unwrap();
        node.run(&Found::new(&node.site, &node.place), &node.commands())
            .unwrap();
        assert_eq!(
            std::fs::read_link(node.root().path(SCHEDULE_LINK))
                .unwrap()
                .to_str(),
            Some(SCHEDULE)
        );
    }

    #[test]
    fn what_cannot_be_made_is_named_and_tried_again() {
        let node = member();
        std::fs::remove_file(node.root().path(PEM)).unwrap();
        let commands = crate::host::runner::fake::Fake::default().fails(
            "pvecm updatecerts",
            255,
            "no openssl",
        );
        let error = node
            .run(&Found::new(&node.site, &node.place), &commands)
            .unwrap_err();
        assert_eq!(Class::of(&error), Class::TryLater);
        assert!(
            error.to_string().contains(PEM) && error.to_string().contains("no openssl"),
            "{error:#}"
        );
        node.run(&Found::new(&node.site, &node.place), &node.commands())
            .unwrap();
    }
}
