//! The change log of a busy time, in a fraction of that time.
//!
//! The lab logs in as a mount does, and sends the two requests of each flushed overwrite without
//! its data. So the metadata server logs, saves and rotates by itself, and the nodes follow it.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_storage::moosefs::key_file::KeyFile;
use cias_storage::moosefs::proof;
use cias_storage::moosefs::protocol::MASTER_CLIENT_PORT;
use md5::{Digest, Md5};

use super::IMAGE_DIRECTORY;
use crate::rack::Rack;
use crate::wait;

const CURRENT_LOG: &str = "/var/lib/mfs/changelog.0.mfs";

/// A node keeps six logs. Once all of them are from the busy time, more writes change nothing.
const ENOUGH_ROTATIONS: u32 = 7;

const WRITES_PER_BATCH: u64 = 500;

const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);

/// The types of the requests. That of a reply is one higher.
const REGISTER: u32 = 400;
const WRITE_CHUNK: u32 = 434;
const WRITE_CHUNK_END: u32 = 436;

/// A constant of the protocol, with which each registration begins.
const GREETING: &[u8] = b"DjI1GAQDULI5d2YjA26ypc3ovkhjvhciTQVx3CS4nYgtBoUcsljiVpsErJENHaw0";
const GET_CHALLENGE: &[u8] = b"\x01";
/// A new session of version 4.57.5, which is named `lab` and mounts `/`.
const NEW_SESSION: &[u8] = b"\x02\0\x04\x39\x0a\0\0\0\x04lab\0\0\0\0\x02/\0";

/// Logs so many `writes` on the server `master`.
pub(super) fn fill(rack: &Rack, master: usize, writes: u64) -> Result<()> {
    let server = &rack.servers[master];
    let file = format!("{IMAGE_DIRECTORY}/logged");
    let inode = server.run(&format!(
        "echo | dd of={file} conv=fsync,notrunc status=none && stat -c %i {file}"
    ))?;
    let password = server.run("sed -n 's/^mfspassword=//p' /etc/mfs/mfsmount.cfg; true")?;
    let address = (rack.vip(), MASTER_CLIENT_PORT);
    let mut stream = rack.net.enter(|| Ok(TcpStream::connect(address)?))?;
    stream.set_read_timeout(Some(wait::scaled(ANSWER_TIMEOUT)))?;
    if let Some(key) = KeyFile::configured(&rack.root_of(master)?)?.and_then(|file| file.send) {
        proof::prove(&mut stream, key)?;
    }
    let mut session = MountSession::log_in(stream, &password)?;

    let start = Instant::now();
    let log = rack.root_of(master)?.path(CURRENT_LOG);
    let mut log_bytes = 0;
    let mut longest_bytes = 0;
    let mut rotations = 0;
    let mut sent = 0;
    let overwrite = session.overwrite_requests(inode.parse()?)?;
    while sent < writes {
        session.repeat(&overwrite)?;
        sent += WRITES_PER_BATCH;

        // The file is missing for a moment after a rotation.
        let bytes = log.metadata().map_or(0, |file| file.size());
        rotations += u32::from(bytes < log_bytes);
        log_bytes = bytes;
        // The first log may be longer than the later ones.
        if rotations > 0 {
            longest_bytes = log_bytes.max(longest_bytes);
        }

        // Right after a rotation, a takeover would have nothing to replay.
        if rotations >= ENOUGH_ROTATIONS && log_bytes >= longest_bytes / 2 {
            break;
        }
    }

    rack.note(&format!(
        "logged {sent} writes in {} s; the log was rotated {rotations} times, and has {} MiB",
        start.elapsed().as_secs(),
        log_bytes >> 20
    ));
    Ok(())
}

struct MountSession {
    link: BufReader<TcpStream>,
}

impl MountSession {
    /// The password is empty if the storage is open.
    fn log_in(stream: TcpStream, password: &str) -> Result<Self> {
        stream.set_nodelay(true)?;
        let mut session = Self {
            link: BufReader::new(stream),
        };

        let challenge = session.ask(REGISTER, &[GREETING, GET_CHALLENGE])?;
        let (first, second) = challenge.split_at(challenge.len() / 2);
        let proof = Md5::digest([first, &Md5::digest(password), second].concat());
        let reply = session.ask(REGISTER, &[GREETING, NEW_SESSION, &proof])?;
        ensure!(reply.len() > 1, "the login ended with status {reply:?}");
        Ok(session)
    }

    /// Overwrites the first chunk of a file once, and returns both requests.
    fn overwrite_requests(&mut self, inode: u32) -> Result<[Vec<u8>; 2]> {
        let (message_id, index, flags) = ([0; 4], [0; 4], [0]);
        let inode = inode.to_be_bytes();
        let begin: [&[u8]; 4] = [&message_id, &inode, &index, &flags];
        let reply = self.ask(WRITE_CHUNK, &begin)?;
        let (length, chunk) = reply
            .get(5..21)
            .with_context(|| format!("a write was refused: {reply:?}"))?
            .split_at(8);

        let end: [&[u8]; 6] = [&message_id, chunk, &inode, &index, length, &flags];
        self.ask(WRITE_CHUNK_END, &end)?;
        Ok([packet(WRITE_CHUNK, &begin)?, packet(WRITE_CHUNK_END, &end)?])
    }

    /// Sends a batch of overwrites, all of which must succeed.
    fn repeat(&mut self, [begin, end]: &[Vec<u8>; 2]) -> Result<()> {
        let batch = [&begin[..], end]
            .concat()
            .repeat(usize::try_from(WRITES_PER_BATCH)?);
        self.link.get_mut().write_all(&batch)?;

        let deadline = Instant::now() + wait::scaled(ANSWER_TIMEOUT);
        let mut open_begins = WRITES_PER_BATCH;
        let mut open_ends = WRITES_PER_BATCH;
        while open_begins + open_ends > 0 {
            ensure!(Instant::now() < deadline, "{open_begins} writes still wait");
            // While the chunk is moved or compared, the server defers the beginnings, and the ends
            // pass them.
            if open_ends == 0 {
                self.link.get_mut().write_all(end)?;
                open_ends += 1;
            }

            let (kind, body) = self.receive()?;
            if kind == WRITE_CHUNK + 1 {
                ensure!(body.len() > 5, "a write was refused: {body:?}");
                open_begins -= 1;
            } else if kind == WRITE_CHUNK_END + 1 {
                ensure!(body.last() == Some(&0), "a write has failed: {body:?}");
                open_ends -= 1;
            }
        }
        Ok(())
    }

    /// Skips keep-alives and notifications.
    fn ask(&mut self, kind: u32, fields: &[&[u8]]) -> Result<Vec<u8>> {
        self.link.get_mut().write_all(&packet(kind, fields)?)?;
        loop {
            let (reply, body) = self.receive()?;
            if reply == kind + 1 {
                return Ok(body);
            }
        }
    }

    /// The type and the body of the next packet.
    fn receive(&mut self) -> Result<(u32, Vec<u8>)> {
        let mut header = [[0; 4]; 2];
        self.link
            .read_exact(header.as_flattened_mut())
            .context("waiting for the metadata server")?;
        let [kind, length] = header.map(u32::from_be_bytes);
        let mut body = vec![0; usize::try_from(length)?];
        self.link.read_exact(&mut body)?;
        Ok((kind, body))
    }
}

fn packet(kind: u32, fields: &[&[u8]]) -> Result<Vec<u8>> {
    let body = fields.concat();
    let length = u32::try_from(body.len())?;
    Ok([&kind.to_be_bytes()[..], &length.to_be_bytes(), &body].concat())
}
