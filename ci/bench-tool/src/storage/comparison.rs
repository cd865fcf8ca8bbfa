//! Turns the rounds of the three contenders into the lines of the report.

use super::round::{MIB, Request, Round, WORKLOADS};
use crate::measurement::{Goal, Measurement, Unit, format_figure, format_range, median};

const PART: &str = "storage";

/// A sequential write should keep this share of the unpatched speed.
const UNPATCHED_GOAL: Goal = Goal::SpeedAtLeast(0.7);

/// The rounds of our MooseFS, of the unpatched one, and of Ceph.
#[derive(Default)]
pub struct Results(pub [Vec<Round>; 3]);

impl Results {
    /// `versions` names the releases of the other two.
    pub fn lines(&self, versions: &str) -> Vec<Measurement> {
        let mut lines = Vec::new();
        for (index, workload) in WORKLOADS.iter().enumerate() {
            let name = workload.name;
            let (amount, unit) = match workload.request {
                Request::WriteBlockAndFlush => (workload.count, Unit::PerSecond),
                Request::WriteMib | Request::ReadMib => {
                    (workload.count * MIB, Unit::BytesPerSecond)
                }
            };
            let speed = |round: &Round| f64::from(amount) / round.samples[index].seconds;
            let mut line = self.beside_ceph(name, unit, speed);
            if workload.request != Request::ReadMib {
                let [ours, unpatched, ceph] =
                    self.medians(|round| round.samples[index].disk_flushes);
                line.note = format!(
                    "{}; disk flushes: {ours:.0}, {ceph:.0} and {unpatched:.0}",
                    line.note
                );
            }
            lines.push(line.with_goal(Goal::SpeedAtLeast(1.0)));

            if workload.request == Request::WriteMib {
                let [ours, unpatched, _] = self.medians(speed);
                let line =
                    Measurement::new(PART, format!("{name}: cost of the patches"), ours, unit);
                lines.push(
                    line.relative_to("unpatched", unpatched)
                        .with_goal(UNPATCHED_GOAL),
                );
            }

            let cpu = |round: &Round| round.samples[index].cpu_seconds;
            let line = self.beside_ceph(&format!("{name}: CPU time"), Unit::Seconds, cpu);
            lines.push(line.with_goal(Goal::Ratio(1.0)));
        }

        let mut line = self.beside_ceph("memory of three nodes", Unit::Bytes, |round| {
            round.peak_memory
        });
        line.note = format!("{}; {versions}", line.note);
        lines.push(line.with_goal(Goal::Ratio(1.0)));
        lines
    }

    fn figures(&self, figure: impl Fn(&Round) -> f64) -> [Vec<f64>; 3] {
        self.0
            .each_ref()
            .map(|rounds| rounds.iter().map(&figure).collect())
    }

    fn medians(&self, figure: impl Fn(&Round) -> f64) -> [f64; 3] {
        self.figures(figure)
            .map(|figures| median(&figures).unwrap_or_default())
    }

    fn beside_ceph(&self, what: &str, unit: Unit, figure: impl Fn(&Round) -> f64) -> Measurement {
        let [ours, unpatched, ceph] = self.medians(&figure);
        let note = format!(
            "{}; Ceph {}; unpatched {}",
            format_range(&self.figures(figure)[0], unit),
            format_figure(ceph, unit),
            format_figure(unpatched, unit)
        );
        Measurement::new(PART, what, ours, unit)
            .relative_to("Ceph", ceph)
            .with_note(note)
    }
}

#[cfg(test)]
mod tests {
    use super::super::round::Sample;
    use super::*;

    #[test]
    fn less_time_is_more_speed_and_each_goal_has_its_own_baseline() {
        let rounds = |seconds| {
            let sample = Sample {
                seconds,
                cpu_seconds: seconds,
                disk_flushes: seconds,
            };
            vec![Round {
                samples: vec![sample; WORKLOADS.len()],
                peak_memory: 1.0,
            }]
        };
        let lines = Results([2.0, 1.0, 8.0].map(rounds)).lines("");

        for (index, cells, met) in [
            (0, ["128.0 MiB/s", "4.000 × Ceph"], true),
            (1, ["128.0 MiB/s", "0.500 × unpatched"], false),
            (2, ["2.00 s", "0.250 × Ceph"], true),
            (5, ["200/s", "4.000 × Ceph"], true),
        ] {
            assert_eq!(lines[index].cells(), cells);
            assert_eq!(lines[index].met, Some(met));
        }
        let note = "Ceph 32.0 MiB/s; unpatched 256.0 MiB/s; disk flushes: 2, 8 and 1";
        assert!(lines[0].note.ends_with(note), "{}", lines[0].note);
    }
}
