//! Times what users wait for, on racks of two releases (docs/dev/benchmarks.md#waits). Only what an
//! administrator sees counts, so any release can be measured.

mod emptying;
mod forming;
mod restarts;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use serde::Serialize;

use crate::context::{EARLIER_RELEASE_DIR, Lab};
use crate::net::LabNetwork;
use crate::rack::Rack;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UserWait {
    /// For an HA guest after a site's power cut
    PowerCut,
    /// For an HA guest whose node resets and returns
    Reset,
    /// For 32 HA guests to leave a node
    Emptying,
    /// For a new cluster of three
    Forming,
    /// For a further server
    Adding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Release {
    Ours,
    Earlier,
}

#[derive(Debug, clap::Args)]
pub struct WaitOptions {
    wait: UserWait,
    /// The directory with the two programs of the baseline
    #[arg(long, default_value = EARLIER_RELEASE_DIR)]
    earlier: PathBuf,
    /// The releases to measure
    #[arg(long, value_delimiter = ',', default_value = "ours,earlier")]
    releases: Vec<Release>,
    /// How often each is measured
    #[arg(long, default_value_t = 1)]
    repeats: usize,
}

/// One run's time until something has happened.
#[derive(Serialize)]
struct Timing {
    what: &'static str,
    /// `ours`, the version of the earlier release, or a feature of Proxmox VE.
    contender: String,
    seconds: f64,
}

/// The timings so far, and the release that is being measured.
#[derive(Default)]
struct Timings {
    release: String,
    list: Vec<Timing>,
}

impl Timings {
    fn add(&mut self, what: &'static str, time: Duration) {
        self.add_of(&self.release.clone(), what, time);
    }

    fn add_of(&mut self, contender: &str, what: &'static str, time: Duration) {
        eprintln!("lab: waits: {what}: {contender}: {time:.1?}");
        self.list.push(Timing {
            what,
            contender: contender.to_owned(),
            seconds: time.as_secs_f64(),
        });
    }
}

/// Prints the timings as JSON. The first one is of the kind that has a goal.
pub fn run(lab: &Lab, options: &WaitOptions) -> Result<()> {
    let mut timings = Timings::default();
    for release in &options.releases {
        let (lab, name) = match release {
            Release::Ours => (lab.clone(), "ours".to_owned()),
            Release::Earlier => lab.of_earlier_release(&options.earlier)?,
        };
        timings.release = name;

        for _ in 0..options.repeats {
            let net = LabNetwork::new()?;
            let rack = &mut Rack::new(&lab, &net, "waits")?;
            match options.wait {
                UserWait::PowerCut => restarts::after_power_cut(rack, &mut timings)?,
                UserWait::Reset => restarts::after_reset(rack, &mut timings)?,
                UserWait::Emptying => emptying::run(rack, &mut timings, *release == Release::Ours)?,
                UserWait::Forming => forming::new_cluster(rack, &mut timings)?,
                UserWait::Adding => forming::further_server(rack, &mut timings)?,
            }
        }
    }
    println!("{}", serde_json::to_string(&timings.list)?);
    Ok(())
}
