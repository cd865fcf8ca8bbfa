//! How `ci/demo shell` and its siblings reach a running `ci/demo cluster`: one request and one
//! reply, as JSON, on a Unix socket.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, process};

use anyhow::{Context, Result, bail};
use cias_host::outcome::ErrorClass;
use serde::{Deserialize, Serialize};

use crate::cache;

/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What a user can do to the running cluster.
#[derive(Debug, clap::Subcommand, Deserialize, Serialize)]
pub enum DemoRequest {
    /// Opens root's shell on a server
    Shell {
        /// The server, counted from 1
        server: usize,
    },
    /// Cuts the power of the server that holds the VIP
    KillMaster,
    /// Powers on every server that is off
    PowerOn,
    /// Plugs in a new server
    Add,
}

/// The answer to a [`DemoRequest`].
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum DemoReply {
    /// What was done.
    Done(String),
    /// The program that the client is to become, and its arguments.
    Execute(String, Vec<String>),
    /// Why nothing was done.
    Failed(String),
}

fn socket_path(work: &Path) -> PathBuf {
    work.join("demo.socket")
}

/// Sends a request to the cluster that runs in the directory `work`, and acts on the reply.
pub fn send_request(work: &Path, request: &DemoRequest) -> Result<()> {
    let Ok(mut stream) = UnixStream::connect(socket_path(work)) else {
        return Err(ErrorClass::TryLater.error(
            "no cluster is running: start `ci/demo cluster` in another terminal, and run this as root",
        ));
    };
    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(std::net::Shutdown::Write)?;

    match serde_json::from_reader(stream).context("reading the cluster's reply")? {
        DemoReply::Done(what) => println!("{what}"),
        DemoReply::Execute(program, arguments) => {
            let error = process::Command::new(&program).args(arguments).exec();
            return Err(error).with_context(|| format!("starting {program}"));
        }
        DemoReply::Failed(reason) => bail!(reason),
    }
    Ok(())
}

/// The cluster's end of the socket.
pub(super) struct ControlSocket(UnixListener);

impl ControlSocket {
    /// Fails if another cluster runs in the directory `work`.
    pub(super) fn bind(work: &Path) -> Result<Self> {
        let path = socket_path(work);
        if UnixStream::connect(&path).is_ok() {
            return Err(
                ErrorClass::Refused.error("another `ci/demo cluster` is running: stop it first")
            );
        }

        cache::remove(&path)?;
        let listener =
            UnixListener::bind(&path).with_context(|| format!("making {}", path.display()))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Answers one request, if one is waiting.
    pub(super) fn answer(
        &self,
        handle: impl FnOnce(DemoRequest) -> Result<DemoReply>,
    ) -> Result<()> {
        let mut stream = match self.0.accept() {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error).context("waiting for a request"),
        };
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;

        let reply = serde_json::from_reader(&stream)
            .context("reading the request")
            .and_then(handle)
            .unwrap_or_else(|error| DemoReply::Failed(format!("{error:#}")));
        // A client that has gone needs no reply.
        let _ = stream.write_all(&serde_json::to_vec(&reply)?);
        Ok(())
    }
}
