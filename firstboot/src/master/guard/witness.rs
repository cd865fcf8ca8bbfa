//! `cias witness`: a machine outside the cluster that grants votes, but never requests any.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::process::decision_log::describe_refusal;
use crate::election::{MachineId, Nonce, frame, nonces};
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::host::{clock, files};
use crate::site::decode::decode;
use crate::site::installed;
use cias_election::master::message::Message;
use cias_election::master::seat::Seat;
use cias_election::master::state::{Decision, Output};
use cias_election::master::voters::WITNESS_ID;
use cias_election::master::wire::{self, Card, Heard, Letter, Wire, Word};

pub use cias_election::master::voters::WITNESS_ID as ID; // shim

/// How often the witness saves the metadata position. A router's flash memory tolerates few writes.
const SAVE: Duration = Duration::from_mins(10);

/// The key for the witness of this node's site.
pub fn key(root: &Sysroot) -> Result<String> {
    root.needs_root("cias witness --print-key")?;
    wire::key(&installed::load(root)?.secrets.key)
}

/// Answers on `listen` until killed. The votes are stored next to `key_file`.
pub fn run(key_file: &Path, listen: SocketAddr) -> Result<()> {
    let key = read_key(key_file)?;
    let votes_file = key_file.with_added_extension("votes");

    let busy = || {
        format!(
            "another witness runs with {}: end it first",
            key_file.display()
        )
    };
    let _lock = files::lock(&key_file.with_added_extension("lock"), busy)?;
    let socket = UdpSocket::bind(listen).with_context(|| format!("listening on UDP {listen}"))?;

    log::info!(
        "witness: listens on UDP {listen}, and keeps its votes in {}",
        votes_file.display()
    );

    let mut participant = Seat::open(WITNESS_ID, votes_file, None, false)?;
    let mut wire = Wire::new(&key, WITNESS_ID, nonces()?)?;
    let mut buffer = [0; frame::MOST];
    let mut saved_at = clock::monotonic();

    loop {
        let (length, sender) = socket.recv_from(&mut buffer).context("receiving")?;
        if let Some(reply) = answer_frame(&mut participant, &mut wire, &buffer[..length])? {
            // If the reply is lost, the node repeats its request.
            let _ = socket.send_to(&reply, sender);
        }

        if clock::since(saved_at) >= SAVE {
            participant.save()?;
            saved_at = clock::monotonic();
        }
    }
}

fn answer_frame(participant: &mut Seat, wire: &mut Wire, frame: &[u8]) -> Result<Option<Vec<u8>>> {
    let now = clock::monotonic();
    let (from, envelope) = match wire.read(frame, now)? {
        Heard::Word(from, Word::Pulse(heartbeat, _)) => {
            let reply = answer_heartbeat(participant, from, heartbeat, now);
            return reply.map(|reply| wire.write(Some(from), reply)).transpose();
        }
        Heard::Nothing | Heard::Word(..) => return Ok(None),
        Heard::Reply(reply) => return Ok(Some(reply)),
        Heard::Letter(from, envelope) => (from, *envelope),
    };

    let name = envelope.card.name.clone();
    let reply = answer(participant, from, envelope, now)?;
    for decision in participant.guard.take_decisions() {
        match decision {
            Decision::VoteGranted { term, reason, .. } => {
                log::info!("witness: votes for {name} in term {term}: {reason}");
            }
            Decision::VoteRefused { term, reason, .. } => {
                log::info!("witness: {}", describe_refusal(&name, term, reason));
            }
            Decision::PhaseChanged { .. } => {}
        }
    }
    wire.write(Some(from), reply).map(Some)
}

/// The witness's reply to an election message. Any vote is on disk when this returns.
pub(super) fn answer(
    participant: &mut Seat,
    from: MachineId,
    envelope: Letter,
    now: Duration,
) -> Result<Letter> {
    let mut message = Message::Hello;
    for output in participant.hear(from, envelope, true, now)? {
        match output {
            Output::Save(_) => participant.save()?,
            Output::Answer(_, answer) => message = answer,
            _ => {}
        }
    }

    // Fail instead of running on without voting, because nobody watches the state of a witness.
    if let Some(error) = participant.disk_error() {
        bail!("saving the witness's vote: {error}");
    }
    Ok(letter_of(participant, message))
}

/// The witness's reply to a node's heartbeat. There is one only while its vote is free.
pub(super) fn answer_heartbeat(
    participant: &Seat,
    from: MachineId,
    heartbeat: Nonce,
    now: Duration,
) -> Option<Letter> {
    participant
        .answer_heartbeat(from, heartbeat, now)
        .map(|message| letter_of(participant, message))
}

fn letter_of(participant: &Seat, message: Message) -> Letter {
    participant.letter(
        Card {
            name: "the witness".to_owned(),
            ..participant.card()
        },
        message,
    )
}

fn read_key(path: &Path) -> Result<String> {
    let bad_key_error = |found: String| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted the 64 hexadecimal digits that `cias witness --print-key` prints on a node",
            path.display()
        ))
    };

    let bytes =
        std::fs::read(path).map_err(|error| bad_key_error(format!("it unreadable ({error})")))?;
    let key = decode(&bytes).text.trim().to_owned();
    if key.len() != 64 || !key.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(bad_key_error(format!("{} other bytes", bytes.len())));
    }
    Ok(key)
}
