//! A stored JSON file, on a node's own disk or on pmxcfs. Its declaration says where it is, how it
//! is written, and what it means if the file is damaged.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::pmxcfs;

/// A file that holds a `T`. `Damage` is [`Strict`], [`Replaceable`] or [`Lenient`].
pub struct JsonFile<T, Damage> {
    path: Cow<'static, str>,
    place: Place,
    content: PhantomData<fn() -> (T, Damage)>,
}

/// A damaged or unreadable file is an error.
pub enum Strict {}

/// A damaged file counts as missing, because it never heals. An unreadable one is an error.
pub enum Replaceable {}

/// A damaged or unreadable file counts as missing, so reading never fails.
pub enum Lenient {}

enum Place {
    Local { mode: u32 },
    Shared,
}

impl<T, Damage> JsonFile<T, Damage> {
    /// A file of this node, which is written by [`files::write`].
    pub const fn local(path: &'static str, mode: u32) -> Self {
        Self::new(Cow::Borrowed(path), Place::Local { mode })
    }

    /// A file below `/etc/pve`, which is written by [`pmxcfs::write_shared`].
    pub const fn shared(path: &'static str) -> Self {
        Self::new(Cow::Borrowed(path), Place::Shared)
    }

    /// Like [`Self::shared`], for a path with the name of a node or a guest in it.
    pub fn shared_at(path: String) -> Self {
        Self::new(Cow::Owned(path), Place::Shared)
    }

    const fn new(path: Cow<'static, str>, place: Place) -> Self {
        Self {
            path,
            place,
            content: PhantomData,
        }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// A missing file is not an error.
    pub fn remove(&self, root: &Sysroot) -> Result<()> {
        files::remove(&root.path(&self.path))
    }
}

impl<T: Serialize, Damage> JsonFile<T, Damage> {
    pub fn write(&self, root: &Sysroot, value: &T) -> Result<()> {
        let (path, json) = (root.path(&self.path), serde_json::to_vec(value)?);
        match self.place {
            Place::Local { mode } => files::write(&path, json, mode),
            Place::Shared => pmxcfs::write_shared(&path, json),
        }
    }

    /// Returns whether it wrote.
    pub fn write_if_changed(&self, root: &Sysroot, value: &T) -> Result<bool> {
        let json = serde_json::to_string(value)?;
        let is_current = match self.place {
            Place::Local { mode } => files::has_content(&root.path(&self.path), json, mode),
            Place::Shared => root.read_trimmed(&self.path) == Some(json),
        };
        if !is_current {
            self.write(root, value)?;
        }
        Ok(!is_current)
    }
}

impl<T: DeserializeOwned> JsonFile<T, Strict> {
    pub fn read(&self, root: &Sysroot) -> Result<Option<T>> {
        root.try_read_json(&self.path)
    }
}

impl<T: DeserializeOwned + Serialize + Default> JsonFile<T, Strict> {
    pub fn read_or_default(&self, root: &Sysroot) -> Result<T> {
        Ok(self.read(root)?.unwrap_or_default())
    }

    /// Reads the file, and writes it with the `change`. This takes no lock.
    pub fn update(&self, root: &Sysroot, change: impl FnOnce(&mut T)) -> Result<()> {
        let mut value = self.read_or_default(root)?;
        change(&mut value);
        self.write(root, &value)
    }
}

impl<T: DeserializeOwned + Default> JsonFile<T, Replaceable> {
    pub fn read(&self, root: &Sysroot) -> Result<Option<T>> {
        match root.try_read_json(&self.path) {
            Err(error) if error.is::<serde_json::Error>() => Ok(None),
            read => read,
        }
    }

    pub fn read_or_default(&self, root: &Sysroot) -> Result<T> {
        Ok(self.read(root)?.unwrap_or_default())
    }
}

impl<T: DeserializeOwned> JsonFile<T, Lenient> {
    pub fn read(&self, root: &Sysroot) -> Option<T> {
        root.read_json(&self.path)
    }
}

impl<T: DeserializeOwned + Default> JsonFile<T, Lenient> {
    pub fn read_or_default(&self, root: &Sysroot) -> T {
        self.read(root).unwrap_or_default()
    }
}

impl<T, Damage> fmt::Display for JsonFile<T, Damage> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn the_declaration_decides_what_a_damaged_or_unreadable_file_means() {
        for (entry, strict, replaceable, lenient) in [
            ("/file = 7", Some(7), Some(7), 7),
            ("/other = 7", Some(0), Some(0), 0),
            ("/file = {", None, Some(0), 0),
            ("/file/", None, None, 0),
        ] {
            let tree = Tree::from_text(&format!("{entry}\n"));
            let root = tree.root();
            let file = JsonFile::<u32, Strict>::local("/file", 0o600);
            assert_eq!(file.read_or_default(&root).ok(), strict, "{entry}");
            let file = JsonFile::<u32, Replaceable>::local("/file", 0o600);
            assert_eq!(file.read_or_default(&root).ok(), replaceable, "{entry}");
            let file = JsonFile::<u32, Lenient>::local("/file", 0o600);
            assert_eq!(file.read_or_default(&root), lenient, "{entry}");
        }
    }

    #[test]
    fn a_local_file_is_compact_and_has_its_mode() {
        let tree = Tree::from_text("/file = [1]\n");
        let root = tree.root();
        let file = JsonFile::<Vec<u32>, Strict>::local("/file", 0o600);

        file.update(&root, |numbers| numbers.push(2)).unwrap();

        assert_eq!(root.read_text("/file").unwrap(), "[1,2]");
        let permissions = root.path("/file").metadata().unwrap().permissions();
        assert_eq!(permissions.mode() & 0o777, 0o600);
    }

    #[test]
    fn only_another_value_counts_as_a_change() {
        for file in [
            JsonFile::<u32, Strict>::local("/file", 0o600),
            JsonFile::shared("/file"),
        ] {
            let tree = Tree::from_text("/other = 7\n");
            let write = |value| file.write_if_changed(&tree.root(), &value).unwrap();
            assert_eq!([1, 1, 2].map(write), [true, false, true]);
        }
    }
}
