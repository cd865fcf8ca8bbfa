//! QEMU's machine protocol: one JSON object a line over a unix socket.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// Runs a command at the socket of a running QEMU, and returns its result.
pub fn run(socket: &Path, command: &str, arguments: &Value) -> Result<Value> {
    let monitor = UnixStream::connect(socket)
        .with_context(|| format!("connecting to {}", socket.display()))?;
    monitor
        .set_read_timeout(Some(Duration::from_mins(1)))
        .context("setting a limit")?;
    let mut messages = messages(&monitor);
    messages.next().context("QEMU has sent no greeting")?;

    let mut request = |request: Value| {
        writeln!(&monitor, "{request}").with_context(|| format!("sending {request} to QEMU"))?;
        let mut answer = messages
            .find(|message| message.get("event").is_none())
            .with_context(|| format!("QEMU has not answered {request}"))?;
        let result = answer.get_mut("return").map(Value::take);
        result.with_context(|| format!("QEMU refused {request}: {}", answer["error"]))
    };
    request(json!({"execute": "qmp_capabilities"}))?;
    request(json!({"execute": command, "arguments": arguments}))
}

/// Sends a new connection's first command without waiting, because a monitor that serves another
/// client answers only later.
pub fn send_first(mut monitor: &UnixStream, command: &str) -> io::Result<()> {
    let lines = ["qmp_capabilities", command].map(|name| format!("{}\n", json!({"execute": name})));
    monitor.write_all(lines.concat().as_bytes())
}

/// What QEMU sends, until the connection ends, is reset or times out. A broken line is `null`.
pub fn messages(monitor: &UnixStream) -> impl Iterator<Item = Value> {
    let lines = BufReader::new(monitor).split(b'\n').map_while(Result::ok);
    lines.map(|line| serde_json::from_slice(&line).unwrap_or_default())
}
