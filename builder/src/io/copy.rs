//! Copies the source image while hashing it, as a reflink where the file system can.
//!
//! Copying and hashing take about the same time, so each has a thread. A third thread syncs as the
//! copy grows, so that the disk does not begin to write only at the end.

use std::fs::File;
use std::io::{Read, Write};
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle};

use anyhow::{Context, Result, anyhow};
use cias_host::hex;
use cias_host::interrupt::Interrupt;
use rustix::fs::{Advice, fadvise};
use sha2::{Digest, Sha256};

use crate::io::hasher::Sha256Hasher;
use crate::io::progress::ProgressPhase;

/// Large enough to be fast, small enough to notice Ctrl-C soon.
const CHUNK_BYTES: usize = 512 << 10;
/// How many chunks may be read before they are hashed.
const MAX_CHUNKS_READ_AHEAD: usize = 4;
/// How many chunks may be written before they are hashed: so few that they are still in the page
/// cache.
const MAX_CHUNKS_WRITTEN_AHEAD: usize = 32;
/// The copy is synced after every this many bytes, unless the disk is still busy.
const SYNC_INTERVAL_BYTES: u64 = 16 << 20;

const WRITING_CONTEXT: &str = "writing the copy of the image";
const READING_CONTEXT: &str = "reading the image";

/// Makes the empty `target` a reflink of `source`. Returns false if the file system can't do that.
pub(crate) fn try_reflink(source: &Path, target: &File) -> Result<bool> {
    let input = File::open(source).with_context(|| format!("reading {}", source.display()))?;
    match rustix::fs::ioctl_ficlone(target, input) {
        Ok(()) => Ok(true),
        Err(error) => {
            log::debug!(
                "no reflink of {}, so it is copied: {error}",
                source.display()
            );
            Ok(false)
        }
    }
}

