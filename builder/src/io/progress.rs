//! Progress on stderr: bars on a terminal, one plain line per finished phase elsewhere.

use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use cias_host::logging;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, WeakProgressBar};
use log::Level;

/// The bar of the latest phase, for as long as that phase exists.
static CURRENT_BAR: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// Makes messages appear on lines of their own, and not behind a progress bar.
pub fn keep_bars_apart_from_messages() {
    logging::wrap_stderr(print_without_bar);
}

fn print_without_bar(level: Level, print: &dyn Fn()) {
    let bar = CURRENT_BAR
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .as_ref()
        .and_then(WeakProgressBar::upgrade);

    match bar {
        // The program ends after an error, so the bar must not come back.
        Some(bar) if level == Level::Error => {
            bar.finish_and_clear();
            print();
        }
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Bars are shown if stderr is a terminal, except with `--quiet`.
pub(crate) fn shows_bars() -> bool {
    std::io::stderr().is_terminal() && logging::is_shown(Level::Info)
}

#[derive(Debug)]
pub struct ProgressPhase {
    name: &'static str,
    bar: ProgressBar,
    started: Instant,
    bytes: u64,
    /// Whether to print a line at the end.
    prints_summary: bool,
}

impl ProgressPhase {
    /// Starts a phase of `bytes` bytes.
    pub fn start(name: &'static str, bytes: u64) -> Self {
        let shows_bars = shows_bars();
        let bar = if shows_bars {
            ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr())
        } else {
            ProgressBar::hidden()
        };
        if let Ok(style) =
            ProgressStyle::with_template("{msg:>8} [{bar:40}] {bytes}/{total_bytes} {eta}")
        {
            bar.set_style(style.progress_chars("=> "));
        }

        *CURRENT_BAR.lock().unwrap_or_else(PoisonError::into_inner) = Some(bar.downgrade());
        bar.set_message(name);
        Self {
            name,
            bar,
            started: Instant::now(),
            bytes: 0,
            prints_summary: !shows_bars,
        }
    }

    /// A phase that shows nothing, for work that runs during another one.
    pub(crate) fn silent() -> Self {
        Self {
            name: "",
            bar: ProgressBar::hidden(),
            started: Instant::now(),
            bytes: 0,
            prints_summary: false,
        }
    }

    /// Counts `bytes` more.
    pub fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.bar.set_position(self.bytes);
    }

    pub fn finish(self) {
        self.bar.finish_and_clear();
        if self.prints_summary {
            let seconds = self.started.elapsed().as_secs_f32();
            log::info!(
                "{}: {:.1} MiB in {seconds:.1} s",
                self.name,
                mebibytes(self.bytes)
            );
        }
    }
}

/// Converts bytes to MiB, rounded down to a tenth.
pub fn mebibytes(bytes: u64) -> f64 {
    let tenths = bytes.saturating_mul(10) >> 20;
    f64::from(u32::try_from(tenths).unwrap_or(u32::MAX)) / 10.0
}
