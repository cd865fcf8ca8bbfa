//! Listens for VRRP messages of other sites that use this site's number, in a thread of its own.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt::BindToDevice};
use rustix::net::sockopt::{Timeout, set_ip_add_membership_with_ifindex, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType};

use crate::host::log::Log;
use crate::services::keepalived::BRIDGE;
use crate::services::keepalived::advert::{Advert, GROUP, Own, PROTOCOL};
use crate::site::Site;

/// How long to wait for a message before checking whether to end; also the pause between reports.
const LOOK: Duration = Duration::from_secs(1);

/// How long one socket is used: after a port was created anew, only a new socket hears it.
const RENEW: Duration = Duration::from_secs(30);

/// After this time without another message the last one no longer counts: they are sent every second.
const FORGET: Duration = Duration::from_mins(1);

/// What was heard. The thread ends when this is dropped.
pub struct Ear {
    heard: Receiver<String>,
    last: Option<(String, Instant)>,
    _end: Sender<()>,
}

impl Ear {
    /// Starts to listen.
    pub fn start(site: &Site, log: &Arc<Log>) -> Result<Self> {
        let own = Own::of(site)?;
        let log = log.clone();
        let (tell, heard) = channel();
        let (end, ended) = channel();
        std::thread::spawn(move || {
            let mut noted = None;
            while ended.try_recv() == Err(TryRecvError::Empty) {
                let error = listen(&own, &tell, &ended)
                    .err()
                    .map(|error| format!("{error:#}"));
                if let Some(error) = error.as_ref().filter(|_| error != noted) {
                    log.note(&format!(
                        "does not hear other sites' VRRP messages now: {error}"
                    ));
                }
                if error.is_some() {
                    // The port may exist by the next try.
                    let _ = ended.recv_timeout(RENEW);
                }
                noted = error;
            }
        });
        Ok(Self {
            heard,
            last: None,
            _end: end,
        })
    }

    /// Who else uses this site's number now, if anybody.
    pub fn foreign(&mut self) -> Option<String> {
        if let Some(sentence) = self.heard.try_iter().last() {
            self.last = Some((sentence, Instant::now()));
        }
        self.last.take_if(|(_, at)| at.elapsed() >= FORGET);
        self.last.as_ref().map(|(sentence, _)| sentence.clone())
    }
}

/// Listens on one socket for `RENEW`.
fn listen(own: &Own, tell: &Sender<String>, ended: &Receiver<()>) -> Result<()> {
    let socket = open()?;
    let begin = Instant::now();
    let mut buffer = [0; 256];
    let mut told = None::<Instant>;
    while begin.elapsed() < RENEW && ended.try_recv() == Err(TryRecvError::Empty) {
        match rustix::net::recv(&socket, &mut buffer, RecvFlags::empty()) {
            Ok((count, _)) => {
                // Even in a flood, one report per `LOOK` is enough.
                let is_due = told.is_none_or(|told| told.elapsed() >= LOOK);
                let advert = Advert::read(&buffer[..count]).filter(|_| is_due);
                if let Some(sentence) = advert.and_then(|advert| own.foreign(&advert)) {
                    // If nobody listens, the agent is about to end.
                    let _ = tell.send(sentence);
                    told = Some(Instant::now());
                }
            }
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("receiving VRRP messages"),
        }
    }
    Ok(())
}

fn open() -> Result<OwnedFd> {
    let opening = || format!("opening a socket for VRRP messages on {BRIDGE}");
    let port = if_nametoindex(BRIDGE).with_context(opening)?;
    let protocol = std::num::NonZeroU32::new(PROTOCOL).map(Protocol::from_raw);
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        protocol,
    )
    .with_context(opening)?;
    setsockopt(&socket, BindToDevice, &BRIDGE.into()).with_context(opening)?;
    set_ip_add_membership_with_ifindex(&socket, &GROUP, &std::net::Ipv4Addr::UNSPECIFIED, port)
        .with_context(opening)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(LOOK)).with_context(opening)?;
    Ok(socket)
}
