//! A record of what was last applied. It tells a change of the site file, which is carried out, from
//! a change by the administrator, which stays.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) struct AppliedRecord<T> {
    file: JsonFile<T, Strict>,
    is_stored: bool,
    pub(crate) applied: T,
}

impl<T: Serialize + DeserializeOwned + PartialEq> AppliedRecord<T> {
    /// `infer` says what has been applied in a cluster that has no record yet.
    pub(crate) fn read(
        root: &Sysroot,
        path: &'static str,
        infer: impl FnOnce() -> Result<T>,
    ) -> Result<Self> {
        let file = JsonFile::<T, Strict>::shared(path);
        let stored = file.read(root)?;
        Ok(Self {
            file,
            is_stored: stored.is_some(),
            applied: stored.map_or_else(infer, Ok)?,
        })
    }

    /// Stores what was inferred. This comes before any change, which would mislead a second
    /// inference.
    pub(crate) fn create(&self, root: &Sysroot) -> Result<()> {
        if self.is_stored {
            return Ok(());
        }
        self.file.write(root, &self.applied)
    }

    /// What is to do if nothing but the record lags behind `new`.
    pub(crate) fn todo(&self, new: &T) -> Option<String> {
        (!self.is_stored || self.applied != *new).then(|| format!("write {}", self.file))
    }

    /// This comes after the change, so that an interrupted one is repeated.
    pub(crate) fn update(&self, root: &Sysroot, new: &T) -> Result<()> {
        if self.applied == *new {
            return Ok(());
        }
        self.file.write(root, new)
    }
}
