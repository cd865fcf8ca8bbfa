//! Has another member do something: ssh starts this program there, and request and answer are JSON.

use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::peers::{KNOWN_HOSTS, Peer};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::state::journal;

/// A value, or the exit code and sentence of an error.
type Answer<T> = Result<T, (i32, String)>;

/// A login as root on a member. The caller adds the command.
pub fn ssh(system: &System, peer: &Peer) -> Result<Command> {
    let own = format!("BindAddress={}", journal::place(&system.root)?.address);
    let known = format!(
        "UserKnownHostsFile={}",
        system.root.path(KNOWN_HOSTS).display()
    );
    let mut options = vec![
        "BatchMode=yes",
        "StrictHostKeyChecking=yes",
        "ConnectTimeout=20",
        "ServerAliveInterval=20",
        &own,
    ];
    if peer.keys.is_some() {
        options.extend([&known, "GlobalKnownHostsFile=/dev/null"]);
    }
    Ok(Command::new("ssh")
        .arg("-T")
        .args(options.into_iter().flat_map(|option| ["-o", option]))
        .arg(format!("root@{}", peer.address))
        .env("HOME", "/root")
        .inside("/"))
}

/// Gives `request` to the hidden `command` on a member, and waits for at most `limit`.
pub fn call<T: DeserializeOwned>(
    system: &System,
    peer: &Peer,
    command: &str,
    request: &impl Serialize,
    limit: Duration,
) -> Result<T> {
    let ssh = ssh(system, peer)?.args(["/usr/sbin/cias-firstboot", command]);
    let name = &peer.name;
    let silent = |why: String| Class::TryLater.error(format!("{name} does not answer: {why}"));
    let mut dialog = system.runner.converse(&ssh.limit(limit))?;
    let mut text = String::new();
    let sent = serde_json::to_vec(request)?;
    // If ssh has ended, its complaint says more than these two errors.
    let _ = std::io::Write::write_all(&mut dialog.input(), &sent);
    let _ = dialog.output().read_to_string(&mut text);
    let ended = dialog.end();
    // Root's shell may greet before the answer.
    let Ok(answer) = serde_json::from_str::<Answer<T>>(text.lines().last().unwrap_or_default())
    else {
        return Err(match ended {
            Ok(output) if output.code == Class::Usage as i32 => Class::Refused.error(format!(
                "{name} has an older version of cias-firstboot: install this one there with `dpkg -i`"
            )),
            Ok(output) => silent(output.failure()),
            Err(_) => silent(format!("ssh was ended after {} s", limit.as_secs())),
        });
    };
    answer.map_err(|(code, sentence)| {
        let class = Class::FINAL
            .into_iter()
            .chain([Class::TryLater])
            .find(|class| *class as i32 == code);
        class
            .unwrap_or(Class::Failed)
            .error(format!("{name}: {sentence}"))
    })
}

/// The other end of [`call`].
pub fn serve<R: DeserializeOwned, T: Serialize>(work: impl FnOnce(R) -> Result<T>) -> Result<()> {
    // The parser's message could quote a secret.
    let request = R::deserialize(&mut serde_json::Deserializer::from_reader(
        std::io::stdin().lock(),
    ))
    .map_err(|_| Class::Usage.error("found a request that this version does not know"))?;
    let answer: Answer<T> =
        work(request).map_err(|error| (Class::of(&error) as i32, format!("{error:#}")));
    let line = format!("\n{}\n", serde_json::to_string(&answer)?);
    std::io::Write::write_all(&mut std::io::stdout(), line.as_bytes()).context("answering")
}
