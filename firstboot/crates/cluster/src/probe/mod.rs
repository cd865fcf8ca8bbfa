//! Tests whether multicast passes between this node and the Master. cman needs multicast, and where
//! a switch drops it a join would wait for ever.
//!
//! Node and Master use the very group that cman will use, on another port, because switches decide
//! by the group. Both request and reply are multicast, which proves both directions.

pub(crate) mod frame;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use self::frame::{Nonce, ProbeFrame};

/// cman has 5404 and 5405.
pub(crate) const MULTICAST_PROBE_PORT: u16 = 5406;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// A single reply proves little: a switch may flood the first packets to all ports before it
/// filters the group.
const REQUIRED_REPLIES: usize = 3;

/// How often the responder checks whether it should stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeOutcome {
    /// How many requests were sent.
    pub asked: usize,
    /// How many of them were answered.
    pub answered: usize,
}

impl ProbeOutcome {
    /// Does multicast pass, both ways?
    pub fn passes(self) -> bool {
        self.answered >= REQUIRED_REPLIES
    }
}

/// The two sockets of one side.
struct MulticastSockets {
    receiver: UdpSocket,
    sender: UdpSocket,
    group: SocketAddrV4,
}

impl MulticastSockets {
    /// On the interface that has the address `own`.
    fn open(group: Ipv4Addr, own: Ipv4Addr, read_timeout: Duration) -> Result<Self> {
        let group = SocketAddrV4::new(group, MULTICAST_PROBE_PORT);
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
            receiver,
            sender,
            group,
        })
    }

    /// The next frame, if a valid one arrives within the timeout given to
    /// [`MulticastSockets::open`].
    fn receive(&self, key: &str) -> Result<Option<ProbeFrame>> {
        let mut bytes = [0; frame::FRAME_SIZE + 1];
        match self.receiver.recv(&mut bytes) {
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

    fn send(&self, frame: ProbeFrame, key: &str) -> Result<()> {
        self.sender
            .send_to(&frame::encode(frame, key)?, self.group)
            .context("sending multicast")?;
        Ok(())
    }
}

/// Probes from the interface with the address `own` whether multicast passes for `cluster`. `key`
/// is the site's.
pub fn probe(key: &str, group: Ipv4Addr, own: Ipv4Addr) -> Result<ProbeOutcome> {
    probe_within(key, group, own, PROBE_TIMEOUT)
}

/// Like [`probe`], for at most `timeout`.
pub fn probe_within(
    key: &str,
    group: Ipv4Addr,
    own: Ipv4Addr,
    timeout: Duration,
) -> Result<ProbeOutcome> {
    let sockets = MulticastSockets::open(group, own, REQUEST_INTERVAL / 4)?;
    let started = Instant::now();
    let mut asked = BTreeSet::<Nonce>::new();
    let mut answered = BTreeSet::new();
    let mut next_request_at = Duration::ZERO;

    while started.elapsed() < timeout && answered.len() < REQUIRED_REPLIES {
        if started.elapsed() >= next_request_at {
            next_request_at += REQUEST_INTERVAL;
            let nonce = fastrand::u128(..).to_be_bytes();
            sockets.send(ProbeFrame::Request(nonce), key)?;
            asked.insert(nonce);
        }
        if let Some(ProbeFrame::Reply(nonce)) = sockets.receive(key)?
            && asked.contains(&nonce)
        {
            answered.insert(nonce);
        }
    }

    Ok(ProbeOutcome {
        asked: asked.len(),
        answered: answered.len(),
    })
}

/// The Master's side: answers until it is dropped.
#[derive(Debug)]
pub struct ProbeResponder {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ProbeResponder {
    /// Answers for the cluster `cluster` on the interface with the address `own`; `key` is the
    /// site's.
    pub fn start(key: &str, group: Ipv4Addr, own: Ipv4Addr) -> Result<Self> {
        let sockets = MulticastSockets::open(group, own, STOP_POLL_INTERVAL)?;
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = stop.clone();
        let key = key.to_owned();

        let thread = std::thread::spawn(move || {
            // If a request or a reply is lost, the node asks again. So an error does not end the
            // thread, and only the first one is logged.
            let mut has_logged_error = false;
            while !should_stop.load(Ordering::SeqCst) {
                let answered = match sockets.receive(&key) {
                    Ok(Some(ProbeFrame::Request(nonce))) => {
                        sockets.send(ProbeFrame::Reply(nonce), &key)
                    }
                    Ok(_) => Ok(()),
                    Err(error) => {
                        std::thread::sleep(STOP_POLL_INTERVAL);
                        Err(error)
                    }
                };
                if let Err(error) = answered
                    && !has_logged_error
                {
                    has_logged_error = true;
                    log::debug!("multicast responder: {error:#}");
                }
            }
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for ProbeResponder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            // The thread has no result.
            let _ = thread.join();
        }
    }
}
