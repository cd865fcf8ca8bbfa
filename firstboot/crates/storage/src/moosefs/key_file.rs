//! The file that says which storage key a node proves, and which keys and peers it admits. The
//! shipped `MooseFS` reads the same format (docs/dev/storage.md, "The storage key").

use std::fmt;

use anyhow::{Context, Result, ensure};
use cias_host::system::Sysroot;
use cias_host::{hex, random};
use cias_site::Network;

use super::config_file::ConfigFile;

/// The setting with which a daemon's configuration names the file.
pub const KEY_FILE_SETTING: &str = "STORAGE_KEY_FILE";

const MAX_ACCEPTED_KEYS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StorageKey(pub [u8; 32]);

impl StorageKey {
    pub fn generate() -> Result<Self> {
        random::bytes().map(Self)
    }

    pub fn from_hex(text: &str) -> Option<Self> {
        hex::decode(text).map(Self)
    }

    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }
}

impl fmt::Debug for StorageKey {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("StorageKey(hidden)")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFile {
    /// The key for outgoing connections. Without one, they use the stock protocol.
    pub send: Option<StorageKey>,
    /// The keys that a peer may prove.
    pub accept: Vec<StorageKey>,
    /// Whether every peer that proves nothing is admitted, on all ports.
    pub admits_any_stock_peer: bool,
    /// From where such peers are admitted to the ports that a mount needs.
    pub stock_networks: Vec<Network>,
}

impl KeyFile {
    /// The file that this node's clients follow: the one that the metalogger's configuration names.
    /// Every node has that configuration, and it holds no secret.
    pub fn configured(root: &Sysroot) -> Result<Option<Self>> {
        let settings = root.try_read_text(&ConfigFile::Metalogger.path())?;
        let settings = settings.unwrap_or_default();
        let named = settings.lines().rev().find_map(|line| {
            let (name, value) = line.split_once('=')?;
            (name.trim() == KEY_FILE_SETTING).then_some(value.trim())
        });
        let Some(path) = named.filter(|path| !path.is_empty()) else {
            return Ok(None);
        };

        let file = Self::parse(&root.read_text(path)?);
        file.map(Some).with_context(|| format!("reading {path}"))
    }

    /// An error names the line, but does not quote it, because it may hold a key.
    pub fn parse(text: &str) -> Result<Self> {
        let mut file = Self::default();
        for (index, line) in text.lines().enumerate() {
            let statement = line.split('#').next().unwrap_or_default();
            let words: Vec<&str> = statement.split_ascii_whitespace().collect();
            ensure!(
                file.add_statement(&words).is_some(),
                "line {} is malformed: `cias run` writes the file again",
                index + 1
            );
        }
        Ok(file)
    }

    fn add_statement(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            [] => {}
            ["send", key] if self.send.is_none() => self.send = Some(StorageKey::from_hex(key)?),
            ["accept", key] if self.accept.len() < MAX_ACCEPTED_KEYS => {
                self.accept.push(StorageKey::from_hex(key)?);
            }
            ["stock", "any"] => self.admits_any_stock_peer = true,
            ["stock", network] => {
                let (address, prefix) = network.split_once('/')?;
                let prefix = prefix.parse().ok().filter(|prefix| *prefix <= 32)?;
                let network = Network::containing(address.parse().ok()?, prefix);
                self.stock_networks.push(network);
            }
            _ => return None,
        }
        Some(())
    }

    pub fn render(&self) -> String {
        let mut lines = Vec::new();
        lines.extend(self.send.map(|key| format!("send {}\n", key.to_hex())));
        for key in &self.accept {
            lines.push(format!("accept {}\n", key.to_hex()));
        }
        if self.admits_any_stock_peer {
            lines.push("stock any\n".to_owned());
        }
        for network in &self.stock_networks {
            lines.push(format!("stock {network}\n"));
        }
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_key_file_is_read_back_and_its_keys_are_not_shown() {
        let (old, new) = (StorageKey([0xab; 32]), StorageKey::generate().unwrap());
        let file = KeyFile {
            send: Some(old),
            accept: vec![old, new],
            admits_any_stock_peer: true,
            stock_networks: vec![Network::DEFAULT_LAN],
        };

        let text = format!("# A comment.\n\n{}", file.render().replace('\n', " # x\n"));
        assert_eq!(KeyFile::parse(&text).unwrap(), file);
        let shown = format!("{file:?}");
        assert!(!shown.contains("abab") && !shown.contains("171"), "{shown}");
    }

    #[test]
    fn a_malformed_line_of_a_key_file_is_named_but_not_quoted() {
        let key = "ab".repeat(32);
        for (text, line) in [
            (format!("send {key}\nsend {key}"), 2),
            (format!("accept {key}\n").repeat(5), 5),
            (format!("send {key}0"), 1),
            (format!("send {key} more"), 1),
            (key.clone(), 1),
            ("stock 10.0.0.0".to_owned(), 1),
            ("stock 10.0.0.0/33".to_owned(), 1),
        ] {
            let error = KeyFile::parse(&text).unwrap_err().to_string();
            assert!(error.starts_with(&format!("line {line} ")), "{error}");
            assert!(!error.contains(&key));
        }
    }

    #[test]
    fn only_the_configuration_names_the_key_file() {
        let tree = Tree::from_text("/etc/mfs/storage.key = stock any\n");
        let root = tree.root();
        let configure = |text: &str| {
            std::fs::write(root.path(&ConfigFile::Metalogger.path()), text).unwrap();
            KeyFile::configured(&root)
        };

        assert_eq!(KeyFile::configured(&root).unwrap(), None);
        let comment = "# STORAGE_KEY_FILE = /etc/mfs/storage.key\n";
        assert_eq!(configure(comment).unwrap(), None);
        let file = configure(&comment[2..]).unwrap().unwrap();
        assert!(file.admits_any_stock_peer);
        assert!(configure("STORAGE_KEY_FILE = /etc/mfs/missing\n").is_err());
    }
}
