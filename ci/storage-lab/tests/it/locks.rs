//! Locks on files outlast the clients that wait for them.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use storage_lab::Cluster;
use storage_lab::Daemon::{Master, Mount};

use crate::connection::{Connection, STATFS};

const OPEN: u32 = 430;
pub const FLOCK: u32 = 492;
pub const POSIX_LOCK: u32 = 494;

pub const GRANTED: Option<u8> = Some(0);

/// A session that has opened a file, and uses one kind of lock on it.
pub struct LockClient {
    pub connection: Connection,
    kind: u32,
    inode: u32,
}

impl LockClient {
    pub fn open(cluster: &Cluster, kind: u32, inode: u32) -> Result<Self> {
        const READ_AND_WRITE: u8 = 3;

        let mut connection = Connection::change_and_ask(cluster, "locker")?;
        connection.answer_to(STATFS)?;
        let as_root = [1, inode, 0, 0].map(u32::to_be_bytes);
        connection.send(OPEN, &[as_root.as_flattened(), &[READ_AND_WRITE]].concat())?;
        connection.answer_to(OPEN)?;
        Ok(Self {
            connection,
            kind,
            inode,
        })
    }

    /// Asks for an exclusive lock, and returns the status unless the request has to wait.
    pub fn lock(&mut self) -> Result<Option<u8>> {
        self.request(4, 2)
    }

    pub fn unlock(&mut self) -> Result<Option<u8>> {
        self.request(0, 0)
    }

    pub fn request(&mut self, flock_command: u8, posix_type: u8) -> Result<Option<u8>> {
        const POSIX_SET: u8 = 1;

        // The ids of the message, the file and the request, and an owner of 64 bits.
        let mut body = [1, self.inode, 1, 0, 1].map(u32::to_be_bytes).concat();
        if self.kind == FLOCK {
            body.push(flock_command);
        } else {
            body.extend([0, 0, 0, 1, POSIX_SET, posix_type]);
            body.extend([0, u64::MAX].map(u64::to_be_bytes).as_flattened());
        }
        self.connection.send(self.kind, &body)?;
        self.status()
    }

    /// The answer about the lock, if it comes before that to a later question.
    pub fn status(&mut self) -> Result<Option<u8>> {
        self.connection.send(STATFS, &[0, 0, 0, 2])?;
        let (kind, answer) = self.connection.wait_for(&[self.kind + 1, STATFS + 1])?;
        if kind == STATFS + 1 {
            return Ok(None);
        }
        self.connection.answer_to(STATFS)?;
        Ok(Some(answer[4]))
    }
}

#[test]
fn a_lock_passes_over_waiters_that_have_died() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    let file = File::create(cluster.node(0).mount().join("job.lock"))?;
    let inode = file.metadata()?.ino().try_into()?;
    drop(file);

    for kind in [POSIX_LOCK, FLOCK] {
        let mut holder = LockClient::open(&cluster, kind, inode)?;
        assert_eq!(holder.lock()?, GRANTED);
        let waiter = || -> Result<LockClient> {
            let mut client = LockClient::open(&cluster, kind, inode)?;
            assert_eq!(client.lock()?, None);
            Ok(client)
        };

        // The first and the last in the queue die. The server has seen that when it has opened the
        // next session.
        let (first, mut survivor, last) = (waiter()?, waiter()?, waiter()?);
        drop((first, last));
        let mut latecomer = waiter()?;

        assert_eq!(holder.unlock()?, GRANTED);
        assert_eq!(survivor.status()?, GRANTED, "lock of type {kind}");
        assert_eq!(latecomer.status()?, None);
        assert_eq!(survivor.unlock()?, GRANTED);
        assert_eq!(latecomer.status()?, GRANTED);
        assert_eq!(latecomer.unlock()?, GRANTED);
    }
    Ok(())
}
