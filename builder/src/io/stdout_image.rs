//! `--out -`: sends a finished image to standard output.
//!
//! The image is finished in a file first, because its first bytes depend on its last ones.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, anyhow};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use crate::io::progress::ProgressPhase;

const CHUNK_BYTES: usize = 1 << 20;

/// Whether `out` stands for standard output. A file of this name is `./-`.
pub(crate) fn is_stdout(out: &Path) -> bool {
    out == Path::new("-")
}

/// Refuses to send an image to a terminal, or to where the JSON result goes, too.
pub(crate) fn require_usable_stdout(json: bool) -> Result<()> {
    let refuse = |what: &str| {
        Err(ErrorClass::Usage.error(format!("--out - sends the ISO to standard output, {what}")))
    };
    if json {
        return refuse("where the result of --json would go, too; leave one of them out");
    }
    if std::io::stdout().is_terminal() {
        return refuse(
            "which is a terminal; send it on, as in `... --out - | ssh server 'cat >cluster.iso'`",
        );
    }
    Ok(())
}

/// The directory in which the image is finished. Not /tmp, which is in memory on many hosts.
pub(crate) fn temp_dir() -> PathBuf {
    std::env::var_os("TMPDIR")
        .filter(|directory| !directory.is_empty())
        .map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

/// Sends all of `image`. A signal ends this at once, even while the reader is blocked.
pub(crate) fn send(image: &File, interrupt: &Interrupt) -> Result<()> {
    let sending = "sending the image to standard output";
    let out = std::io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .context(sending)?;
    let image = image.try_clone().context(sending)?;
    let size = image.metadata().context(sending)?.len();

    // The first result counts: the interruption, or the end of the transfer. Sending the second one
    // fails, because nobody waits for it.
    let (result_sender, first_result) = mpsc::channel();
    let interrupt_sender = result_sender.clone();
    let interruption = interrupt.clone();
    interrupt.cancel_token().on_cancel(move || {
        let _ = interrupt_sender.send(interruption.check());
    });

    // This thread is never joined. After an interruption it ends with the program.
    thread::spawn(move || {
        let mut phase = ProgressPhase::start("send", size);
        let sent = copy_to_stdout(&image, size, &mut File::from(out), |count| phase.add(count));
        phase.finish();
        let _ = result_sender.send(sent);
    });

    first_result
        .recv()
        .map_err(|_| anyhow!("the thread that sends panicked"))?
        .context(sending)
}

fn copy_to_stdout(
    image: &File,
    size: u64,
    out: &mut impl Write,
    mut on_progress: impl FnMut(u64),
) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < size {
        let step = usize::try_from(size - at)
            .unwrap_or(CHUNK_BYTES)
            .min(CHUNK_BYTES);
        image.read_exact_at(&mut buffer[..step], at)?;
        out.write_all(&buffer[..step])
            .map_err(|error| match error.kind() {
                ErrorKind::BrokenPipe => anyhow!("its reader ended before the image did"),
                _ => error.into(),
            })?;
        at += step as u64;
        on_progress(step as u64);
    }
    Ok(())
}
