//! Reports what the servers do that boot from the network, as text or as lines of JSON.

use std::io::Write;

use cias_host::{clock, text};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::io::progress;

/// Without a progress bar, a download is reported in steps of this many percent.
const REPORT_STEP_PERCENT: u64 = 25;

/// Stands in an event for a MAC address or an IP address that is not known.
pub(crate) const UNKNOWN: &str = "-";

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
    /// A DHCP request, or its answer.
    Dhcp,
    /// A TFTP request.
    Tftp,
    /// An HTTP request. One that is forbidden is [`Self::Refused`].
    Http,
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

impl EventReporter {
    /// Lines go to standard output, bars to a terminal.
    pub(crate) fn new(json: bool) -> Self {
        Self {
            json,
            bars: progress::shows_bars().then(MultiProgress::new),
        }
    }

    pub(crate) fn report(&self, mac: &str, address: &str, event: BootEvent, detail: &str) {
        let time = clock::timestamp();
        // The detail may quote what a client has sent.
        let detail = &text::line(detail);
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

    /// Begins to report a download of the image.
    pub(crate) fn image_download(&self, mac: &str, address: &str) -> ImageDownload {
        let bar = self.bars.as_ref().map(|bars| {
            let bar = bars.add(ProgressBar::no_length());
            if let Ok(style) =
                ProgressStyle::with_template("{msg} [{bar:30}] {bytes}/{total_bytes} {eta}")
            {
                bar.set_style(style.progress_chars("=> "));
            }
            bar.set_message(mac.to_owned());
            bar
        });
        ImageDownload {
            reporter: self.clone(),
            mac: mac.to_owned(),
            address: address.to_owned(),
            bar,
            percent: None,
        }
    }
}

/// A download in progress. Dropping it removes its bar, and reports it if it is incomplete.
pub(crate) struct ImageDownload {
    reporter: EventReporter,
    mac: String,
    address: String,
    bar: Option<ProgressBar>,
    /// `None` until the first byte is sent.
    percent: Option<u64>,
}

impl ImageDownload {
    pub(crate) fn advance(&mut self, sent: u64, total: u64) {
        if let Some(bar) = &self.bar {
            bar.set_length(total);
            bar.set_position(sent);
        }

        let percent = sent * 100 / total.max(1);
        let step = percent - percent % REPORT_STEP_PERCENT;
        let is_new_step = step > self.percent.unwrap_or(0);
        self.percent = Some(percent);
        if is_new_step && (self.bar.is_none() || step == 100) {
            self.report(&format!("has {step}% of the image"));
        }
    }

    fn report(&self, detail: &str) {
        self.reporter
            .report(&self.mac, &self.address, BootEvent::Image, detail);
    }
}

impl Drop for ImageDownload {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        if let Some(percent @ ..100) = self.percent {
            self.report(&format!("stopped loading the image at {percent}%"));
        }
    }
}
