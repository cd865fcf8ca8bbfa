//! Listens, in a thread of its own, for VRRP adverts of other sites with this site's virtual router
//! ID.

use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_master::keepalived::BRIDGE;
use cias_master::keepalived::advert::{
    SiteVrrpIdentity, VRRP_MULTICAST_GROUP, VRRP_PROTOCOL, VrrpAdvert,
};
use cias_site::Site;
use cias_state::repeated_error::RepeatedError;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::BindToDevice;
use rustix::net::sockopt::{Timeout, set_ip_add_membership_with_ifindex, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType};

/// How long to wait for an advert before checking whether to end. Also the least time between
/// reports.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long one socket is used. Once an interface has been created again, only a new socket hears
/// it.
const SOCKET_LIFETIME: Duration = Duration::from_secs(30);

/// A conflict is over after this long without an advert, which is sent every second.
const CONFLICT_EXPIRY: Duration = Duration::from_mins(1);

/// The agent's end of the listener. The thread ends when this is dropped.
pub(crate) struct VrrpListener {
    conflicts: Receiver<String>,
    last_conflict: Option<(String, Instant)>,
    _stop_on_drop: Sender<()>,
}

impl VrrpListener {
    pub(crate) fn start(site: &Site) -> Result<Self> {
        let own = SiteVrrpIdentity::of(site)?;
        let (conflict_sender, conflicts) = channel();
        let (stop_sender, stop_receiver) = channel();
        std::thread::spawn(move || {
            let mut errors = RepeatedError::default();
            while stop_receiver.try_recv() == Err(TryRecvError::Empty) {
                let listened = listen(&own, &conflict_sender, &stop_receiver)
                    .context("does not hear other sites' VRRP messages now");
                errors.observe_expected(&listened);
                if listened.is_err() {
                    // This is only a pause: the bridge may exist by the next attempt.
                    let _ = stop_receiver.recv_timeout(SOCKET_LIFETIME);
                }
            }
        });
        Ok(Self {
            conflicts,
            last_conflict: None,
            _stop_on_drop: stop_sender,
        })
    }

    /// Describes the other site that uses this site's virtual router ID now, if any does.
    pub(crate) fn current_conflict(&mut self) -> Option<String> {
        if let Some(conflict) = self.conflicts.try_iter().last() {
            self.last_conflict = Some((conflict, Instant::now()));
        }
        self.last_conflict
            .take_if(|(_, heard_at)| heard_at.elapsed() >= CONFLICT_EXPIRY);
        self.last_conflict
            .as_ref()
            .map(|(conflict, _)| conflict.clone())
    }
}

/// Listens on one socket for [`SOCKET_LIFETIME`].
fn listen(
    own: &SiteVrrpIdentity,
    conflict_sender: &Sender<String>,
    stop_receiver: &Receiver<()>,
) -> Result<()> {
    let socket = open_vrrp_socket()?;
    let opened_at = Instant::now();
    let mut buffer = [0; 256];
    let mut reported_at = None::<Instant>;

    while opened_at.elapsed() < SOCKET_LIFETIME
        && stop_receiver.try_recv() == Err(TryRecvError::Empty)
    {
        match rustix::net::recv(&socket, &mut buffer, RecvFlags::empty()) {
            Ok((count, _)) => {
                // Even in a flood, one report a second is enough.
                let is_due =
                    reported_at.is_none_or(|reported_at| reported_at.elapsed() >= RECEIVE_TIMEOUT);
                if is_due
                    && let Some(advert) = VrrpAdvert::parse(&buffer[..count])
                    && let Some(conflict) = own.foreign_advert_warning(&advert)
                {
                    // If nobody listens, the agent is about to end.
                    let _ = conflict_sender.send(conflict);
                    reported_at = Some(Instant::now());
                }
            }
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("receiving VRRP messages"),
        }
    }
    Ok(())
}

fn open_vrrp_socket() -> Result<OwnedFd> {
    let opening = || format!("opening a socket for VRRP messages on {BRIDGE}");
    let interface = if_nametoindex(BRIDGE).with_context(opening)?;
    let protocol = std::num::NonZeroU32::new(VRRP_PROTOCOL).map(Protocol::from_raw);
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        protocol,
    )
    .with_context(opening)?;

    setsockopt(&socket, BindToDevice, &BRIDGE.into()).with_context(opening)?;
    set_ip_add_membership_with_ifindex(
        &socket,
        &VRRP_MULTICAST_GROUP,
        &std::net::Ipv4Addr::UNSPECIFIED,
        interface,
    )
    .with_context(opening)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(RECEIVE_TIMEOUT)).with_context(opening)?;
    Ok(socket)
}