/// Copies `input` into the new, empty `target` and passes all bytes to `on_bytes`; returns their
/// SHA-256 in hex.
///
/// The hashing thread reads the copy from the page cache. Passing buffers between two processors
/// would make reading three times as slow.
pub(crate) fn copy_and_hash(
    input: &mut impl Read,
    mut target: &File,
    mut on_bytes: impl FnMut(&[u8]),
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<String> {
    thread::scope(|scope| {
        let (to_hash, written) = mpsc::sync_channel(MAX_CHUNKS_WRITTEN_AHEAD);
        let hasher = scope.spawn(move || Sha256Hasher::fastest().hash_ranges(target, written));
        let (to_sync, due) = mpsc::sync_channel(1);
        let syncer = scope.spawn(move || {
            due.iter()
                .try_for_each(|written| sync_and_drop_cache(target, written))
        });

        let mut buffer = vec![0; CHUNK_BYTES];
        let mut at = 0;
        loop {
            interrupt.check()?;
            let count = read_retrying(input, &mut buffer).context(READING_CONTEXT)?;
            on_bytes(&buffer[..count]);
            target
                .write_all(&buffer[..count])
                .context(WRITING_CONTEXT)?;
            phase.add(count as u64);

            let end = at + count as u64;
            if count == 0 || at / SYNC_INTERVAL_BYTES < end / SYNC_INTERVAL_BYTES {
                // A full channel means that the disk is still busy. A closed one is reported below.
                let _ = to_sync.try_send(end);
            }
            if count == 0 {
                break;
            }
            if to_hash.send(at..end).is_err() {
                // The hashing thread has failed, which is reported below.
                break;
            }
            at = end;
        }

        drop((to_hash, to_sync));
        join_thread(syncer)?.context(WRITING_CONTEXT)?;
        Ok(hex::encode(join_thread(hasher)??))
    })
}

/// Syncs the first `written` bytes of the copy. That also empties the disk's own cache, which the
/// final sync would otherwise have to do for the whole image.
fn sync_and_drop_cache(target: &File, written: u64) -> std::io::Result<()> {
    target.sync_data()?;
    if let hashed @ Some(_) = NonZeroU64::new(
        written.saturating_sub(((MAX_CHUNKS_WRITTEN_AHEAD + 2) * CHUNK_BYTES) as u64),
    ) {
        // Frees the cached pages for the next bytes. This is only a hint, so an error does no harm.
        let _ = fadvise(target, 0, hashed, Advice::DontNeed);
    }
    Ok(())
}

/// Waits for a thread, and turns its panic into an error.
pub(crate) fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T> {
    thread
        .join()
        .map_err(|_| anyhow!("a thread of the build panicked"))
}

/// The SHA-256 of everything in `input`, in hex, and its length.
pub fn hash_reader(
    input: &mut impl Read,
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<(String, u64)> {
    hash_in_thread(Sha256Hasher::in_process(), input, interrupt, phase, |_| ())
}

/// Like [`hash_reader`], but for a whole image, and passes all bytes to `on_bytes`.
pub(crate) fn hash_and_scan(
    input: &mut impl Read,
    on_bytes: impl FnMut(&[u8]),
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<String> {
    Ok(hash_in_thread(Sha256Hasher::fastest(), input, interrupt, phase, on_bytes)?.0)
}

/// Passes all bytes of `input` to `on_bytes`.
pub(crate) fn scan(
    input: &mut impl Read,
    mut on_bytes: impl FnMut(&[u8]),
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        interrupt.check()?;
        let count = read_retrying(input, &mut buffer).context(READING_CONTEXT)?;
        if count == 0 {
            return Ok(());
        }
        on_bytes(&buffer[..count]);
        phase.add(count as u64);
    }
}

/// SHA-256 of `bytes` in hex.
pub fn hash_bytes(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Passes all bytes of `input` to `each`, while another thread hashes them.
fn hash_in_thread(
    mut hasher: Sha256Hasher,
    input: &mut impl Read,
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
    mut each: impl FnMut(&[u8]),
) -> Result<(String, u64)> {
    thread::scope(|scope| {
        let (full, filled) = mpsc::channel::<(Vec<u8>, usize)>();
        let (free, freed) = mpsc::channel();
        let hasher = scope.spawn(move || {
            for (buffer, count) in filled {
                hasher.update(&buffer[..count])?;
                // At the end the reader takes no buffers back, which is not an error.
                let _ = free.send(buffer);
            }
            hasher.finish()
        });

        let mut total = 0;
        let mut buffers = 0;
        loop {
            interrupt.check()?;
            let mut buffer = if buffers < MAX_CHUNKS_READ_AHEAD {
                buffers += 1;
                vec![0; CHUNK_BYTES]
            } else {
                let Ok(buffer) = freed.recv() else { break };
                buffer
            };
            let count = read_retrying(input, &mut buffer).context(READING_CONTEXT)?;
            if count == 0 {
                break;
            }
            each(&buffer[..count]);
            total += count as u64;
            phase.add(count as u64);
            // The thread ends early only for an error, which is read below.
            if full.send((buffer, count)).is_err() {
                break;
            }
        }

        drop(full);
        let sum = join_thread(hasher)??;
        Ok((hex::encode(sum), total))
    })
}

/// The first `limit` bytes of `input`, or all if it has fewer.
pub(crate) fn read_at_most(input: impl Read, limit: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// One read, repeated if a signal interrupts it.
fn read_retrying(input: &mut impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match input.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn however_long_the_input_is_the_hash_is_sha_256() {
        let bytes: Vec<u8> = (0..800_000_u32)
            .flat_map(|at| at.wrapping_mul(2_654_435_761).to_le_bytes())
            .collect();
        for length in [
            0,
            1,
            55,
            56,
            63,
            64,
            65,
            127,
            128,
            1000,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            bytes.len(),
        ] {
            let interrupt = Interrupt::default();
            let mut phase = ProgressPhase::silent();
            let found = hash_reader(&mut &bytes[..length], &interrupt, &mut phase).unwrap();
            let wanted = hex::encode(Sha256::digest(&bytes[..length]));
            assert_eq!(found, (wanted.clone(), length as u64), "{length} bytes");
            let large =
                hash_and_scan(&mut &bytes[..length], |_| (), &interrupt, &mut phase).unwrap();
            assert_eq!(large, wanted, "{length} bytes");
            assert_eq!(hash_bytes(&bytes[..length]), wanted, "{length} bytes");
        }
    }
}
