//! The stand-in's FUSE callbacks. What the real pmxcfs lacks fails with ENOSYS
//! (docs/dev/facts.md 15).

use std::ffi::OsStr;
use std::path::Path;
use std::time::SystemTime;

use fuser::{
    FileHandle, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, Mode, OpenAccMode,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow,
    WriteFlags,
};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};

use super::{CACHE_TTL, ClusterFs, Inode, resolve_inode};
use crate::db::{LOCK_DIRECTORY, MAX_INODES, MAX_TOTAL_SIZE, Operation, split_path};

const GENERATION: Generation = Generation(0);

fn to_fuse_errno(errno: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(errno as i32)
}

fn to_unix_seconds(time: TimeOrNow) -> u64 {
    let time = match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    };
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |time| time.as_secs())
}

fn answer_entry(reply: ReplyEntry, attributes: Result<fuser::FileAttr, Errno>) {
    match attributes {
        Ok(attributes) => reply.entry(&CACHE_TTL, &attributes, GENERATION),
        Err(errno) => reply.error(to_fuse_errno(errno)),
    }
}

fn answer_attributes(reply: ReplyAttr, attributes: Result<fuser::FileAttr, Errno>) {
    match attributes {
        Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
        Err(errno) => reply.error(to_fuse_errno(errno)),
    }
}

fn answer_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(to_fuse_errno(errno)),
    }
}

impl Filesystem for ClusterFs {
    /// Like the real daemon, this one exits when its file system is unmounted, but not at once: the
    /// recorded `pvecm add` unmounts it, and then still finds the daemon running.
    fn destroy(&self) {
        std::thread::spawn(|| {
            std::thread::sleep(std::time::Duration::from_secs(3));
            // A process may always signal itself.
            let _ = kill(nix::unistd::getpid(), Signal::SIGTERM);
        });
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = Self::lookup(self, parent, name);
        if let Ok(attributes) = &found {
            self.readers()
                .abort_on_overlap(attributes.ino, request.pid());
        }
        answer_entry(reply, found);
    }

    fn forget(&self, _: &Request, ino: INodeNo, _: u64) {
        if let Ok(Inode::Database(inode)) = resolve_inode(ino) {
            self.known_paths().remove(&inode);
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        answer_attributes(reply, self.attributes(ino));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr {
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
            ..
        } = changes;
        if mode.is_some() || uid.is_some() || gid.is_some() {
            return answer_attributes(reply, self.set_permissions(ino, mode, uid, gid));
        }

        // libfuse 2 passes times on only if it gets both, and otherwise reports success.
        if size.is_none() && (atime.is_none() || mtime.is_none()) {
            return answer_attributes(reply, self.attributes(ino));
        }

        let op = self
            .writable_path(ino)
            .map(|path| match (size, mtime.map(to_unix_seconds)) {
                (Some(size), _) => Operation::Truncate(path, size),
                (None, Some(0)) if split_path(&path).0 == LOCK_DIRECTORY => Operation::Unlock(path),
                (None, time) => Operation::Touch(
                    path,
                    time.unwrap_or_else(|| to_unix_seconds(TimeOrNow::Now)),
                ),
            });

        let old = self.attributes(ino);
        // If a lock was just removed, the answer has its old attributes.
        let is_unlock = matches!(op, Ok(Operation::Unlock(_)));
        self.submit_change(op, move |fs, result| {
            let new = result.and_then(|()| fs.attributes(ino));
            answer_attributes(
                reply,
                if is_unlock && new == Err(Errno::ENOENT) {
                    old
                } else {
                    new
                },
            );
        });
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let target = match resolve_inode(ino) {
            Ok(Inode::Synthetic(found)) => found.link_target(&self.0.node_name),
            _ => None,
        };
        match target {
            Some(target) => reply.data(target.as_bytes()),
            None => reply.error(fuser::Errno::EINVAL),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = name.to_owned();
        self.submit_change(
            self.writable_child_path(parent, &name)
                .map(Operation::Mkdir),
            move |fs, result| {
                answer_entry(
                    reply,
                    result.and_then(|()| Self::attributes_of_created(fs, parent, &name)),
                );
            },
        );
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.submit_change(
            self.writable_child_path(parent, name)
                .map(Operation::Unlink),
            |_, result| {
                answer_empty(reply, result);
            },
        );
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.submit_change(
            self.writable_child_path(parent, name).map(Operation::Rmdir),
            |_, result| {
                answer_empty(reply, result);
            },
        );
    }

    fn symlink(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.error(fuser::Errno::ENOSYS);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(fuser::Errno::EINVAL);
        }

        let paths = self
            .writable_child_path(parent, name)
            .and_then(|from| Ok((from, self.writable_child_path(newparent, newname)?)));
        self.submit_change(
            paths.map(|(from, to)| Operation::Rename(from, to)),
            |_, result| {
                answer_empty(reply, result);
            },
        );
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(fuser::Errno::EPERM);
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.open_file(ino, flags.acc_mode() != OpenAccMode::O_RDONLY) {
            Ok(None) => reply.opened(FileHandle(0), FopenFlags::empty()),
            Ok(Some(handle)) => {
                self.readers().open(handle, ino, request.pid());
                reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(errno) => reply.error(to_fuse_errno(errno)),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.read_range(ino, fh.0, offset, size) {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(to_fuse_errno(errno)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let op = self
            .writable_path(ino)
            .map(|path| Operation::Write(path, offset, data.to_vec()));
        self.submit_change(op, move |_, result| match result {
            Ok(()) => reply.written(length),
            Err(errno) => reply.error(to_fuse_errno(errno)),
        });
    }

    fn flush(
        &self,
        request: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: LockOwner,
        reply: ReplyEmpty,
    ) {
        // `close` waits for this call, but not for `release`.
        self.readers().close_if_opened_by(fh.0, request.pid());
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.readers().close(fh.0);
        self.lock_open_files().remove(&fh.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let entries = match self.list_directory(ino) {
            Ok(entries) => entries,
            Err(errno) => return reply.error(to_fuse_errno(errno)),
        };

        for (index, (inode, kind, name)) in (1..).zip(entries) {
            if index > offset && reply.add(INodeNo(inode), index, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (used, inodes) = {
            let state = self.state();
            (
                state.tree.used_bytes() as u64,
                state.tree.entry_count() as u64,
            )
        };
        let blocks = MAX_TOTAL_SIZE as u64 / 4096;
        let free = (MAX_TOTAL_SIZE as u64).saturating_sub(used) / 4096;
        let files = MAX_INODES as u64;
        let left = (MAX_INODES as u64).saturating_sub(inodes);
        reply.statfs(blocks, free, free, files, left, 4096, 255, 4096);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = name.to_owned();
        self.submit_change(
            self.writable_child_path(parent, &name)
                .map(Operation::Create),
            move |fs, result| match result
                .and_then(|()| Self::attributes_of_created(fs, parent, &name))
            {
                Ok(attributes) => {
                    reply.created(
                        &CACHE_TTL,
                        &attributes,
                        GENERATION,
                        FileHandle(0),
                        FopenFlags::empty(),
                    );
                }
                Err(errno) => reply.error(to_fuse_errno(errno)),
            },
        );
    }
}
