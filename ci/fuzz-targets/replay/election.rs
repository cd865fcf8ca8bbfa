//! The frames of the Master's election.

use std::time::Duration;

use cias_election::founder::frame::FrameCodec;
use cias_election::founder::{MachineId, Nonce};
use cias_election::master::participant::Participant;
use cias_election::master::wire::{DecodedFrame, ElectorChannel};

const FRAME_KIND: u8 = 6;
const RECEIVER: MachineId = MachineId([1; 16]);
const SENDER: MachineId = MachineId([2; 16]);

/// Feeds the input to a node as it is, and then each line of it as the body of a signed frame from
/// a peer that has passed the handshake. Returns how many frames the node accepted.
pub fn feed(bytes: &[u8]) -> usize {
    let key = "5a".repeat(32);
    let codec = FrameCodec::new(&key).expect("the key is valid");
    let mut wire =
        ElectorChannel::new(&key, RECEIVER, Box::new(|| Nonce(7))).expect("the key is valid");
    let mut now = Duration::from_mins(1);
    let mut participant = Participant::new(
        RECEIVER,
        None,
        Box::new(|_| Ok(())),
        None,
        true,
        Box::new(|| Nonce(9)),
        Duration::ZERO,
    );

    assert_eq!(
        wire.decode(bytes, now).ok(),
        Some(DecodedFrame::Nothing),
        "an unsigned frame was accepted"
    );

    // The first message makes the receiver send the challenge 7, and the second answers it.
    let handshake: [&[u8]; 2] = [br#"[null,{"Word":{"GoOn":1}}]"#, br#"[null,{"Proof":7}]"#];
    let bodies = handshake
        .into_iter()
        .chain(bytes.split(|byte| *byte == b'\n'));

    let mut accepted = 0;
    for (sequence, body) in (1..).zip(bodies) {
        let Ok(frame) = codec.encode_raw(FRAME_KIND, SENDER, Nonce(sequence), body) else {
            continue;
        };
        now += Duration::from_millis(500);

        match wire.decode(&frame, now).expect("bad input is no error") {
            DecodedFrame::Envelope(sender, envelope) => {
                accepted += 1;
                participant
                    .receive(sender, *envelope, true, now)
                    .expect("the disk never fails");
            }
            DecodedFrame::Lease(..) => accepted += 1,
            DecodedFrame::Reply(_) | DecodedFrame::Nothing => {}
        }
    }
    accepted
}
