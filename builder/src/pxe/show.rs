//! What a person, or a program, sees of the servers that boot from the network.

use anyhow::Result;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::time::SystemTime;

/// In these steps of percent a download is told where nobody sees a bar.
const STEP: u64 = 25;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// It got the menu that installs.
    Menu,
    /// It is sent to look at its disks.
    Look,
    /// It was refused.
    Refused,
    /// It loads the image.
    Image,
    /// It was given the site's data.
    Site,
    /// It starts the installed system.
    Installed,
}

/// One line of `--json`.
#[derive(Debug, Serialize)]
struct Line<'a> {
    time: String,
    mac: &'a str,
    address: &'a str,
    event: Event,
    detail: &'a str,
}

/// Where it is shown.
#[derive(Clone, Debug)]
pub struct Show {
    json: bool,
    bars: Option<MultiProgress>,
}

/// The time, as it stands in the list and in each line.
pub fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}

impl Show {
    /// Lines go to standard output, bars to a terminal.
    pub fn new(json: bool) -> Self {
        Self {
            json,
            bars: std::io::stderr().is_terminal().then(MultiProgress::new),
        }
    }

    /// Tells what a client does.
    pub fn tell(&self, mac: &str, address: &str, event: Event, detail: &str) {
        let time = now();
        let line = if self.json {
            serde_json::to_string(&Line {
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
            // Whoever read this may be gone, and servers go on installing.
            let _ = writeln!(std::io::stdout().lock(), "{line}");
        };
        match &self.bars {
            Some(bars) => bars.suspend(write),
            None => write(),
        }
    }

    /// Follows a download of the image: call the result with the bytes that are gone and their total.
    pub fn download(&self, mac: &str, address: &str) -> impl FnMut(u64, u64) + Send + 'static {
        let show = self.clone();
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
            Finished(bar)
        });
        let mut told = 0;
        move |sent, total| {
            let percent = sent * 100 / total.max(1);
            if let Some(Finished(bar)) = &bar {
                bar.set_length(total);
                bar.set_position(sent);
            }
            let step = percent / STEP * STEP;
            if step > told && (bar.is_none() || step == 100) {
                told = step;
                show.tell(
                    &mac,
                    &address,
                    Event::Image,
                    &format!("has {step}% of the image"),
                );
            }
        }
    }
}

/// A bar that disappears with its download, also with one that was cut off.
struct Finished(ProgressBar);

impl Drop for Finished {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Tells the person who started it how things are; standard output is for the events.
pub fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stderr().lock(), "{text}")?)
}
