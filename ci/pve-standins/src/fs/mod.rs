//! A stand-in for pmxcfs's file system: FUSE over the group's database. Changes are answered from
//! threads of their own, because they may have to wait for the other members.

mod overlap;
mod serve;
mod synthetic;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use fuser::{FileAttr, FileType, INodeNo};
use nix::errno::Errno;
use overlap::SyntheticReaders;
use synthetic::SyntheticEntry;

use crate::db::{Operation, ROOT_INODE, TreeEntry, is_private};
use crate::group::{GroupState, ReplicationGroup};
use crate::platform::Platform;

/// Inodes of synthetic entries start here; the database's are shifted by one, because FUSE's root
/// is 1.
const FIRST_SYNTHETIC_INODE: u64 = 1 << 60;
/// The kernel may cache nothing: another member may change it at any time.
const CACHE_TTL: Duration = Duration::ZERO;

/// The file system of one node.
#[derive(Clone)]
pub struct ClusterFs(Arc<SharedState>);

struct SharedState {
    group: Arc<ReplicationGroup>,
    node_name: String,
    gid: u32,
    started: SystemTime,
    /// By file handle: the text that a synthetic file had when it was opened.
    open_files: Mutex<HashMap<u64, Vec<u8>>>,
    /// By inode of the database: the path under which the kernel has looked it up.
    known_paths: Mutex<HashMap<u64, String>>,
    readers: Mutex<SyntheticReaders>,
    next_handle: AtomicU64,
}

/// What a FUSE inode number refers to.
enum Inode {
    Database(u64),
    Synthetic(SyntheticEntry),
}

fn resolve_inode(number: INodeNo) -> Result<Inode, Errno> {
    match number.0.checked_sub(FIRST_SYNTHETIC_INODE) {
        None => Ok(Inode::Database(number.0 - 1)),
        Some(index) => {
            let index = usize::try_from(index).map_err(|_| Errno::ENOENT)?;
            synthetic::entries()
                .get(index)
                .map(|(_, item)| Inode::Synthetic(*item))
                .ok_or(Errno::ENOENT)
        }
    }
}

fn name_as_str(name: &OsStr) -> Result<&str, Errno> {
    name.to_str().ok_or(Errno::EINVAL)
}

impl ClusterFs {
    /// The file system of the node named `me`.
    pub fn new(group: Arc<ReplicationGroup>, me: &str) -> Self {
        let www = nix::unistd::Group::from_name("www-data").ok().flatten();
        Self(Arc::new(SharedState {
            group,
            node_name: me.to_owned(),
            gid: www.map_or(0, |group| group.gid.as_raw()),
            started: SystemTime::now(),
            open_files: Mutex::default(),
            known_paths: Mutex::default(),
            readers: Mutex::default(),
            next_handle: AtomicU64::new(1),
        }))
    }

