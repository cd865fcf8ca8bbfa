//! Reports what the servers do that boot from the network, as text or as lines of JSON.

use std::io::{IsTerminal, Write};
use std::time::SystemTime;

use cias_host::logging;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde::Serialize;

/// Without a progress bar, a download is reported in steps of this many percent.
const REPORT_STEP_PERCENT: u64 = 25;

/// What happened to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BootEvent {
    /// The server got the menu that installs.
    Menu,
    /// The server is sent to the boot check.
    #[serde(rename = "look")]
    BootCheck,
    Refused,
    /// The server is downloading the image.
    Image,
    /// The server got the site's data.
    Site,
    /// The server boots its installed system.
    Installed,
}

/// One line of `--json`.
#[derive(Debug, Serialize)]
struct JsonLine<'a> {
    time: String,
    mac: &'a str,
    address: &'a str,
    event: BootEvent,
    detail: &'a str,
}

#[derive(Clone, Debug)]
pub(crate) struct EventReporter {
    json: bool,
    bars: Option<MultiProgress>,
}

/// The current time, in the format of the server list and of the events.
pub(crate) fn timestamp() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}

impl EventReporter {
    /// Lines go to standard output, bars to a terminal.
    pub(crate) fn new(json: bool) -> Self {
        let shows_bars = std::io::stderr().is_terminal() && logging::is_shown(log::Level::Info);
        Self {
            json,
            bars: if shows_bars {
                Some(MultiProgress::new())
            } else {
                None
            },
        }
    }

    pub(crate) fn report(&self, mac: &str, address: &str, event: BootEvent, detail: &str) {
        let time = timestamp();
        let line = if self.json {
            serde_json::to_string(&JsonLine {
                time,
                mac,
                address,
                event,
                detail,
            })
            .unwrap_or_default()
        } else {
            format!("{time} {mac} {address} {detail}")
        };
        let write = || {
            // The reader may be gone, and that must not stop servers from installing.
            let _ = writeln!(std::io::stdout().lock(), "{line}");
        };
        match &self.bars {
            Some(bars) => bars.suspend(write),
            None => write(),
        }
    }

    /// Returns a callback that reports a download of the image. It takes the bytes sent and their
    /// total.
    pub(crate) fn download_progress(
        &self,
        mac: &str,
        address: &str,
    ) -> impl FnMut(u64, u64) + Send + 'static {
        let reporter = self.clone();
        let mac = mac.to_owned();
        let address = address.to_owned();
        let bar = self.bars.as_ref().map(|bars| {
            let bar = bars.add(ProgressBar::no_length());
            if let Ok(style) =
                ProgressStyle::with_template("{msg} [{bar:30}] {bytes}/{total_bytes} {eta}")
            {
                bar.set_style(style.progress_chars("=> "));
            }
            bar.set_message(mac.clone());
            TransientBar(bar)
        });

        let mut reported_percent = 0;
        move |sent, total| {
            let percent = sent * 100 / total.max(1);
            if let Some(TransientBar(bar)) = &bar {
                bar.set_length(total);
                bar.set_position(sent);
            }
            let step = percent / REPORT_STEP_PERCENT * REPORT_STEP_PERCENT;
            if step > reported_percent && (bar.is_none() || step == 100) {
                reported_percent = step;
                reporter.report(
                    &mac,
                    &address,
                    BootEvent::Image,
                    &format!("has {step}% of the image"),
                );
            }
        }
    }
}

/// A bar that disappears with its download, also with one that was cut off.
struct TransientBar(ProgressBar);

impl Drop for TransientBar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
