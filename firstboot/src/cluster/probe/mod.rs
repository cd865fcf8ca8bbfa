//! Tests whether multicast passes between this node and the Master. cman needs multicast, and where
//! a switch drops it a join would wait for ever.
//!
//! Node and Master use the very group that cman will use, on another port, because switches decide
//! by the group. Both request and reply are multicast, which proves both directions.

pub mod frame;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_platform::cluster::cman::multicast_group;

use self::frame::{Frame, Nonce};

/// cman has 5404 and 5405.
pub const PORT: u16 = 5406;

const LIMIT: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(200);

/// A single reply proves little: a switch may flood the first packets to all ports before it
/// filters the group.
const WANTED: usize = 3;

/// How often the responder checks whether it should stop.
const LOOK: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// How many requests were sent.
    pub asked: usize,
    /// How many of them were answered.
    pub answered: usize,
}

impl Outcome {
    /// Does multicast pass, both ways?
    pub fn passes(self) -> bool {
        self.answered >= WANTED
    }
}

/// The two sockets of one side.
struct Ends {
    hears: UdpSocket,
    speaks: UdpSocket,
    group: SocketAddrV4,
}

impl Ends {
    /// On the interface that has the address `own`.
    fn open(cluster: &str, own: Ipv4Addr, read_timeout: Duration) -> Result<Self> {
        let group = SocketAddrV4::new(multicast_group(cluster), PORT);
        let context = || format!("opening the multicast group {group} on the interface with {own}");

        // Bound to the group, the socket receives nothing else.
        let receiver = UdpSocket::bind(group).with_context(context)?;
        receiver
            .join_multicast_v4(group.ip(), &own)
            .with_context(context)?;
        receiver
            .set_read_timeout(Some(read_timeout))
            .with_context(context)?;

        // Linux sends multicast by the interface of the address that the socket is bound to
        // (ip_route_output_key in net/ipv4/route.c).
        let sender = UdpSocket::bind(SocketAddrV4::new(own, 0)).with_context(context)?;
        sender.set_multicast_ttl_v4(1).with_context(context)?;
        sender.set_multicast_loop_v4(false).with_context(context)?;
        Ok(Self {
            hears: receiver,
            speaks: sender,
            group,
        })
    }

    /// The next frame, if a valid one arrives within the timeout given to [`Ends::open`].
    fn hear(&self, key: &str) -> Result<Option<Frame>> {
        let mut bytes = [0; frame::SIZE + 1];
        match self.hears.recv(&mut bytes) {
            Ok(count) => Ok(frame::decode(&bytes[..count], key)),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error).context("receiving multicast"),
        }
    }

    fn say(&self, frame: Frame, key: &str) -> Result<()> {
        self.speaks
            .send_to(&frame::encode(frame, key)?, self.group)
            .context("sending multicast")?;
        Ok(())
    }
}

/// Probes from the interface with the address `own` whether multicast passes for `cluster`. `key`
/// is the site's.
pub fn probe(key: &str, cluster: &str, own: Ipv4Addr) -> Result<Outcome> {
    probe_within(key, cluster, own, LIMIT)
}

/// Like [`probe`], for at most `limit`.
pub fn probe_within(key: &str, cluster: &str, own: Ipv4Addr, limit: Duration) -> Result<Outcome> {
    let sockets = Ends::open(cluster, own, PAUSE / 4)?;
    let started = Instant::now();
    let mut asked = BTreeSet::<Nonce>::new();
    let mut answered = BTreeSet::new();
    let mut sent = 0;
    let mut next_request_at = Duration::ZERO;

    while started.elapsed() < limit && answered.len() < WANTED {
        if started.elapsed() >= next_request_at {
            next_request_at += PAUSE;
            let nonce = fastrand::u128(..).to_be_bytes();
            sockets.say(Frame::Ask(nonce), key)?;
            asked.insert(nonce);
            sent += 1;
        }
        if let Some(Frame::Answer(nonce)) = sockets.hear(key)?
            && asked.contains(&nonce)
        {
            answered.insert(nonce);
        }
    }

    Ok(Outcome {
        asked: sent,
        answered: answered.len(),
    })
}

/// The Master's side: answers until it is dropped.
#[derive(Debug)]
pub struct Responder {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Answers for the cluster `cluster` on the interface with the address `own`; `key` is the
    /// site's.
    pub fn start(key: &str, cluster: &str, own: Ipv4Addr) -> Result<Self> {
        let sockets = Ends::open(cluster, own, LOOK)?;
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = stop.clone();
        let key = key.to_owned();
        let thread = std::thread::spawn(move || {
            while !should_stop.load(Ordering::SeqCst) {
                // If a request or a reply is lost, the node asks again, so errors are only logged.
                match sockets.hear(&key) {
                    Ok(Some(Frame::Ask(nonce))) => {
                        if let Err(error) = sockets.say(Frame::Answer(nonce), &key) {
                            log::debug!("multicast responder: {error:#}");
                        }
                    }
                    Ok(_) => {}
                    Err(error) => {
                        log::debug!("multicast responder: {error:#}");
                        std::thread::sleep(LOOK);
                    }
                }
            }
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            // The thread has no result.
            let _ = thread.join();
        }
    }
}
