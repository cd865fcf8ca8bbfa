//! `cias witness`: a machine outside the cluster that grants votes, but never requests any.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cias_election::founder::{MachineId, Nonce, frame, random_nonces};
use cias_election::master::message::ElectionMessage;
use cias_election::master::participant::Participant;
use cias_election::master::state::{ElectionDecision, ElectorAction};
use cias_election::master::voters::WITNESS_ID;
use cias_election::master::wire::{
    self, DecodedFrame, ElectorChannel, Envelope, LeaseMessage, PeerStatus,
};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use cias_site::decode::decode;
use cias_site::installed;

use super::daemon::decision_log::describe_refusal;

/// How often the witness saves the metadata position. A router's flash memory tolerates few writes.
const SAVE_INTERVAL: Duration = Duration::from_mins(10);

/// The key for the witness of this node's site.
pub fn key_of_site(root: &Sysroot) -> Result<String> {
    root.require_root("cias witness --print-key")?;
    wire::derive_key(&installed::load(root)?.secrets.key)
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
    let _lock = files::try_lock(&key_file.with_added_extension("lock"), busy)?;
    let socket = UdpSocket::bind(listen).with_context(|| format!("listening on UDP {listen}"))?;

    log::info!(
        "witness: listens on UDP {listen}, and keeps its votes in {}",
        votes_file.display()
    );

    let mut participant = Participant::open(WITNESS_ID, votes_file, None, false)?;
    let mut channel = ElectorChannel::new(&key, WITNESS_ID, random_nonces()?)?;
    let mut buffer = [0; frame::MAX_FRAME_SIZE];
    let mut saved_at = clock::monotonic();

    loop {
        let (length, sender) = socket.recv_from(&mut buffer).context("receiving")?;
        if let Some(reply) = answer_frame(&mut participant, &mut channel, &buffer[..length])? {
            // If the reply is lost, the node repeats its request.
            let _ = socket.send_to(&reply, sender);
        }

        if clock::since(saved_at) >= SAVE_INTERVAL {
            participant.save()?;
            saved_at = clock::monotonic();
        }
    }
}

fn answer_frame(
    participant: &mut Participant,
    channel: &mut ElectorChannel,
    frame: &[u8],
) -> Result<Option<Vec<u8>>> {
    let now = clock::monotonic();
    let (from, envelope) = match channel.decode(frame, now)? {
        DecodedFrame::Lease(from, LeaseMessage::Heartbeat(heartbeat, _)) => {
            let reply = answer_heartbeat(participant, from, heartbeat, now);
            return reply
                .map(|reply| channel.encode_envelope(Some(from), reply))
                .transpose();
        }
        DecodedFrame::Nothing | DecodedFrame::Lease(..) => return Ok(None),
        DecodedFrame::Reply(reply) => return Ok(Some(reply)),
        DecodedFrame::Envelope(from, envelope) => (from, *envelope),
    };

    let name = envelope.status.name.clone();
    let reply = answer_envelope(participant, from, envelope, now)?;
    for decision in participant.elector.take_decisions() {
        match decision {
            ElectionDecision::VoteGranted { term, reason, .. } => {
                log::info!("witness: votes for {name} in term {term}: {reason}");
            }
            ElectionDecision::VoteRefused { term, reason, .. } => {
                log::info!("witness: {}", describe_refusal(&name, term, reason));
            }
            ElectionDecision::PhaseChanged { .. } | ElectionDecision::TermEnded { .. } => {}
        }
    }
    channel.encode_envelope(Some(from), reply).map(Some)
}

/// The witness's reply to an election message. Any vote is on disk when this returns.
pub(super) fn answer_envelope(
    participant: &mut Participant,
    from: MachineId,
    envelope: Envelope,
    now: Duration,
) -> Result<Envelope> {
    let mut message = ElectionMessage::Hello;
    for action in participant.receive(from, envelope, true, now)? {
        match action {
            ElectorAction::SaveBallot(_) => participant.save()?,
            ElectorAction::Reply(_, answer) => message = answer,
            _ => {}
        }
    }

    // Fail instead of running on without voting, because nobody watches the state of a witness.
    if let Some(error) = participant.disk_error() {
        bail!("saving the witness's vote: {error}");
    }
    Ok(witness_envelope(participant, message))
}

/// The witness's reply to a node's heartbeat. There is one only while its vote is free.
pub(super) fn answer_heartbeat(
    participant: &Participant,
    from: MachineId,
    heartbeat: Nonce,
    now: Duration,
) -> Option<Envelope> {
    participant
        .answer_heartbeat(from, heartbeat, now)
        .map(|message| witness_envelope(participant, message))
}

fn witness_envelope(participant: &Participant, message: ElectionMessage) -> Envelope {
    participant.envelope(
        PeerStatus {
            name: "the witness".to_owned(),
            keeps_sole_copy: true,
            ..participant.status()
        },
        message,
    )
}

fn read_key(path: &Path) -> Result<String> {
    let bad_key_error = |problem: String| {
        ErrorClass::BadInput.error(format!(
            "{} {problem}: it must hold the 64 hexadecimal digits that `cias witness --print-key` \
             prints on a node",
            path.display()
        ))
    };

    let bytes =
        std::fs::read(path).map_err(|error| bad_key_error(format!("is unreadable ({error})")))?;
    let key = decode(&bytes).text.trim().to_owned();
    if key.len() != 64 || !key.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(bad_key_error(format!(
            "is not a key ({} bytes)",
            bytes.len()
        )));
    }
    Ok(key)
}
