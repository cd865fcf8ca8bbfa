//! `cias witness`: a machine outside the cluster that votes, and never asks for votes.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::message::Message;
use super::seat::Seat;
use super::state::Output;
use super::wire::{self, Card, Heard, Letter, Wire, Word};
use crate::election::{MachineId, Nonce, frame, nonces};
use crate::host::log::Log;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::host::{clock, files};
use crate::site::decode::decode;
use crate::site::installed;

/// The witness among the voters. A site has one at most, so that it needs no id of its own.
pub const ID: MachineId = MachineId([0xff; 16]);

/// How often it saves how far the metadata is. A router's flash memory does not bear many writes.
const SAVE: Duration = Duration::from_mins(10);

/// The key for the witness of this node's site.
pub fn key(root: &Sysroot) -> Result<String> {
    root.needs_root("cias witness --print-key")?;
    wire::key(&installed::load(root)?.secrets.key)
}

/// Answers at `listen` until it is killed, with the key in `key_file` and its memory beside that.
pub fn run(key_file: &Path, listen: SocketAddr) -> Result<()> {
    let key = read_key(key_file)?;
    let memory = key_file.with_added_extension("votes");
    let busy = || {
        format!(
            "another witness runs with {}: end it first",
            key_file.display()
        )
    };
    let _lock = files::lock(&key_file.with_added_extension("lock"), busy)?;
    let socket = UdpSocket::bind(listen).with_context(|| format!("listening on UDP {listen}"))?;
    let log = Log::stderr();
    log.say(&format!(
        "witness: listens on UDP {listen}, and keeps its votes in {}",
        memory.display()
    ));
    let mut seat = Seat::open(ID, memory, None, false)?;
    let mut wire = Wire::new(&key, ID, nonces()?)?;
    let mut buffer = [0; frame::MOST];
    let mut saved = clock::monotonic();
    loop {
        let (length, sender) = socket.recv_from(&mut buffer).context("receiving")?;
        if let Some(reply) = answer_frame(&mut seat, &mut wire, &buffer[..length], &log)? {
            // The node asks again.
            let _ = socket.send_to(&reply, sender);
        }
        if clock::since(saved) >= SAVE {
            seat.save()?;
            saved = clock::monotonic();
        }
    }
}

fn answer_frame(
    seat: &mut Seat,
    wire: &mut Wire,
    frame: &[u8],
    log: &Log,
) -> Result<Option<Vec<u8>>> {
    let now = clock::monotonic();
    let (from, letter) = match wire.read(frame, now)? {
        Heard::Word(from, Word::Pulse(heartbeat, _)) => {
            let reply = answer_heartbeat(seat, from, heartbeat, now);
            return reply.map(|reply| wire.write(Some(from), reply)).transpose();
        }
        Heard::Nothing | Heard::Word(..) => return Ok(None),
        Heard::Reply(reply) => return Ok(Some(reply)),
        Heard::Letter(from, letter) => (from, *letter),
    };

    let name = letter.card.name.clone();
    let before = seat.guard.ballot();
    let reply = answer(seat, from, letter, now)?;
    if reply.card.ballot != before {
        log.say(&format!(
            "witness: votes for {name} in reign {}",
            reply.card.ballot.reign
        ));
    }
    wire.write(Some(from), reply).map(Some)
}

/// The witness's reply to a letter. Its vote is on the disk when this returns.
pub(super) fn answer(
    seat: &mut Seat,
    from: MachineId,
    letter: Letter,
    now: Duration,
) -> Result<Letter> {
    let mut message = Message::Hello;
    for output in seat.hear(from, letter, true, now)? {
        match output {
            Output::Save(_) => seat.save()?,
            Output::Answer(_, answer) => message = answer,
            _ => {}
        }
    }
    // Nobody would see the state of a witness that runs on without voting.
    if let Some(error) = seat.disk_error() {
        bail!("saving the witness's vote: {error}");
    }
    Ok(letter_of(seat, message))
}

/// The witness's reply to a node's heartbeat, which it gives only while it votes for nobody.
pub(super) fn answer_heartbeat(
    seat: &Seat,
    from: MachineId,
    heartbeat: Nonce,
    now: Duration,
) -> Option<Letter> {
    seat.answer_heartbeat(from, heartbeat, now)
        .map(|message| letter_of(seat, message))
}

fn letter_of(seat: &Seat, message: Message) -> Letter {
    seat.letter(
        Card {
            name: "the witness".to_owned(),
            ..seat.card()
        },
        message,
    )
}

fn read_key(path: &Path) -> Result<String> {
    let bad = |found: String| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted the 64 hexadecimal digits that `cias witness --print-key` prints on a node",
            path.display()
        ))
    };
    let bytes = std::fs::read(path).map_err(|error| bad(format!("it unreadable ({error})")))?;
    let key = decode(&bytes).text.trim().to_owned();
    if key.len() != 64 || !key.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(bad(format!("{} other bytes", bytes.len())));
    }
    Ok(key)
}
