//! A stand-in for a person at a terminal, who answers questions as they appear.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

/// Runs `command` until it ends. `answer` is given all that was shown since the last answer, and
/// says what is typed then. Returns whether the command succeeded, and all that it showed.
pub fn converse(
    command: &mut Command,
    answer: impl Fn(&str) -> Option<String>,
) -> Result<(bool, String)> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("opening a terminal")?;
    let mut keyboard = child.stdin.take().context("finding the keyboard")?;
    let mut screen = child.stdout.take().context("finding the screen")?;

    let mut shown = String::new();
    let mut answered = 0;
    let mut chunk = [0; 4096];
    loop {
        let length = screen.read(&mut chunk).context("reading the screen")?;
        if length == 0 {
            return Ok((child.wait()?.success(), shown));
        }

        shown += &String::from_utf8_lossy(&chunk[..length]);
        if let Some(typed) = answer(&shown[answered..]) {
            answered = shown.len();
            writeln!(keyboard, "{typed}").context("typing")?;
        }
    }
}

/// What is left on the screen of all that was `shown`. A progress bar erases its line before it
/// draws it again.
pub(crate) fn final_screen(shown: &str) -> String {
    const ERASE_LINE: &str = "\u{1b}[2K";

    let lines: Vec<&str> = shown
        .lines()
        .filter_map(|line| line.rsplit(ERASE_LINE).next())
        .collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_bar_leaves_nothing_on_the_screen() {
        let shown = "plan\r\ncopy [> ]\r\u{1b}[2Kcopy [=>]\r\u{1b}[2Kdone\r\n";
        assert_eq!(final_screen(shown), "plan\ndone");
    }
}
