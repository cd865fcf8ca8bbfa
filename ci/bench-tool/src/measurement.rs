//! One measurement: its figure, and its ratio to a baseline. Only the JSON also has its goal.

use std::fmt;

use serde::Serialize;

/// What a figure counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Seconds,
    Bytes,
    BytesPerSecond,
    /// Operations in a second.
    PerSecond,
    /// A ratio that has no baseline of its own, such as a mean of ratios.
    Factor,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// The ratio is at most this.
    Ratio(f64),
    /// The ratio of the speeds is at least this.
    SpeedAtLeast(f64),
    /// The figure is below this, in its unit.
    Below(f64),
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Measurement {
    /// The section of the report.
    pub part: &'static str,
    /// What was measured.
    pub what: String,
    pub figure: f64,
    pub unit: Unit,
    /// The figure divided by that of the baseline.
    pub ratio: Option<f64>,
    /// What the ratio is relative to.
    #[serde(skip)]
    pub baseline: String,
    pub goal: Option<Goal>,
    /// Whether the goal is met; `None` without a goal, or without the ratio that it needs.
    pub met: Option<bool>,
    /// Details, such as the range of the runs.
    pub note: String,
}

impl Measurement {
    pub fn new(part: &'static str, what: impl Into<String>, figure: f64, unit: Unit) -> Self {
        let what = what.into();
        let note = String::new();
        Self {
            part,
            what,
            figure,
            unit,
            ratio: None,
            baseline: String::new(),
            goal: None,
            met: None,
            note,
        }
    }

    /// Compares the figure with `base`, which has the same unit and is named `baseline`.
    #[must_use]
    pub fn relative_to(mut self, baseline: &str, base: f64) -> Self {
        baseline.clone_into(&mut self.baseline);
        if base > 0.0 {
            self.ratio = Some(self.figure / base);
        }
        self.with_verdict()
    }

    #[must_use]
    pub fn with_goal(mut self, goal: Goal) -> Self {
        self.goal = Some(goal);
        self.with_verdict()
    }

    #[must_use]
    pub fn with_note(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }

    fn with_verdict(mut self) -> Self {
        self.met = match self.goal {
            Some(Goal::Ratio(most)) => self.ratio.map(|ratio| ratio <= most),
            Some(Goal::SpeedAtLeast(least)) => self.ratio.map(|ratio| ratio >= least),
            Some(Goal::Below(limit)) => Some(self.figure < limit),
            None => None,
        };
        self
    }

    /// The figure and the ratio, formatted for people.
    pub fn cells(&self) -> [String; 2] {
        let figure = format_figure(self.figure, self.unit);
        let ratio = self.ratio.map_or_else(String::new, |ratio| {
            format!("{ratio:.3} × {}", self.baseline)
        });
        [figure, ratio]
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [figure, ratio] = self.cells();
        let row = format!("{:<58} {figure:>12}  {ratio:<28}  {}", self.what, self.note);
        out.write_str(row.trim_end())
    }
}

/// A figure with its unit.
pub fn format_figure(figure: f64, unit: Unit) -> String {
    const KIB: f64 = 1024.0;
    match unit {
        Unit::Seconds if figure < 1.0 => format!("{:.1} ms", figure * 1000.0),
        Unit::Seconds => format!("{figure:.2} s"),
        Unit::Bytes if figure < KIB * KIB => format!("{:.1} KiB", figure / KIB),
        Unit::Bytes if figure < KIB * KIB * KIB => format!("{:.1} MiB", figure / KIB / KIB),
        Unit::Bytes => format!("{:.2} GiB", figure / KIB / KIB / KIB),
        Unit::BytesPerSecond => format!("{}/s", format_figure(figure, Unit::Bytes)),
        Unit::PerSecond => format!("{figure:.0}/s"),
        Unit::Factor => format!("{figure:.2}"),
    }
}

/// The median; with an even count, the mean of the two in the middle. `None` without figures.
pub fn median(figures: &[f64]) -> Option<f64> {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let low = sorted.get(sorted.len().checked_sub(1)? / 2)?;
    let high = sorted.get(sorted.len() / 2)?;
    Some(f64::midpoint(*low, *high))
}

/// The lowest and the highest figure, as a note.
pub fn format_range(figures: &[f64], unit: Unit) -> String {
    let least = figures.iter().copied().fold(f64::INFINITY, f64::min);
    let most = figures.iter().copied().fold(0.0, f64::max);
    format!(
        "{} to {} in {} runs",
        format_figure(least, unit),
        format_figure(most, unit),
        figures.len()
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_met_up_to_its_limit_and_a_bound_only_below_it() {
        let table = [
            (1.3, Goal::Ratio(1.3), true),
            (1.301, Goal::Ratio(1.3), false),
            (0.9, Goal::Below(1.0), true),
            (1.0, Goal::Below(1.0), false),
        ];
        for (figure, goal, wanted) in table {
            let line = Measurement::new("p", "w", figure, Unit::Seconds)
                .relative_to("base", 1.0)
                .with_goal(goal);
            assert_eq!(line.met, Some(wanted), "{figure} {goal:?}");
        }
    }

    #[test]
    fn without_a_goal_there_is_no_verdict() {
        let without_goal = Measurement::new("p", "w", 2.0, Unit::Seconds);
        assert_eq!(without_goal.cells(), ["2.00 s", ""]);
        assert_eq!(without_goal.met, None);
    }

    #[test]
    fn only_the_json_has_the_goal() {
        let line = Measurement::new("p", "build", 2.0, Unit::Seconds)
            .relative_to("plain copy", 1.0)
            .with_goal(Goal::Ratio(1.5));

        let text = line.to_string();
        assert!(text.ends_with("2.00 s  2.000 × plain copy"), "{text}");

        let wanted = serde_json::json!({
            "part": "p", "what": "build", "figure": 2.0, "unit": "seconds", "ratio": 2.0,
            "goal": { "ratio": 1.5 }, "met": false, "note": "",
        });
        assert_eq!(serde_json::to_value(&line).unwrap(), wanted);
    }

    #[test]
    fn the_median_is_the_middle_or_between_the_two_middle_ones() {
        assert_eq!(median(&[]), None);
        assert!((median(&[3.0, 1.0, 2.0]).unwrap() - 2.0).abs() < 1e-9);
        assert!((median(&[4.0, 1.0, 2.0, 3.0]).unwrap() - 2.5).abs() < 1e-9);
    }

    #[test]
    fn figures_carry_the_unit_that_fits() {
        let table = [
            (0.0042, Unit::Seconds, "4.2 ms"),
            (1.5, Unit::Seconds, "1.50 s"),
            (512.0, Unit::Bytes, "0.5 KiB"),
            (3.0 * 1024.0 * 1024.0, Unit::Bytes, "3.0 MiB"),
            (4.0 * 1024.0 * 1024.0 * 1024.0, Unit::Bytes, "4.00 GiB"),
        ];
        for (figure, unit, wanted) in table {
            assert_eq!(format_figure(figure, unit), wanted);
        }
    }
}
