//! `/etc/fstab`: our lines are those by UUID below `/data`; all others stay as they are, byte for byte.

use std::collections::BTreeMap;

use super::FOLDER;
use crate::facts::signatures;
use crate::host::files;

/// Options of a data disk. `nofail`: a boot must not stop for a disk that was taken out; `mount -a` of
/// util-linux 2.20, which wheezy's mountall.sh calls, then says nothing and goes on. No pass for fsck: a data
/// disk with errors must not stop the boot of a server far away, and ext3 replays its journal by itself.
const OPTIONS: &str = "noatime,nofail 0 0";

/// The file's text.
pub struct Fstab {
    text: String,
}

impl Fstab {
    /// Takes the file's text.
    pub fn parse(text: &str) -> Self {
        Self {
            text: text.to_owned(),
        }
    }

    /// The names below [`FOLDER`] that are taken, by UUID.
    pub fn names(&self) -> BTreeMap<String, String> {
        let entry = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            let uuid = fields.next()?.strip_prefix("UUID=")?.replace('"', "");
            let name = fields
                .next()?
                .strip_prefix(FOLDER)?
                .strip_prefix('/')?
                .to_owned();
            Some((uuid, name))
        };
        self.text.lines().filter_map(entry).collect()
    }

    /// All that is mounted or used as swap, below [`FOLDER`] too, because a person may have a disk of their own
    /// there: paths, and labels and UUIDs in the form in which [`signatures`] reads them from a disk.
    pub fn listed(&self) -> Vec<String> {
        let entry = |line: &str| {
            let mut fields = line
                .split_ascii_whitespace()
                .take_while(|field| !field.starts_with('#'));
            let what = fields.next()?;
            fields.next().map(|_| plain(what))
        };
        self.text.lines().filter_map(entry).collect()
    }

    /// Adds a file system, unless it is there.
    pub fn add(&mut self, uuid: &str, name: &str) {
        if self.names().contains_key(uuid) {
            return;
        }
        files::end_line(&mut self.text);
        self.text.extend([
            "UUID=", uuid, " ", FOLDER, "/", name, " ext3 ", OPTIONS, "\n",
        ]);
    }

    /// The file's text.
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Decodes a field: it may have any encoding, loses its quotes, and has a byte for each `\040`.
fn plain(field: &str) -> String {
    let bytes = files::encoded(&field.replace('"', ""));
    let mut plain = Vec::new();
    let mut rest = bytes.as_slice();
    while let Some((first, tail)) = rest.split_first() {
        let digits = tail
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        plain.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &tail[3..] } else { tail };
    }
    signatures::text(&plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "/dev/pve/root / ext3 errors=remount-ro 0 1\n# a comment\nUUID=a /data/disk1 ext3 noatime 0 0\n\
                        UUID=b /boot ext3 defaults 0 1";

    #[test]
    fn only_what_is_new_is_added_and_the_rest_stays() {
        let mut fstab = Fstab::parse(TEXT);
        fstab.add("a", "disk7");
        assert_eq!(fstab.text(), TEXT);
        fstab.add("c", "disk2");
        assert_eq!(
            fstab.text(),
            format!("{TEXT}\nUUID=c /data/disk2 ext3 noatime,nofail 0 0\n")
        );
        assert_eq!(
            fstab.listed(),
            ["/dev/pve/root", "UUID=a", "UUID=b", "UUID=c"]
        );
        let names =
            [("a", "disk1"), ("c", "disk2")].map(|(uuid, name)| (uuid.to_owned(), name.to_owned()));
        assert_eq!(fstab.names(), BTreeMap::from(names));
        let quoted = Fstab::parse("UUID=\"a\" /data/disk1 ext3 noatime 0 0\n").names();
        assert_eq!(
            quoted,
            BTreeMap::from([("a".to_owned(), "disk1".to_owned())])
        );
    }
}
