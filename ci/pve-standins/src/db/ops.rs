//! A stand-in for memdb's operations, with their error numbers (docs/dev/facts.md 15).

use std::sync::Arc;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use super::tree::{EntryContent, FileTree, TreeEntry};
use super::{LOCK_DIRECTORY, MAX_INODES, MAX_TOTAL_SIZE, ROOT_INODE, split_path, vm};
use crate::platform::Platform;

/// A change, as it is sent to the other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// A new empty file.
    Create(String),
    /// A new directory.
    Mkdir(String),
    /// Bytes at an offset of a file.
    Write(String, u64, #[serde(with = "crate::b64")] Vec<u8>),
    /// A new length of a file.
    Truncate(String, u64),
    /// Sets the modification time, in seconds since 1970.
    Touch(String, u64),
    /// Removes a file.
    Unlink(String),
    /// Removes an empty directory.
    Rmdir(String),
    /// From, to.
    Rename(String, String),
    /// Removes a lock's directory if the lock has expired. Clients request this by setting its time
    /// to 0.
    Unlock(String),
}

/// Who makes a change, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteStamp {
    /// The node id.
    pub writer: u32,
    /// Seconds since 1970.
    pub time: u64,
}

impl FileTree {
    /// Applies the change. After an error the tree is unchanged.
    pub fn apply(&mut self, op: &Operation, stamp: WriteStamp) -> Result<(), Errno> {
        match op {
            Operation::Create(path) => {
                self.create(path, EntryContent::File(Arc::default()), stamp)?;
            }
            Operation::Mkdir(path) => self.create(path, EntryContent::Directory, stamp)?,
            Operation::Write(path, offset, data) => {
                let offset = usize::try_from(*offset).map_err(|_| Errno::EFBIG)?;
                let end = offset.checked_add(data.len()).ok_or(Errno::EFBIG)?;
                self.edit_file(path, stamp, |bytes| {
                    let length = bytes.len().max(end);
                    (length, move |bytes: &mut Vec<u8>| {
                        bytes[offset..end].copy_from_slice(data);
                    })
                })?;
            }
            Operation::Truncate(path, size) => {
                let size = usize::try_from(*size).map_err(|_| Errno::EFBIG)?;
                self.edit_file(path, stamp, |_| (size, |_: &mut Vec<u8>| ()))?;
            }
            Operation::Touch(path, time) => self.touch(path, *time, stamp)?,
            Operation::Unlink(path) => self.unlink(path)?,
            Operation::Rmdir(path) => self.rmdir(path)?,
            Operation::Rename(from, to) => self.rename(from, to, stamp)?,
            Operation::Unlock(path) => self.unlock(path)?,
        }

        self.writer = stamp.writer;
        self.mtime = stamp.time;
        self.record_change(&serde_json::to_vec(&(op, stamp)).unwrap_or_default());
        Ok(())
    }

    fn parent_directory(&self, path: &str) -> Result<u64, Errno> {
        let directory = self.parent_inode(path).ok_or(Errno::ENOENT)?;
        let is_directory =
            directory == ROOT_INODE || self.entry(directory).is_some_and(TreeEntry::is_directory);
        if is_directory {
            Ok(directory)
        } else {
            Err(Errno::ENOTDIR)
        }
    }

    fn create(
        &mut self,
        path: &str,
        content: EntryContent,
        stamp: WriteStamp,
    ) -> Result<(), Errno> {
        let parent = self.parent_directory(path)?;
        let name = split_path(path).1;
        if matches!(name, "" | "." | "..") {
            return Err(Errno::EACCES);
        }
        if name.len() > 255 {
            return Err(Errno::ENAMETOOLONG);
        }
        if self.child(parent, name).is_some() {
            return Err(Errno::EEXIST);
        }

        let guest = if content == EntryContent::Directory {
            None
        } else {
            vm::guest_of_path(path)
        };
        if guest.is_some_and(|(id, node, kind)| self.vms.taken_by_another(id, node, kind)) {
            return Err(Errno::EEXIST);
        }
        if self.entries.len() + 1 >= MAX_INODES {
            return Err(Errno::ENOSPC);
        }

        let inode = self.version + 1;
        let entry = TreeEntry {
            parent,
            name: name.to_owned(),
            version: inode,
            writer: stamp.writer,
            mtime: stamp.time,
            content,
        };
        self.names.insert((parent, entry.name.clone()), inode);
        self.entries.insert(inode, entry);
        if let Some((id, node, kind)) = guest {
            self.vms.register(id, node, kind);
        }
        Ok(())
    }

