//! Computes SHA-256 as fast as the processor allows.
//!
//! With the processor's SHA extensions, this program is as fast as any. Without them OpenSSL is
//! faster by half, because it uses AVX2. So whole images are then piped through `openssl`, if it is
//! installed.

use std::env;
use std::fs::File;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use cias_host::runner::process_without_secrets;
use rustix::fs::sendfile;
use rustix::net::sockopt::set_socket_send_buffer_size;
use sha2::{Digest, Sha256};

/// Tells OpenSSL which instructions not to use. If it is set, OpenSSL is used on any processor.
const OPENSSL_CPU_FLAGS_VAR: &str = "OPENSSL_ia32cap";
/// The send buffer of the socket to OpenSSL, as far as the kernel allows.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Small enough for the processor's cache.
const READ_CHUNK_BYTES: usize = 128 << 10;
pub(crate) const SHA256_BYTES: usize = 32;

pub(crate) enum Sha256Hasher {
    InProcess(Sha256),
    /// An `openssl` process, and the socket that it reads from.
    OpenSsl(Child, UnixStream),
}

impl Sha256Hasher {
    /// For inputs too small to be worth starting a process.
    pub(crate) fn in_process() -> Self {
        Self::InProcess(Sha256::new())
    }

    /// For a whole image.
    pub(crate) fn fastest() -> Self {
        if is_x86_feature_detected!("sha") && env::var_os(OPENSSL_CPU_FLAGS_VAR).is_none() {
            return Self::in_process();
        }
        Self::spawn_openssl().unwrap_or_else(|error| {
            log::debug!("hashing without openssl: {error}");
            Self::in_process()
        })
    }

    /// A pipe would wake its writer after each of OpenSSL's small reads, and take half as long
    /// again as a socket.
    fn spawn_openssl() -> std::io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        set_socket_send_buffer_size(&ours, SOCKET_BUFFER_BYTES)?;
        let child = process_without_secrets("openssl")
            .args(["dgst", "-sha256", "-binary"])
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            // Keeps Ctrl-C from OpenSSL, which ends when this program closes the socket.
            .process_group(0)
            .spawn()?;
        Ok(Self::OpenSsl(child, ours))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) -> Result<()> {
        match self {
            Self::InProcess(hasher) => hasher.update(bytes),
            Self::OpenSsl(_, input) => {
                input
                    .write_all(bytes)
                    .context("passing the image to `openssl dgst`")?;
            }
        }
        Ok(())
    }

    /// The SHA-256 of these parts of `file`, which must not change meanwhile.
    pub(crate) fn hash_ranges(
        mut self,
        file: &File,
        parts: impl IntoIterator<Item = Range<u64>>,
    ) -> Result<[u8; SHA256_BYTES]> {
        let mut buffer = vec![0; READ_CHUNK_BYTES];
        for Range { mut start, end } in parts {
            while start < end {
                let left = usize::try_from(end - start)?;

                // `sendfile` avoids a copy. If it fails, the plain read below works or reports why
                // not.
                if let Self::OpenSsl(_, input) = &self {
                    let sent = sendfile(input, file, Some(&mut start), left);
                    if sent.is_ok_and(|count| count > 0) {
                        continue;
                    }
                }

                let piece = &mut buffer[..left.min(READ_CHUNK_BYTES)];
                file.read_exact_at(piece, start)
                    .context("reading the copy of the image")?;
                self.update(piece)?;
                start += piece.len() as u64;
            }
        }
        self.finish()
    }

    pub(crate) fn finish(self) -> Result<[u8; SHA256_BYTES]> {
        match self {
            Self::InProcess(hasher) => Ok(hasher.finalize().into()),
            Self::OpenSsl(mut child, input) => {
                input
                    .shutdown(Shutdown::Write)
                    .context("passing the image to `openssl dgst`")?;

                let mut digest = Vec::new();
                let mut output = child
                    .stdout
                    .take()
                    .context("finding the pipe from OpenSSL")?;
                let read = output.read_to_end(&mut digest);
                let status = child.wait().context("waiting for `openssl dgst`")?;
                read.context("reading what `openssl dgst` prints")?;

                ensure!(
                    status.success(),
                    "`openssl dgst -sha256` failed ({status}): repair the package openssl, or \
                     remove it"
                );
                digest
                    .try_into()
                    .ok()
                    .context("`openssl dgst -sha256` printed no SHA-256")
            }
        }
    }
}
