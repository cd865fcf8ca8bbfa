//! `--out -`: a finished image goes to standard output.
//!
//! It is finished first, because the first bytes of an image depend on its last ones.

use crate::progress::Progress;
use anyhow::{Context, Result, anyhow};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

/// Bytes per step.
const STEP: usize = 1 << 20;

/// Whether `out` stands for standard output. A file of this name is `./-`.
pub fn is_meant(out: &Path) -> bool {
    out == Path::new("-")
}

/// Refuses a terminal, which an image would only upset, and JSON in the same place.
pub fn check(json: bool) -> Result<()> {
    let refuse = |what: &str| {
        Err(Class::Usage.error(format!("--out - sends the ISO to standard output, {what}")))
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

/// The folder in which the image is finished. Not /tmp, which lies in memory on many machines.
pub fn folder() -> PathBuf {
    std::env::var_os("TMPDIR")
        .filter(|folder| !folder.is_empty())
        .map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

/// Sends all of `image`. A signal ends this at once, also while the reader takes nothing.
pub fn send(image: &File, progress: Progress, interrupt: &Interrupt) -> Result<()> {
    let sending = "sending the image to standard output";
    let out = std::io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .context(sending)?;
    let (image, size) = (
        image.try_clone().context(sending)?,
        image.metadata().context(sending)?.len(),
    );
    let (ended, wait) = mpsc::channel();
    let stopped = (ended.clone(), interrupt.clone());
    interrupt.stop().when_asked(move || {
        // Nobody listens if all was sent before.
        let _ = stopped.0.send(stopped.1.check());
    });
    // If it is not joined, the end of the program ends it.
    thread::spawn(move || {
        let mut phase = progress.phase("send", size);
        let sent = copy(&image, size, &mut File::from(out), |count| phase.add(count));
        phase.done();
        let _ = ended.send(sent);
    });
    wait.recv()
        .map_err(|_| anyhow!("the thread that sends panicked"))?
        .context(sending)
}

fn copy(image: &File, size: u64, out: &mut impl Write, mut count: impl FnMut(u64)) -> Result<()> {
    let mut buffer = vec![0; STEP];
    let mut at = 0;
    while at < size {
        let step = usize::try_from(size - at).unwrap_or(STEP).min(STEP);
        image.read_exact_at(&mut buffer[..step], at)?;
        out.write_all(&buffer[..step])
            .map_err(|error| match error.kind() {
                ErrorKind::BrokenPipe => anyhow!("its reader ended before the image did"),
                _ => error.into(),
            })?;
        at += step as u64;
        count(step as u64);
    }
    Ok(())
}
