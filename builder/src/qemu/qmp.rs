//! QEMU's machine protocol: one JSON object a line over a unix socket.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

/// A connection after the handshake.
pub struct QmpClient {
    reader: BufReader<UnixStream>,
}

impl QmpClient {
    /// Connects to the socket of a running QEMU.
    pub fn connect(socket: &Path) -> Result<Self> {
        let stream = UnixStream::connect(socket)
            .with_context(|| format!("connecting to {}", socket.display()))?;
        stream
            .set_read_timeout(Some(Duration::from_mins(1)))
            .context("setting a limit")?;

        let mut qmp = Self {
            reader: BufReader::new(stream),
        };
        qmp.read_message().context("reading QEMU's greeting")?;
        qmp.run("qmp_capabilities", &json!({}))?;
        Ok(qmp)
    }

    /// Runs a command and returns its result.
    pub fn run(&mut self, command: &str, arguments: &Value) -> Result<Value> {
        let request = json!({"execute": command, "arguments": arguments});
        writeln!(self.reader.get_mut(), "{request}")
            .with_context(|| format!("sending {command} to QEMU"))?;

        loop {
            let mut answer = self
                .read_message()
                .with_context(|| format!("waiting for the answer to {command}"))?;
            if let Some(value) = answer.get_mut("return") {
                return Ok(value.take());
            }
            if let Some(error) = answer.get("error") {
                bail!("QEMU refused {request}: {error}");
            }
            // Everything else is an event.
        }
    }

    fn read_message(&mut self) -> Result<Value> {
        let mut line = String::new();
        anyhow::ensure!(
            self.reader.read_line(&mut line)? > 0,
            "QEMU closed the connection"
        );
        serde_json::from_str(&line).with_context(|| format!("reading {line:?}"))
    }
}
