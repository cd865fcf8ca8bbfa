//! The gateway: its configuration file, and the real daemons and clients in namespaces.

mod admin_page;
mod apply;
mod certificates;
mod editing;
mod file;
mod forwards;
mod master;
mod names;
mod proxy;
mod scripts;
mod stale_state;
mod world;

/// Two nodes, a NAS, three guests and two redirects.
const EXAMPLE: &str = include_str!("../../fixtures/gateway/router.toml");

/// The example with the first `old` replaced by `new`.
fn example_with(old: &str, new: &str) -> String {
    assert!(EXAMPLE.contains(old), "{old}");
    EXAMPLE.replacen(old, new, 1)
}

#[derive(Debug)]
struct CommandResult {
    code: i32,
    out: String,
    err: String,
}

impl CommandResult {
    fn of(command: &mut std::process::Command) -> Self {
        let output = command.stdin(std::process::Stdio::null()).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Self {
            code: output.status.code().unwrap_or(-1),
            out: text(&output.stdout),
            err: text(&output.stderr),
        }
    }

    /// Asserts success, and returns standard output.
    #[track_caller]
    fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// Asserts the exit code, and that either stream contains `words`.
    #[track_caller]
    fn fails(self, code: i32, words: &str) {
        assert!(
            self.code == code && (self.err.contains(words) || self.out.contains(words)),
            "{words}: {self:?}"
        );
    }
}
