//! The Master's end: it answers VM 100 and the nodes on its role address.
//!
//! Every node listens there, also without having the address. So the new Master answers as soon as the
//! address has moved to it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, sockopt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::load;
use super::shelf::{Shelf, Stamp, Version};
use super::store::{self, NAME, Report};
use super::wire::{self, Ask, PORT};
use cias_host::log::Log;
use cias_host::outcome::Class;
use cias_host::runner::Cancel;
use cias_host::system::Sysroot;

/// How often a node looks for a new version to copy.
const FOLLOW: Duration = Duration::from_secs(3);

/// So many connections at once are served from one address, and from all.
const MOST: (usize, usize) = (8, 128);

/// How far VM 100 is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// What it last said; nothing if it has not asked this Master yet.
    pub report: Option<Report>,
    /// The last version that it was sent.
    pub fetched: u64,
    /// Seconds since it last asked.
    pub silent_for: Option<u64>,
}

#[derive(Default)]
struct State {
    progress: Progress,
    heard: Option<Instant>,
    open: BTreeMap<IpAddr, usize>,
}

struct Server {
    root: Sysroot,
    role: Ipv4Addr,
    state: Mutex<State>,
}

/// Answers at the `role` address, and keeps this node's copy of the versions fresh, until `stop` is asked.
pub fn run(root: &Sysroot, role: Ipv4Addr, log: &Log, stop: &Cancel) -> Result<()> {
    let listener =
        listen(role).with_context(|| format!("listening at {role}:{PORT} for the gateway"))?;
    let server = Arc::new(Server {
        root: root.clone(),
        role,
        state: Mutex::default(),
    });
    let complaints = follow(root, stop);
    let mut said = String::new();
    while !stop.asked() {
        for complaint in complaints.try_iter() {
            if complaint != said && !complaint.is_empty() {
                log.say(&format!(
                    "gateway: warning: copying router.toml: {complaint}"
                ));
            }
            said = complaint;
        }
        // A signal or a client that has gone again only costs a round.
        let _ = poll(
            &mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)],
            500_u16,
        );
        let Ok((stream, peer)) = listener.accept() else {
            continue;
        };
        let Some(seat) = Seat::take(&server, peer.ip()) else {
            continue;
        };
        // Not joined: a client must not delay the end. What goes wrong is the client's to report.
        let _ = std::thread::Builder::new().spawn(move || {
            let key = Shelf::best(&seat.server.root).key()?;
            wire::answer(stream, &key, |question| seat.server.answer(question)).ok()
        });
    }
    Ok(())
}

/// Keeps the node's copy fresh, in a thread that nobody waits for: `/etc/pve` may hang. Each round sends what
/// has gone wrong, or an empty text.
fn follow(root: &Sysroot, stop: &Cancel) -> Receiver<String> {
    let root = root.clone();
    let stop = stop.clone();
    let (tell, complaints) = channel();
    std::thread::spawn(move || {
        let round = || {
            store::follow(&root)
                .err()
                .map(|error| format!("{error:#}"))
                .unwrap_or_default()
        };
        while tell.send(round()).is_ok() && !stop.sleep(FOLLOW) {}
    });
    complaints
}

fn listen(role: Ipv4Addr) -> Result<TcpListener> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, flags, None)?;
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&fd, sockopt::IpFreebind, &true)?;
    socket::bind(
        fd.as_raw_fd(),
        &SockaddrIn::from(SocketAddrV4::new(role, PORT)),
    )?;
    socket::listen(&fd, Backlog::new(64)?)?;
    Ok(fd.into())
}

/// One of the connections that are served at once.
struct Seat {
    server: Arc<Server>,
    peer: IpAddr,
}

impl Seat {
    fn take(server: &Arc<Server>, peer: IpAddr) -> Option<Self> {
        let mut state = server.state();
        if state.open.get(&peer) >= Some(&MOST.0) || state.open.values().sum::<usize>() >= MOST.1 {
            return None;
        }
        *state.open.entry(peer).or_default() += 1;
        Some(Self {
            server: Arc::clone(server),
            peer,
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.server.state();
        state.open.entry(self.peer).and_modify(|count| *count -= 1);
        state.open.retain(|_, count| *count > 0);
    }
}

impl Server {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn newest(&self) -> Result<Version> {
        store::newest(&self.root)?.ok_or_else(store::none)
    }

    fn answer(&self, question: Ask) -> Result<Value> {
        Ok(match question {
            Ask::Poll { has, failed } => json!(self.poll(&has, failed)?),
            Ask::Newest => json!(self.newest()?),
            Ask::Store { base, version } => {
                let named = load::load(NAME, &version.text)?.router.lan.master_vip;
                if named != self.role {
                    return Err(Class::BadInput.error(format!(
                        "{NAME}: lan.master_vip: found {named}, wanted {}, the network.vip of site.toml",
                        self.role
                    )));
                }
                store::add(&self.root, base, &version)?;
                Value::Null
            }
            Ask::Progress => {
                let state = self.state();
                let silent_for = state.heard.map(|then| then.elapsed().as_secs());
                json!(Progress {
                    silent_for,
                    ..state.progress.clone()
                })
            }
        })
    }

    /// The version that VM 100 is to put in force.
    fn poll(&self, has: &Stamp, failed: Option<(u64, String)>) -> Result<Option<Version>> {
        let mut newest = self.newest()?;
        if has.number >= newest.number && *has != newest.stamp() {
            // The cluster has lost versions. VM 100 takes none that is not newer than its own.
            let again = Version::new(
                has.number + 1,
                "renumbered: the gateway was ahead",
                &newest.text,
            );
            let again = Version {
                restores: Some(newest.origin()),
                ..again
            };
            store::add(&self.root, newest.number, &again)?;
            newest = again;
        }
        let is_due = newest.number > has.number
            && failed.as_ref().is_none_or(|(bad, _)| *bad != newest.number);
        let report = Report {
            version: has.number,
            failed,
        };
        if store::report(&self.root).as_ref() != Some(&report) {
            store::keep_report(&self.root, &report)?;
        }
        let mut state = self.state();
        (state.heard, state.progress.report) = (Some(Instant::now()), Some(report));
        if is_due {
            state.progress.fetched = newest.number;
        }
        Ok(is_due.then_some(newest))
    }
}
