//! The stand-ins' command line, from which arguments are taken one by one.

use std::path::PathBuf;

use anyhow::Result;

/// The arguments that have not been taken yet.
#[derive(Clone, Debug)]
pub struct Args {
    pub program: String,
    pub words: Vec<String>,
}

impl Args {
    /// Takes an option without a value, and returns whether it was given.
    pub fn flag(&mut self, name: &str) -> bool {
        let Some(index) = self.words.iter().position(|arg| arg == name) else {
            return false;
        };
        self.words.remove(index);
        true
    }

    /// Takes an option and returns its value.
    pub fn value(&mut self, name: &str) -> Option<String> {
        let index = self.words.iter().position(|arg| arg == name)?;
        self.words.remove(index);
        if index == self.words.len() {
            return None;
        }
        Some(self.words.remove(index))
    }

    /// Takes an option whose value is a path.
    pub fn take_path(&mut self, name: &str, default: &str) -> PathBuf {
        self.value(name)
            .map_or_else(|| PathBuf::from(default), PathBuf::from)
    }

    /// Takes the first argument.
    pub fn next(&mut self) -> Option<String> {
        if self.words.is_empty() {
            return None;
        }
        Some(self.words.remove(0))
    }

    /// Fails if any argument is left.
    pub fn end(&self) -> Result<()> {
        anyhow::ensure!(
            self.words.is_empty(),
            "{}: unknown words {:?}",
            self.program,
            self.words
        );
        Ok(())
    }
}
