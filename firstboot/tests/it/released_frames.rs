//! The discovery frames of the last release, which share a network with today's during an upgrade.

use std::collections::BTreeMap;
use std::fs;

use cias_election::founder::MachineId;
use cias_election::founder::frame::{FrameBody, FrameCodec};
use cias_election::founder::rank::{DiscoveryPhase, FounderProgress};
use cias_site::region::keyed_hash;

use crate::released::{FOUNDER, NODE};
use crate::support::network::{KEY, Tap, TestNetwork, until};
use crate::support::released;
use crate::support::server::Server;

#[test]
fn frames_of_the_release_are_understood_and_sent_as_they_were() {
    let codec = FrameCodec::new(KEY).unwrap();
    let machine =
        |(_, macs): (&str, [&str; 2])| MachineId::from_macs(&macs.map(str::to_owned)).unwrap();
    let founder = machine(FOUNDER);
    let node = machine(NODE);
    assert_eq!(
        [founder, node].map(|id| id.to_string()),
        [FOUNDER.0, NODE.0]
    );

    for (kind, from) in [
        ("hello", founder),
        ("request", node),
        ("offer", founder),
        ("refusal", founder),
        ("versions", founder),
    ] {
        let bytes = fs::read(released::fixtures_dir().join("frames").join(kind)).unwrap();
        let frame = codec
            .decode(&bytes)
            .unwrap_or_else(|dropped| panic!("{kind}: {dropped:?}"));
        assert_eq!(
            codec.encode(&frame).unwrap(),
            bytes,
            "{kind}: a node of the release would not read it"
        );
        assert_eq!(frame.from, from, "{kind}");
        assert!(!frame.trailer.keys.is_empty(), "{kind}");

        match (kind, frame.body) {
            ("hello", FrameBody::Hello(hello)) => {
                let rank = hello.rank;
                assert_eq!(
                    (rank.id, rank.phase, rank.progress),
                    (founder, DiscoveryPhase::Serving, FounderProgress::Founded)
                );
            }
            ("request", FrameBody::Request(request)) => {
                assert_eq!(request.hardware.macs, NODE.1);
                assert_eq!(
                    (request.hardware.serial.as_deref(), request.held_address),
                    (Some("LAB-2"), None)
                );
            }
            ("offer", FrameBody::Offer(offer)) => {
                assert_eq!((offer.to, offer.name.as_str()), (node, "pve-rack-a-1-1"));
                assert_eq!(
                    [offer.address, offer.master].map(|ip| ip.to_string()),
                    ["10.254.1.1", "10.254.0.1"]
                );
                assert_eq!(offer.host_key, "ssh-rsa AAAA");
            }
            ("refusal", FrameBody::Refusal(refusal)) => {
                assert_eq!((refusal.to, refusal.is_final), (node, false));
                assert!(
                    refusal.reason.contains("has no quorum"),
                    "{}",
                    refusal.reason
                );
            }
            ("versions", FrameBody::Versions(highest)) => assert_eq!(highest, 1),
            (kind, body) => panic!("{kind} is read as {body:?}"),
        }
    }
}

/// A frame of the same site, in a version of the protocol that nobody speaks yet.
fn in_later_version(frame: &[u8]) -> Vec<u8> {
    let length = usize::from(u16::from_be_bytes([frame[6], frame[7]]));
    let mut bytes = frame[..length - 32].to_vec();
    bytes[4] = u8::MAX;
    let signature = keyed_hash(KEY, "cias hello frame", &bytes).unwrap();
    [bytes, signature.to_vec()].concat()
}

#[test]
#[ignore = "ci/record-release runs it"]
fn record_a_frame_of_each_kind() {
    let mut lan = TestNetwork::new();
    let founder = Server::new(&mut lan, 1, "");
    founder.wait_until_settled();
    founder
        .node
        .put("etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA root@x\n");
    founder.node.set_cluster(1, &[]);
    founder.wait_for_phase("serving");

    let tap = Tap::new(&mut lan);
    let codec = FrameCodec::new(KEY).unwrap();
    let mut frames = BTreeMap::new();
    let mut listen_for = |wanted: &str| {
        until(wanted, || {
            let Some(bytes) = tap.receive() else {
                return false;
            };
            let kind = match codec.decode(&bytes).unwrap().body {
                FrameBody::Hello(hello) if hello.rank.phase == DiscoveryPhase::Serving => {
                    tap.send(&in_later_version(&bytes));
                    "hello"
                }
                FrameBody::Hello(_) => return false,
                FrameBody::Request(_) => "request",
                FrameBody::Offer(_) => "offer",
                FrameBody::Refusal(_) => "refusal",
                FrameBody::Versions(_) => "versions",
            };
            frames.entry(kind).or_insert(bytes);
            frames.contains_key(wanted)
        });
    };
    listen_for("versions");

    // A Master without quorum refuses the second server.
    founder.node.set_cluster(0, &[("other", 0)]);
    let _node = Server::new(&mut lan, 2, "");
    listen_for("refusal");
    founder.node.set_cluster(1, &[]);
    listen_for("offer");

    for (kind, bytes) in frames {
        fs::write(released::fixtures_dir().join("frames").join(kind), bytes).unwrap();
    }
}
