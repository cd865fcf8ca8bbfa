//! The script names of the original plan, which are links to this program.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_machine::packages::SETUP_SCRIPT_NAME;

use crate::keepalived::conf;

/// This program on a node.
const PROGRAM: &str = "/usr/sbin/cias-firstboot";

/// Other names of this program, with the subcommand that each stands for. The plan misspells one of
/// them, and people have that spelling in their notes.
pub const COMMAND_ALIASES: &[(&str, &str)] = &[
    (SETUP_SCRIPT_NAME, "setup"),
    ("keepalived_to_master.sh", "promote"),
    ("dlll_cias-switch_to_master.sh", "switch"),
    ("dlll_cias-swtich_to_master.sh", "switch"),
];

/// The name and target of every link in a management directory.
pub(crate) fn links() -> impl Iterator<Item = (&'static str, &'static str)> {
    let configurations = [
        ("keepalived.conf", conf::KEEPALIVED_CONF),
        ("keepalived-manual.conf", conf::MANUAL_SWITCH_CONF),
    ];
    COMMAND_ALIASES
        .iter()
        .map(|(name, _)| (*name, PROGRAM))
        .chain(configurations)
}

/// The arguments that replace the program's `name`, to be put before those that were typed. `None`
/// if the name is no alias.
pub fn alias_arguments(name: &OsStr, first_argument: Option<&OsString>) -> Option<Vec<OsString>> {
    let (_, command) = COMMAND_ALIASES.iter().find(|(alias, _)| name == *alias)?;
    let mut arguments: Vec<OsString> = vec!["cias".into(), command.into()];

    // The setup script takes the site file as a positional argument.
    let is_positional =
        first_argument.is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"));
    if *command == "setup" && is_positional {
        arguments.push("--site".into());
    }
    Some(arguments)
}

/// The path and target of each link in `directory` that is missing or wrong. Links whose target
/// this node lacks are skipped.
pub(crate) fn missing_links(
    root: &Sysroot,
    directory: &str,
) -> impl Iterator<Item = (String, &'static str)> {
    links()
        .map(move |(name, target)| (format!("{directory}/{name}"), target))
        .filter(|(path, target)| root.exists(target) && needs_link(&root.path(path), target))
}

/// Whether a link should be created at `path`. Anything there that is not a link belongs to the
/// administrator, and stays.
fn needs_link(path: &Path, target: &str) -> bool {
    match std::fs::read_link(path) {
        Ok(current) => current != Path::new(target),
        Err(_) => std::fs::symlink_metadata(path).is_err(),
    }
}

/// Creates or corrects the links in `directory`.
pub(crate) fn create_links(root: &Sysroot, directory: &str) -> Result<()> {
    for (path, target) in missing_links(root, directory) {
        let path = root.path(&path);
        files::remove(&path)?;
        files::symlink(&path, target)?;
    }
    Ok(())
}

/// The paths of the links in `directory` that are as [`create_links`] made them.
pub(crate) fn existing_links(root: &Sysroot, directory: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (name, target) in links() {
        let path = format!("{directory}/{name}");
        if std::fs::read_link(root.path(&path)).is_ok_and(|found| found == Path::new(target)) {
            paths.push(path);
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn links_are_created_and_corrected_and_other_files_stay() {
        let tree = Tree::from_text(
            "/usr/sbin/cias-firstboot = x\n/etc/keepalived/keepalived.conf = x\n/data/cias/keepalived.conf -> /elsewhere\n/data/cias/dlll_cias-setup.sh = mine\n",
        );
        let root = tree.root();
        // Two links are skipped: a file occupies the path of one, and the other's target does not
        // exist.
        assert_eq!(
            missing_links(&root, "/data/cias").count(),
            links().count() - 2
        );
        create_links(&root, "/data/cias").unwrap();
        assert_eq!(missing_links(&root, "/data/cias").count(), 0);
        assert_eq!(
            root.read_text("/data/cias/dlll_cias-setup.sh").unwrap(),
            "mine\n"
        );
        assert_eq!(
            root.link_target_name("/data/cias/dlll_cias-swtich_to_master.sh")
                .as_deref(),
            Some("cias-firstboot")
        );
        assert_eq!(
            std::fs::read_link(root.path("/data/cias/keepalived.conf")).unwrap(),
            Path::new(conf::KEEPALIVED_CONF)
        );
    }
}
