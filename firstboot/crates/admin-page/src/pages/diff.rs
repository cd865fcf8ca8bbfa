//! The differences between two texts of `router.toml`.

use std::time::Duration;

use serde::Serialize;
use similar::{ChangeTag, TextDiff};

const CONTEXT_LINES: usize = 3;

/// The working copy of `router.toml` has a header line above a version's text.
const FIRST_LINE_NUMBER: usize = 2;

const MAX_SHOWN_LINES: usize = 2000;

/// After this long the comparison settles for a longer list of differences.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize)]
pub(super) struct Diff {
    /// Each line with its sign: `+`, `-`, a space, or `@` for the start of a hunk.
    lines: Vec<(char, String)>,
    omitted: usize,
    added: usize,
    removed: usize,
}

impl Diff {
    pub(super) fn between(old: &str, new: &str) -> Self {
        let comparison = TextDiff::configure()
            .timeout(COMPARISON_TIMEOUT)
            .diff_lines(old, new);

        let mut diff = Self::default();
        for hunk in comparison.grouped_ops(CONTEXT_LINES) {
            let first_line = hunk.first().map_or(0, |step| step.new_range().start);
            diff.push('@', &format!("Line {}", first_line + FIRST_LINE_NUMBER));
            for change in hunk.iter().flat_map(|step| comparison.iter_changes(step)) {
                let sign = match change.tag() {
                    ChangeTag::Equal => ' ',
                    ChangeTag::Insert => '+',
                    ChangeTag::Delete => '-',
                };
                diff.push(sign, change.value());
            }
        }
        diff
    }

    fn push(&mut self, sign: char, line: &str) {
        self.added += usize::from(sign == '+');
        self.removed += usize::from(sign == '-');

        if self.lines.len() < MAX_SHOWN_LINES {
            self.lines.push((sign, line.trim_end().to_owned()));
        } else {
            self.omitted += 1;
        }
    }
}
