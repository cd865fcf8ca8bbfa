//! Makes root's SSH keys and password follow the site file.
//!
//! Only the difference between two files is carried out, so what an administrator or Proxmox VE has
//! set up beside the site stays.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::refused;
use cias_host::shadow::{self, SHADOW_FILE};
use cias_host::ssh_keys::PublicKeyLine;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_site::{Site, installed};

use super::is_newcomer;
use crate::root_keys::{self, describe_key};

/// It has no `Debug`, because it holds a secret.
#[derive(Default)]
pub struct LoginChanges {
    added_keys: Vec<String>,
    revoked_keys: Vec<String>,
    pub(crate) password_hash: Option<String>,
}

impl LoginChanges {
    /// What `new` changes if it replaces this node's site file. They must be applied before it does,
    /// because only the old file shows them.
    pub fn brought_by(root: &Sysroot, new: &Site) -> Result<Self> {
        let old = installed::load(root)?.site;
        let new = &new.site;
        let mut changes = Self::default();
        if old.root_password_hash != new.root_password_hash {
            changes.password_hash = Some(new.root_password_hash.clone());
        }

        // A newcomer's old file says nothing about the cluster's keys.
        if !is_newcomer(root)? {
            let added = root_keys::missing_keys(root, &old.ssh_keys, &new.ssh_keys)?;
            changes.added_keys = added.into_iter().map(str::to_owned).collect();

            // A site that was written on a node may list that node's key, which migrations need.
            let kept = [new.ssh_keys.clone(), root_keys::node_keys(root)?].concat();
            changes.revoked_keys = old.ssh_keys;
            changes
                .revoked_keys
                .retain(|key| !root_keys::is_one_of(key, &kept));
        }
        Ok(changes)
    }

    /// Refuses to revoke the key with the fingerprint `login_key`, or the last key of an
    /// administrator while root's password is locked.
    pub fn require_way_in(&self, root: &Sysroot, login_key: Option<&str>) -> Result<()> {
        for key in &self.revoked_keys {
            let fingerprint = PublicKeyLine::parse(key).and_then(|it| it.fingerprint());
            if login_key.is_some() && fingerprint.as_deref() == login_key {
                return Err(refused(format!(
                    "site.ssh_keys no longer has {}, with which this command has logged in: add the \
                     new key first and log in with that, or give --force",
                    describe_key(key)
                )));
            }
        }

        if self.revoked_keys.is_empty() || !self.added_keys.is_empty() {
            return Ok(());
        }
        let has_password = shadow::root_hash(&root.read_text(SHADOW_FILE)?)
            .is_some_and(|hash| hash.starts_with('$'));
        if !has_password && root_keys::keys_outside_site(root, &self.revoked_keys)?.is_empty() {
            return Err(refused(
                "site.ssh_keys loses root's last key, and root's password is locked: add another \
                 key, unlock the password with `passwd -u root`, or give --force",
            ));
        }
        Ok(())
    }

    /// A sentence for each change.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for key in &self.added_keys {
            lines.push(format!("let {} log in as root", describe_key(key)));
        }
        for key in &self.revoked_keys {
            lines.push(format!("no longer let {} log in", describe_key(key)));
        }
        if self.password_hash.is_some() {
            lines.push("give root the site's new password".to_owned());
        }
        lines
    }

    pub fn apply(&self, root: &Sysroot) -> Result<()> {
        for line in self.describe() {
            log::info!("{line}");
        }
        if let Some(hash) = &self.password_hash {
            set_password(root, hash)?;
        }
        if self.added_keys.is_empty() && self.revoked_keys.is_empty() {
            return Ok(());
        }

        root_keys::authorize(root, &self.added_keys.join("\n"))?;
        root_keys::revoke(root, &self.revoked_keys)?;
        durability::sync_pmxcfs(root)
    }
}

/// A password that the administrator has locked stays locked.
fn set_password(root: &Sysroot, hash: &str) -> Result<()> {
    let text = root.read_text(SHADOW_FILE)?;
    let is_locked = shadow::root_hash(&text).is_some_and(|old| old.starts_with('!'));
    let lock = if is_locked { "!" } else { "" };
    let text = shadow::with_root_hash(&text, &format!("{lock}{hash}"))
        .with_context(|| format!("{SHADOW_FILE} has no line for root: `pwconv` adds it"))?;
    files::rewrite(&root.path(SHADOW_FILE), files::encode_lossless(&text))
}

#[cfg(test)]
mod tests;