    fn state(&self) -> std::sync::MutexGuard<'_, GroupState> {
        self.0.group.lock()
    }

    fn known_paths(&self) -> std::sync::MutexGuard<'_, HashMap<u64, String>> {
        self.0
            .known_paths
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The entry that has taken the place of `inode`, or that inode itself. The real pmxcfs serves
    /// paths, so a file that another member replaces never seems to be gone.
    fn current_inode(&self, state: &GroupState, inode: u64) -> Result<u64, Errno> {
        if inode == ROOT_INODE || state.tree.entry(inode).is_some() {
            return Ok(inode);
        }
        let paths = self.known_paths();
        let path = paths.get(&inode).ok_or(Errno::ENOENT)?;
        state.tree.find(path).ok_or(Errno::ENOENT)
    }

    /// The path of `name` in the directory `parent`. EACCES for synthetic entries, which are
    /// read-only.
    fn writable_child_path(&self, parent: INodeNo, name: &OsStr) -> Result<String, Errno> {
        let (Inode::Database(directory), name) = (resolve_inode(parent)?, name_as_str(name)?)
        else {
            return Err(Errno::EACCES);
        };
        if directory == ROOT_INODE && synthetic::entries().iter().any(|(item, _)| *item == name) {
            return Err(Errno::EACCES);
        }

        let directory = self.state().tree.path(directory).ok_or(Errno::ENOENT)?;
        Ok(if directory.is_empty() {
            name.to_owned()
        } else {
            format!("{directory}/{name}")
        })
    }

    /// The path of an inode. EACCES for synthetic entries.
    fn writable_path(&self, number: INodeNo) -> Result<String, Errno> {
        match resolve_inode(number)? {
            Inode::Database(inode) => {
                let state = self.state();
                let inode = self.current_inode(&state, inode)?;
                state.tree.path(inode).ok_or(Errno::ENOENT)
            }
            Inode::Synthetic(_) => Err(Errno::EACCES),
        }
    }

    /// The attributes of an entry that was just created. If it is missing, another member's
    /// database has replaced ours meanwhile and the change is lost; the error is then the same as
    /// without quorum.
    fn attributes_of_created(&self, parent: INodeNo, name: &OsStr) -> Result<FileAttr, Errno> {
        self.lookup(parent, name).map_err(|error| {
            if error == Errno::ENOENT {
                Errno::EACCES
            } else {
                error
            }
        })
    }

    fn lookup(&self, parent: INodeNo, name: &OsStr) -> Result<FileAttr, Errno> {
        let (Inode::Database(directory), name) = (resolve_inode(parent)?, name_as_str(name)?)
        else {
            return Err(Errno::ENOTDIR);
        };

        let synthetic_index = synthetic::entries()
            .iter()
            .position(|(synthetic_name, _)| *synthetic_name == name);
        let number = match synthetic_index {
            Some(index) if directory == ROOT_INODE => FIRST_SYNTHETIC_INODE + index as u64,
            _ => {
                let state = self.state();
                let child = state.tree.child(directory, name).ok_or(Errno::ENOENT)?;
                let path = state.tree.path(child).ok_or(Errno::ENOENT)?;
                self.known_paths().insert(child, path);
                child + 1
            }
        };
        self.attributes(INodeNo(number))
    }

    fn attributes(&self, number: INodeNo) -> Result<FileAttr, Errno> {
        let item = resolve_inode(number)?;
        let state = self.state();
        let writable = self.0.group.is_quorate(&state);

        // On 9 everybody may enter directories and follow links, and links have no time.
        let (public_mode, link_time) = match Platform::current() {
            Platform::Pve3 => (0o750, self.start_time()),
            Platform::Pve9 => (0o755, 0),
        };

        let (kind, mode, size, time) = match item {
            Inode::Database(inode) => {
                let inode = self.current_inode(&state, inode)?;
                let path = state.tree.path(inode).ok_or(Errno::ENOENT)?;
                let entry = state.tree.entry(inode);
                let is_directory = entry.is_none_or(TreeEntry::is_directory);
                let mode: u16 = match (is_directory, is_private(&path)) {
                    (true, false) => public_mode,
                    (true, true) => 0o700,
                    (false, false) => 0o640,
                    (false, true) => 0o600,
                };
                let kind = if is_directory {
                    FileType::Directory
                } else {
                    FileType::RegularFile
                };
                (
                    kind,
                    mode,
                    entry.map_or(0, TreeEntry::size),
                    entry.map_or(state.tree.mtime, |e| e.mtime),
                )
            }
            Inode::Synthetic(item) => {
                let started = self.start_time();
                if let Some(target) = item.link_target(&self.0.node_name) {
                    (FileType::Symlink, public_mode, target.len(), link_time)
                } else {
                    let size = item
                        .text(&self.0.group, &state, &self.0.node_name, started)
                        .len();
                    let mode = if item == SyntheticEntry::Debug {
                        0o640
                    } else {
                        0o440
                    };
                    (FileType::RegularFile, mode, size, started)
                }
            }
        };

        let mode = if writable { mode } else { mode & !0o222 };
        Ok(self.file_attr(number, kind, mode, size as u64, time))
    }

    /// Changes nothing. 9 accepts the mode and the owner that a file has anyway (read in the
    /// source).
    fn set_permissions(
        &self,
        number: INodeNo,
        mode: Option<fuser::Mode>,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> Result<FileAttr, Errno> {
        if Platform::current() == Platform::Pve3 {
            return Err(Errno::ENOSYS);
        }
        let is_private = is_private(&self.writable_path(number)?);
        let fixed_mode = if is_private { 0o600 } else { 0o640 };
        let is_unchanged = mode.is_none_or(|mode| mode.bits() == fixed_mode)
            && uid.is_none_or(|uid| uid == 0)
            && gid.is_none_or(|gid| gid == self.0.gid);
        if !is_unchanged {
            return Err(Errno::EPERM);
        }
        self.attributes(number)
    }

    fn file_attr(&self, ino: INodeNo, kind: FileType, perm: u16, size: u64, time: u64) -> FileAttr {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(time);
        let has_blocks = kind != FileType::Symlink || Platform::current() == Platform::Pve3;
        FileAttr {
            ino,
            size,
            blocks: if has_blocks { size.div_ceil(512) } else { 0 },
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm,
            nlink: if kind == FileType::Directory { 2 } else { 1 },
            uid: 0,
            gid: self.0.gid,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }

    fn start_time(&self) -> u64 {
        self.0
            .started
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |time| time.as_secs())
    }

    /// The entries of a directory: inode, type and name.
    fn list_directory(&self, number: INodeNo) -> Result<Vec<(u64, FileType, String)>, Errno> {
        let Inode::Database(directory) = resolve_inode(number)? else {
            return Err(Errno::ENOTDIR);
        };
        let state = self.state();
        let parent = state
            .tree
            .entry(directory)
            .map_or(ROOT_INODE, |entry| entry.parent);

        let mut entries = vec![
            (number.0, FileType::Directory, ".".to_owned()),
            (parent + 1, FileType::Directory, "..".to_owned()),
        ];

        for (name, inode) in state.tree.list(directory) {
            let is_directory = state.tree.entry(inode).is_some_and(TreeEntry::is_directory);
            let kind = if is_directory {
                FileType::Directory
            } else {
                FileType::RegularFile
            };
            entries.push((inode + 1, kind, name.to_owned()));
        }

        if directory != ROOT_INODE {
            return Ok(entries);
        }

        for (index, (name, item)) in synthetic::entries().iter().enumerate() {
            let kind = if item.link_target("").is_some() {
                FileType::Symlink
            } else {
                FileType::RegularFile
            };
            entries.push((
                FIRST_SYNTHETIC_INODE + index as u64,
                kind,
                (*name).to_owned(),
            ));
        }
        Ok(entries)
    }

    /// Opens a file; a synthetic one gets a handle to its text.
    fn open_file(&self, number: INodeNo, to_write: bool) -> Result<Option<u64>, Errno> {
        match resolve_inode(number)? {
            Inode::Database(_) => Ok(None),
            Inode::Synthetic(_) if to_write => Err(Errno::EACCES),
            Inode::Synthetic(item) => {
                let text = item.text(
                    &self.0.group,
                    &self.state(),
                    &self.0.node_name,
                    self.start_time(),
                );
                let handle = self.0.next_handle.fetch_add(1, Ordering::Relaxed);
                self.lock_open_files().insert(handle, text.into_bytes());
                Ok(Some(handle))
            }
        }
    }

    fn lock_open_files(&self) -> std::sync::MutexGuard<'_, HashMap<u64, Vec<u8>>> {
        self.0
            .open_files
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn readers(&self) -> std::sync::MutexGuard<'_, SyntheticReaders> {
        self.0
            .readers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn read_range(
        &self,
        number: INodeNo,
        handle: u64,
        offset: u64,
        size: u32,
    ) -> Result<Vec<u8>, Errno> {
        let part = |bytes: &[u8]| {
            let from = usize::try_from(offset)
                .unwrap_or(usize::MAX)
                .min(bytes.len());
            bytes[from..bytes.len().min(from + size as usize)].to_vec()
        };

        match resolve_inode(number)? {
            Inode::Database(inode) => {
                let state = self.state();
                let inode = self.current_inode(&state, inode)?;
                let entry = state.tree.entry(inode).ok_or(Errno::ENOENT)?;
                entry.bytes().map(|bytes| part(bytes)).ok_or(Errno::EISDIR)
            }
            Inode::Synthetic(_) => self
                .lock_open_files()
                .get(&handle)
                .map(|bytes| part(bytes))
                .ok_or(Errno::EBADF),
        }
    }

    /// Submits a change from a new thread, and calls `answer` with the result.
    fn submit_change(
        &self,
        op: Result<Operation, Errno>,
        answer: impl FnOnce(&Self, Result<(), Errno>) + Send + 'static,
    ) {
        match op {
            Err(errno) => answer(self, Err(errno)),
            Ok(op) => {
                let fs = self.clone();
                std::thread::spawn(move || {
                    let result = fs.0.group.submit(&op);
                    answer(&fs, result);
                });
            }
        }
    }
}
