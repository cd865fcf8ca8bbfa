//! A stand-in for QEMU's monitor, whose socket Proxmox VE puts next to the pid file. The guest
//! obeys its power button at once.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

const GREETING: &str = r#"{"QMP": {"version": {"qemu": {"micro": 0, "minor": 7, "major": 1}, "package": ""}, "capabilities": []}}"#;

/// Serves the monitor in a thread.
pub fn listen(pid_file: &Path) -> Result<()> {
    let socket = pid_file.with_extension("qmp");
    // An earlier process of this guest may have left the socket behind.
    let _ = std::fs::remove_file(&socket);
    let listener =
        UnixListener::bind(&socket).with_context(|| format!("binding {}", socket.display()))?;

    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // A client that disconnects must not stop the guest.
            let _ = serve_client(&client);
        }
    });
    Ok(())
}

/// Like QEMU, accepts no command before `qmp_capabilities`.
fn serve_client(mut client: &UnixStream) -> Result<()> {
    writeln!(client, "{GREETING}")?;
    let mut has_negotiated = false;

    for line in BufReader::new(client).lines() {
        let request: Value = serde_json::from_str(&line?)?;
        match request["execute"].as_str() {
            Some("qmp_capabilities") if !has_negotiated => has_negotiated = true,
            Some("system_powerdown") if has_negotiated => std::process::exit(0),
            _ => {
                client.write_all(b"{\"error\": {\"class\": \"CommandNotFound\"}}\n")?;
                continue;
            }
        }
        client.write_all(b"{\"return\": {}}\n")?;
    }
    Ok(())
}