    /// Edits a file. `plan` gets the old content, and returns the new length and a function that
    /// edits the resized content.
    fn edit_file<F: FnOnce(&mut Vec<u8>)>(
        &mut self,
        path: &str,
        stamp: WriteStamp,
        plan: impl FnOnce(&[u8]) -> (usize, F),
    ) -> Result<(), Errno> {
        let inode = self.find(path).ok_or(Errno::ENOENT)?;
        let total = self.total_size;
        let version = self.version + 1;
        let entry = self.entries.get_mut(&inode).ok_or(Errno::EISDIR)?;
        let EntryContent::File(bytes) = &mut entry.content else {
            return Err(Errno::EISDIR);
        };

        let (length, edit) = plan(bytes);
        if length > Platform::current().max_file_size() {
            return Err(Errno::EFBIG);
        }
        let total = total - bytes.len() + length;
        if total > MAX_TOTAL_SIZE {
            return Err(Errno::ENOSPC);
        }

        let bytes = Arc::make_mut(bytes);
        bytes.resize(length, 0);
        edit(bytes);
        entry.version = version;
        entry.writer = stamp.writer;
        entry.mtime = stamp.time;
        self.total_size = total;

        if let Some((id, node, kind)) = vm::guest_of_path(path) {
            self.vms.register(id, node, kind);
        }
        Ok(())
    }

    fn touch(&mut self, path: &str, time: u64, stamp: WriteStamp) -> Result<(), Errno> {
        let inode = self.find(path).ok_or(Errno::ENOENT)?;
        let version = self.version + 1;
        // The root's time is that of the last write.
        if let Some(entry) = self.entries.get_mut(&inode) {
            // Only the node that has taken a lock may renew it, and never with an earlier time.
            let is_lock = entry.is_directory() && split_path(path).0 == LOCK_DIRECTORY;
            if is_lock && (entry.writer != stamp.writer || time < entry.mtime) {
                return Err(Errno::EACCES);
            }
            entry.version = version;
            entry.writer = stamp.writer;
            entry.mtime = time;
        }
        Ok(())
    }

    fn unlink(&mut self, path: &str) -> Result<(), Errno> {
        let inode = self.find(path).ok_or(Errno::ENOENT)?;
        if self.entry(inode).is_none_or(TreeEntry::is_directory) {
            return Err(Errno::EISDIR);
        }
        self.remove(inode);
        if let Some((id, ..)) = vm::guest_of_path(path) {
            self.vms.unregister(id);
        }
        Ok(())
    }

    fn rmdir(&mut self, path: &str) -> Result<(), Errno> {
        let inode = self.find(path).ok_or(Errno::ENOENT)?;
        let entry = self.entry(inode).ok_or(Errno::EBUSY)?;
        if !entry.is_directory() {
            return Err(Errno::ENOTDIR);
        }
        if self.list(inode).next().is_some() {
            return Err(Errno::ENOTEMPTY);
        }

        self.remove(inode);
        Ok(())
    }

    /// Removes a directory, which must be that of a lock.
    fn unlock(&mut self, path: &str) -> Result<(), Errno> {
        if split_path(path).0 == LOCK_DIRECTORY {
            self.rmdir(path)
        } else {
            Err(Errno::EACCES)
        }
    }

    fn remove(&mut self, inode: u64) {
        if let Some(entry) = self.entries.remove(&inode) {
            self.total_size -= entry.size();
            self.names.remove(&(entry.parent, entry.name));
        }
    }

    fn rename(&mut self, from: &str, to: &str, stamp: WriteStamp) -> Result<(), Errno> {
        let inode = self.find(from).ok_or(Errno::ENOENT)?;
        let entry = self.entry(inode).ok_or(Errno::EBUSY)?.clone();
        if entry.is_directory() && self.list(inode).next().is_some() {
            return Err(Errno::ENOTEMPTY);
        }
        let parent = self.parent_directory(to)?;
        let name = split_path(to).1;
        if parent == inode {
            return Err(Errno::EINVAL);
        }

        let target = self.child(parent, name);
        match target.and_then(|target| self.entry(target)) {
            Some(found) if found.is_directory() && !entry.is_directory() => {
                return Err(Errno::EISDIR);
            }
            Some(found) if !found.is_directory() && entry.is_directory() => {
                return Err(Errno::ENOTDIR);
            }
            Some(_) if target.is_some_and(|target| self.list(target).next().is_some()) => {
                return Err(Errno::ENOTEMPTY);
            }
            _ => {}
        }

        let old_vmid = vm::guest_of_path(from).map(|(id, ..)| id);
        let new_guest = if entry.is_directory() {
            None
        } else {
            vm::guest_of_path(to)
        };
        if let Some((id, node, kind)) = new_guest
            && old_vmid != Some(id)
            && self.vms.taken_by_another(id, node, kind)
        {
            return Err(Errno::EEXIST);
        }

        if let Some(target) = target.filter(|target| *target != inode) {
            self.remove(target);
        }

        // As in the real pmxcfs, only the old name counts here, whatever its directory was.
        if !entry.is_directory()
            && let Some(id) = vm::vmid_of_file_name(split_path(from).1)
        {
            self.vms.unregister(id);
        }
        if let Some((id, node, kind)) = new_guest {
            self.vms.register(id, node, kind);
        }

        self.names.remove(&(entry.parent, entry.name));
        self.names.insert((parent, name.to_owned()), inode);
        let version = self.version + 1;
        if let Some(entry) = self.entries.get_mut(&inode) {
            name.clone_into(&mut entry.name);
            entry.parent = parent;
            entry.version = version;
            entry.writer = stamp.writer;
        }
        Ok(())
    }
}
