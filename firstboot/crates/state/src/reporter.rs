//! Announces what the agent does: in its log, on the console and in syslog.

use std::io::IsTerminal;
use std::os::unix::net::UnixDatagram;

use cias_host::console::Console;
use cias_host::system::Sysroot;
use cias_host::text::line;

/// Facility daemon, severity notice (RFC 3164, 4.1.1).
const SYSLOG_PRIORITY: u8 = (3 << 3) | 5;

pub struct Reporter<'a> {
    root: &'a Sysroot,
}

impl<'a> Reporter<'a> {
    pub fn new(root: &'a Sysroot) -> Self {
        Self { root }
    }

    /// Control characters are escaped first, because the message may quote what came from the
    /// network.
    pub fn announce(&self, message: &str) {
        let message = line(message);
        log::info!("agent: {message}");
        // Whoever started the agent in a terminal has just read the message there.
        if !std::io::stderr().is_terminal() {
            let kernel_line = self.root.read_text("/proc/cmdline").unwrap_or_default();
            Console::open(&self.root.path("/dev"), &kernel_line).print(&format!("cias: {message}"));
        }
        self.send_to_syslog(&message);
    }

    /// Writes to syslog's socket directly, which needs no other program.
    fn send_to_syslog(&self, text: &str) {
        let message = format!(
            "<{SYSLOG_PRIORITY}>cias-agent[{}]: {text}",
            std::process::id()
        );
        // Syslog may be missing or busy, which must not block the agent. The log has the message
        // anyway.
        let _ = UnixDatagram::unbound().and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send_to(message.as_bytes(), self.root.path("/dev/log"))
        });
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_message_reaches_syslog_on_one_line_without_control_characters() {
        let tree = Tree::from_text("/dev/\n");
        let root = tree.root();
        let syslog = UnixDatagram::bind(root.path("/dev/log")).unwrap();
        Reporter::new(&root).announce("refused: \u{1b}[2Jfull");
        let mut buffer = [0; 256];
        let count = syslog.recv(&mut buffer).unwrap();
        let text = String::from_utf8_lossy(&buffer[..count]).into_owned();
        assert!(
            text.starts_with("<29>cias-agent[") && text.contains("]: refused: "),
            "{text}"
        );
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }
}
