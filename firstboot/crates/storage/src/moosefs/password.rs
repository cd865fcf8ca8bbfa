//! The passwords with which closed storage is mounted (docs/dev/storage.md#closed-storage).

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{files, hex};
use cias_site::Site;
use cias_site::region::keyed_hash;

use super::config_file::ensure_config_dir;

/// The top-level directory in which `moosefs.clients` may write. Nothing on a node reads it.
pub(super) const CLIENTS_DIRECTORY: &str = "clients";

/// Precedes our line in a file of mount options, which may also hold the administrator's.
const PASSWORD_COMMENT: &str = "# cias maintains the next line (moosefs.closed).\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountPassword {
    /// Gives all rights.
    Node,
    /// Reads everything, and writes only to [`CLIENTS_DIRECTORY`].
    Client,
}

impl MountPassword {
    pub const ALL: [Self; 2] = [Self::Node, Self::Client];

    /// A running mount cannot learn another password, so this derives from the one key that
    /// `cias rotate` leaves unchanged.
    pub fn of(self, site: &Site) -> Result<String> {
        let purpose = match self {
            Self::Node => "cias node mount",
            Self::Client => "cias client mount",
        };
        let hash = keyed_hash(site.secrets.data_disk_key(), purpose, b"")?;
        Ok(hex::encode(hash))
    }

    /// The file of mount options with this password. Every `mfsmount` reads the node's by default.
    pub(super) fn file(self) -> &'static str {
        match self {
            Self::Node => "/etc/mfs/mfsmount.cfg",
            Self::Client => "/etc/mfs/client.cfg",
        }
    }

    pub(super) fn read_file(self, root: &Sysroot) -> Result<String> {
        Ok(files::read_editable(&root.path(self.file()))?.unwrap_or_default())
    }

    pub(super) fn is_in_file(self, root: &Sysroot) -> Result<bool> {
        Ok(self.read_file(root)?.contains(PASSWORD_COMMENT))
    }

    /// The `existing` options, with the password if the site's storage is closed and without it
    /// otherwise.
    fn wanted_text(self, existing: &str, site: &Site) -> Result<String> {
        let mut text = match existing.split_once(PASSWORD_COMMENT) {
            Some((before, after)) => {
                let lines = after.split_inclusive('\n');
                let others = lines.skip_while(|line| line.starts_with("mfspassword="));
                [before].into_iter().chain(others).collect()
            }
            None => existing.to_owned(),
        };
        if site.moosefs.is_closed() {
            files::ensure_final_newline(&mut text);
            text.extend([PASSWORD_COMMENT, "mfspassword=", &self.of(site)?, "\n"]);
        }
        Ok(text)
    }

    pub(super) fn is_file_current(self, root: &Sysroot, site: &Site) -> Result<bool> {
        let existing = self.read_file(root)?;
        Ok(self.wanted_text(&existing, site)? == existing)
    }

    pub(super) fn update_file(self, root: &Sysroot, site: &Site) -> Result<()> {
        self.write_file(root, &self.wanted_text(&self.read_file(root)?, site)?)
    }

    pub(super) fn write_file(self, root: &Sysroot, text: &str) -> Result<()> {
        ensure_config_dir(root)?;
        files::write(&root.path(self.file()), files::encode_lossless(text), 0o600)
    }
}

/// Whether this text of `mfsexports.cfg` asks for a password.
pub(super) fn is_in_exports(text: &str) -> bool {
    text.lines()
        .any(|line| !line.starts_with('#') && line.contains(",password="))
}

#[cfg(test)]
mod tests {
    use cias_site::testing::{example_site, example_with};

    use super::*;

    #[test]
    fn the_administrators_mount_options_survive_closing_and_opening() {
        let closed = example_with("[moosefs]\nclosed = true\n");
        let node = MountPassword::Node;
        let line = format!("mfspassword={}\n", node.of(&closed).unwrap());

        let text = node.wanted_text("mfsnice=0", &closed).unwrap();
        assert_eq!(text, format!("mfsnice=0\n{PASSWORD_COMMENT}{line}"));
        assert_eq!(node.wanted_text(&text, &closed).unwrap(), text);

        let open = example_with("[moosefs]\nclosed = false\n");
        let opened = node.wanted_text(&format!("{text}nodev\n"), &open);
        assert_eq!(opened.unwrap(), "mfsnice=0\nnodev\n");
    }

    #[test]
    fn the_passwords_differ_and_outlast_a_rotation() {
        let passwords = |site: &Site| MountPassword::ALL.map(|it| it.of(site).unwrap());
        let mut site = example_site();
        let before = passwords(&site);
        assert_ne!(before[0], before[1]);

        let first_key = std::mem::replace(&mut site.secrets.key, "ab".repeat(32));
        assert_ne!(passwords(&site), before);
        site.secrets.disk_key = Some(first_key);
        assert_eq!(passwords(&site), before);
    }
}
