//! Turns the contenders' samples into the lines of the report.

use std::collections::BTreeMap;

use super::contender::ContenderKind;
use super::run::Sample;
use super::workloads::StorageWorkload;
use crate::measurement::{Goal, Measurement, Unit, format_figure, format_range, median};

const PART: &str = "storage";

/// The bytes of a sequential request.
const SEQUENTIAL_BYTES: f64 = 1_048_576.0;

/// The samples of all rounds. The first contender of a workload is the one that is compared.
#[derive(Default)]
pub struct Results(BTreeMap<StorageWorkload, BTreeMap<ContenderKind, Vec<Sample>>>);

impl Results {
    pub fn add(&mut self, workload: StorageWorkload, kind: ContenderKind, sample: Sample) {
        let contenders = self.0.entry(workload).or_default();
        contenders.entry(kind).or_default().push(sample);
    }

    /// `versions` names the releases of Debian's programs.
    pub fn lines(&self, versions: &str) -> Vec<Measurement> {
        let mut lines: Vec<Measurement> = self
            .0
            .iter()
            .map(|(workload, contenders)| speed_line(*workload, contenders))
            .collect();

        let ratios: Vec<f64> = lines.iter().filter_map(|line| line.ratio).collect();
        if let Some(lowest) = ratios.iter().copied().reduce(f64::min) {
            let logarithms: f64 = ratios.iter().map(|ratio| ratio.ln()).sum();
            let mean = (logarithms / count(&ratios)).exp();
            let what = format!("geometric mean of {} ratios", ratios.len());
            lines.push(
                Measurement::new(PART, what, mean, Unit::Factor)
                    .relative_to("Ceph", 1.0)
                    .with_goal(Goal::SpeedAtLeast(1.0))
                    .with_note(format!("the lowest is {lowest:.2}")),
            );
        }
        lines.push(self.memory_line(versions));
        lines
    }

    fn memory_line(&self, versions: &str) -> Measurement {
        let mut peaks = BTreeMap::new();
        for (kind, samples) in self.0.values().flatten() {
            for sample in samples {
                let peak = peaks.entry(*kind).or_insert(0.0);
                *peak = sample.peak_memory.max(*peak);
            }
        }
        let line = compare("memory of three nodes", Unit::Bytes, &peaks);
        let note = format!("{}; {versions}", line.note);
        line.with_note(note).with_goal(Goal::Ratio(1.0))
    }
}

fn speed_line(
    workload: StorageWorkload,
    contenders: &BTreeMap<ContenderKind, Vec<Sample>>,
) -> Measurement {
    let plan = workload.plan();
    let (per_request, unit) = if plan.measured[0].pattern.is_sequential() {
        (SEQUENTIAL_BYTES, Unit::BytesPerSecond)
    } else {
        (1.0, Unit::PerSecond)
    };
    let speeds = |samples: &[Sample]| -> Vec<f64> {
        let speed = |sample: &Sample| count(&sample.latencies) * per_request / sample.seconds;
        samples.iter().map(speed).collect()
    };
    let medians = contenders
        .iter()
        .map(|(kind, samples)| (*kind, median(&speeds(samples)).unwrap_or_default()))
        .collect();
    let line = compare(
        &format!("{}: {}", plan.hardware.name(), plan.name),
        unit,
        &medians,
    );

    let of_each = |figure: &dyn Fn(&[Sample]) -> String| {
        let figures: Vec<String> = contenders.values().map(|samples| figure(samples)).collect();
        figures.join(", ")
    };
    let seconds = |figure| format_figure(figure, Unit::Seconds);
    let first = contenders.values().next().map_or(&[][..], Vec::as_slice);
    let note = format!(
        "{}; {}; slowest 1 %: {}; CPU time: {}; disk flushes: {}",
        format_range(&speeds(first), unit),
        line.note,
        of_each(&|samples| seconds(slowest_percent(samples))),
        of_each(&|samples| format!("{:.0} µs", 1e6 * mean(samples, |sample| sample.cpu_seconds))),
        of_each(&|samples| format!("{:.1}", mean(samples, |sample| sample.disk_flushes))),
    );
    line.with_note(note)
        .with_goal(Goal::SpeedAtLeast(workload.least_ratio()))
}

/// The first of the `figures`, its ratio to Ceph's, and all of them as the note.
fn compare(what: &str, unit: Unit, figures: &BTreeMap<ContenderKind, f64>) -> Measurement {
    let named: Vec<String> = figures
        .iter()
        .map(|(kind, figure)| format!("{} {}", kind.name(), format_figure(*figure, unit)))
        .collect();
    let first = figures.values().next().copied().unwrap_or_default();
    let line = Measurement::new(PART, what, first, unit).with_note(named.join(", "));
    match figures.get(&ContenderKind::Ceph) {
        Some(ceph) if figures.len() > 1 => line.relative_to("Ceph", *ceph),
        _ => line,
    }
}

/// The 99th percentile of the requests of all `samples`.
fn slowest_percent(samples: &[Sample]) -> f64 {
    let all = samples.iter().flat_map(|sample| &sample.latencies);
    let mut latencies: Vec<f64> = all.copied().collect();
    latencies.sort_by(f64::total_cmp);
    let rank = latencies.len() * 99 / 100;
    latencies.get(rank).copied().unwrap_or_default()
}

/// A figure of the `samples` for each of their requests.
fn mean(samples: &[Sample], figure: fn(&Sample) -> f64) -> f64 {
    let requests: f64 = samples.iter().map(|sample| count(&sample.latencies)).sum();
    samples.iter().map(figure).sum::<f64>() / requests
}

#[allow(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
fn count(figures: &[f64]) -> f64 {
    figures.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 200 requests, which take from 1 to 200 ms.
    fn sample(seconds: f64) -> Sample {
        Sample {
            seconds,
            latencies: (1..=200).map(|rank| f64::from(rank) / 1000.0).collect(),
            cpu_seconds: seconds / 10.0,
            disk_flushes: 800.0,
            peak_memory: 1024.0,
        }
    }

    #[test]
    fn less_time_is_more_speed_and_the_mean_is_geometric() {
        let mut results = Results::default();
        for (workload, ours, ceph) in [
            (StorageWorkload::SequentialWrite, 1.0, 3.0),
            (StorageWorkload::SlowMix, 4.0, 3.0),
        ] {
            results.add(workload, ContenderKind::Ceph, sample(ceph));
            results.add(workload, ContenderKind::Ours, sample(ours));
        }
        let lines = results.lines("");

        for (index, cells, met) in [
            (0, ["200.0 MiB/s", "3.000 × Ceph"], true),
            (1, ["50/s", "0.750 × Ceph"], false),
            (2, ["1.50", "1.500 × Ceph"], true),
        ] {
            assert_eq!(lines[index].cells(), cells);
            assert_eq!(lines[index].met, Some(met));
        }
        let note = "ours 50/s, Ceph 67/s; slowest 1 %: 199.0 ms, 199.0 ms; \
                    CPU time: 2000 µs, 1500 µs; disk flushes: 4.0, 4.0";
        assert!(lines[1].note.ends_with(note), "{}", lines[1].note);
    }

    #[test]
    fn one_contender_has_no_ratio_and_no_mean() {
        for kind in [ContenderKind::Ours, ContenderKind::Ceph] {
            let mut results = Results::default();
            results.add(StorageWorkload::Commit, kind, sample(1.0));
            let lines = results.lines("");
            assert_eq!(lines.len(), 2);
            assert!(lines.iter().all(|line| line.ratio.is_none()));
        }
    }
}
