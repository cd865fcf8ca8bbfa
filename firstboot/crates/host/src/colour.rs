//! Colour for "ok", warnings and errors, on terminals only.

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::IsTerminal;

const RED: u8 = 31;
const GREEN: u8 = 32;
const YELLOW: u8 = 33;

/// Colours text for one output stream. The default palette leaves text plain.
///
/// Apply it last: the filters of [`crate::text`] escape colour codes, and padding counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Palette {
    is_enabled: bool,
}

impl Palette {
    pub fn stdout() -> Self {
        Self::detect(&std::io::stdout())
    }

    pub fn stderr() -> Self {
        Self::detect(&std::io::stderr())
    }

    fn detect(stream: &impl IsTerminal) -> Self {
        let no_color = std::env::var_os("NO_COLOR");
        let term = std::env::var_os("TERM");
        Self {
            is_enabled: stream.is_terminal() && allows_colour(no_color.as_deref(), term.as_deref()),
        }
    }

    pub fn ok(self, text: impl Display) -> String {
        self.paint(GREEN, text)
    }

    pub fn warning(self, text: impl Display) -> String {
        self.paint(YELLOW, text)
    }

    pub fn error(self, text: impl Display) -> String {
        self.paint(RED, text)
    }

    fn paint(self, colour: u8, text: impl Display) -> String {
        if self.is_enabled {
            format!("\x1b[{colour}m{text}\x1b[0m")
        } else {
            text.to_string()
        }
    }
}

/// An empty `NO_COLOR` counts as unset, as <https://no-color.org> specifies.
fn allows_colour(no_color: Option<&OsStr>, term: Option<&OsStr>) -> bool {
    no_color.is_none_or(OsStr::is_empty) && term.is_some_and(|term| term != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_can_turn_colour_off() {
        for (no_color, term, expected) in [
            (None, Some("xterm"), true),
            (Some(""), Some("linux"), true),
            (Some("1"), Some("xterm"), false),
            (None, Some("dumb"), false),
            (None, None, false),
        ] {
            let allowed = allows_colour(no_color.map(OsStr::new), term.map(OsStr::new));
            assert_eq!(allowed, expected, "{no_color:?} {term:?}");
        }
    }

    #[test]
    fn only_a_terminal_gets_colour() {
        assert_eq!(
            Palette::detect(&tempfile::tempfile().unwrap()).error("no"),
            "no"
        );
        assert_eq!(Palette { is_enabled: true }.ok("ok"), "\x1b[32mok\x1b[0m");
    }
}
