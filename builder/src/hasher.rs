//! SHA-256 at the speed of the processor.
//!
//! With the processor's SHA extensions this program is as quick as any. Without them OpenSSL is quicker by half,
//! as it uses AVX2, so an image goes through its program where that is installed.

use anyhow::{Context, Result, ensure};
use rustix::fs::sendfile;
use rustix::net::sockopt::set_socket_send_buffer_size;
use sha2::{Digest, Sha256};
use std::env;
use std::fs::File;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// Tells OpenSSL which instructions to leave out. Where it is set, OpenSSL hashes here, too.
const LIMITS: &str = "OPENSSL_ia32cap";
/// Bytes that may be on their way to it, as far as the kernel allows.
const BUFFER: usize = 4 << 20;
/// Bytes that are read at once: they fit into the processor's cache.
const PIECE: usize = 128 << 10;
/// Bytes of a SHA-256.
pub const LENGTH: usize = 32;

/// Takes bytes, and in the end gives their SHA-256.
pub enum Hasher {
    /// In this process.
    Here(Sha256),
    /// In OpenSSL's, which reads from this socket.
    OpenSsl(Child, UnixStream),
}

impl Hasher {
    /// For a few bytes, for which no other program is started.
    pub fn small() -> Self {
        Self::Here(Sha256::new())
    }

    /// For a whole image.
    pub fn large() -> Self {
        if is_x86_feature_detected!("sha") && env::var_os(LIMITS).is_none() {
            return Self::small();
        }
        Self::openssl().unwrap_or_else(|_| Self::small())
    }

    /// A pipe would wake its writer after each of OpenSSL's small reads, and take half as long again as a socket.
    fn openssl() -> std::io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        set_socket_send_buffer_size(&ours, BUFFER)?;
        let child = Command::new("openssl")
            .args(["dgst", "-sha256", "-binary"])
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            // Ctrl-C is for this program, which then ends the other one.
            .process_group(0)
            .spawn()?;
        Ok(Self::OpenSsl(child, ours))
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) -> Result<()> {
        match self {
            Self::Here(hasher) => hasher.update(bytes),
            Self::OpenSsl(_, input) => {
                input
                    .write_all(bytes)
                    .context("passing the image to `openssl dgst`")?;
            }
        }
        Ok(())
    }

    /// The SHA-256 of these parts of `file`, which must not change meanwhile.
    pub fn of_parts(
        mut self,
        file: &File,
        parts: impl IntoIterator<Item = Range<u64>>,
    ) -> Result<[u8; LENGTH]> {
        let mut buffer = vec![0; PIECE];
        for Range { mut start, end } in parts {
            while start < end {
                let left = usize::try_from(end - start)?;
                // This copies nothing. Where it fails, the plain way works or tells why not.
                if let Self::OpenSsl(_, input) = &self
                    && sendfile(input, file, Some(&mut start), left).is_ok_and(|count| count > 0)
                {
                    continue;
                }
                let piece = &mut buffer[..left.min(PIECE)];
                file.read_exact_at(piece, start)
                    .context("reading the copy of the image")?;
                self.update(piece)?;
                start += piece.len() as u64;
            }
        }
        self.finish()
    }

    /// The SHA-256 of all bytes.
    pub fn finish(self) -> Result<[u8; LENGTH]> {
        match self {
            Self::Here(hasher) => Ok(hasher.finalize().into()),
            Self::OpenSsl(mut child, input) => {
                input
                    .shutdown(Shutdown::Write)
                    .context("passing the image to `openssl dgst`")?;
                let mut sum = Vec::new();
                let mut output = child
                    .stdout
                    .take()
                    .context("finding the pipe from OpenSSL")?;
                let read = output.read_to_end(&mut sum);
                let status = child.wait().context("waiting for `openssl dgst`")?;
                read.context("reading what `openssl dgst` prints")?;
                ensure!(
                    status.success(),
                    "`openssl dgst -sha256` failed ({status}): repair the package openssl, or remove it"
                );
                sum.try_into()
                    .ok()
                    .context("`openssl dgst -sha256` printed no SHA-256")
            }
        }
    }
}
