//! The Master's service for the gateway VM and the nodes, on its VIP.
//!
//! Every node listens on the VIP, even without having it, so that a new Master answers as soon as
//! the address has moved.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::CancelToken;
use cias_host::system::Sysroot;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, sockopt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::administrators;
use super::certificates::{self, InstallReport};
use super::sealed::Sealed;
use super::store::{self, GatewayReport, ROUTER_TOML};
use super::version_store::{ConfigVersion, VersionId, VersionStore};
use super::wire::{self, GATEWAY_SERVICE_PORT, GatewayRequest};

/// How often a node checks for a new version to copy.
const MIRROR_INTERVAL: Duration = Duration::from_secs(3);

const MAX_CONNECTIONS_PER_PEER: usize = 8;
const MAX_CONNECTIONS: usize = 128;

/// How long one wait for a connection lasts before the request to stop is checked again.
const ACCEPT_TIMEOUT_MS: u16 = 500;

/// How far the gateway VM has got with activating versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GatewayProgress {
    /// The VM's last report; `None` if it has not polled this Master yet.
    pub(crate) report: Option<GatewayReport>,
    /// The last version that was sent to the VM.
    pub(crate) fetched: u64,
    /// Seconds since the VM last polled.
    pub(crate) silent_for: Option<u64>,
    /// ONLY-FOR-0.5.0: without this it blames the Master's version for each failed request.
    #[serde(default)]
    pub(crate) stores_certificates: bool,
    /// The last revision of the certificates that was sent to the VM.
    #[serde(default)]
    pub(crate) fetched_certificates: u64,
    pub(crate) installed_certificates: Option<InstallReport>,
}

#[derive(Default)]
struct ServerState {
    progress: GatewayProgress,
    last_poll: Option<Instant>,
    /// The checksum of the newest version's file and that version's id, so that a poll need not
    /// unpack a large file every second.
    newest_id: Option<(String, VersionId)>,
    /// The peer of each open connection.
    connected_peers: Vec<IpAddr>,
}

struct GatewayServer {
    root: Sysroot,
    vip: Ipv4Addr,
    state: Mutex<ServerState>,
}

/// Serves requests on `vip`, and keeps this node's copy of the versions current, until `stop`.
pub fn listen_and_serve(root: &Sysroot, vip: Ipv4Addr, stop: &CancelToken) -> Result<()> {
    let listener = listen(vip)
        .with_context(|| format!("listening at {vip}:{GATEWAY_SERVICE_PORT} for the gateway"))?;
    let server = Arc::new(GatewayServer {
        root: root.clone(),
        vip,
        state: Mutex::default(),
    });
    spawn_mirror(root.clone(), stop.clone());

    while !stop.is_cancelled() {
        // A signal, or a client that has already gone, only costs one round.
        let _ = poll(
            &mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)],
            ACCEPT_TIMEOUT_MS,
        );
        let Ok((stream, peer)) = listener.accept() else {
            continue;
        };
        let Some(slot) = ConnectionSlot::acquire(&server, peer.ip()) else {
            continue;
        };

        // The thread is not joined, so that a client cannot delay the shutdown.
        let spawned = std::thread::Builder::new().spawn(move || slot.server.serve(stream));
        if let Err(error) = spawned {
            log::warn!("gateway: starting a thread for {peer}: {error}");
        }
    }
    Ok(())
}

/// Keeps this node's copy current, in a thread that is never joined because `/etc/pve` may hang.
fn spawn_mirror(root: Sysroot, stop: CancelToken) {
    std::thread::spawn(move || {
        let mut last_error = None;
        loop {
            let error = store::update_mirror(&root).err();
            let prefix = "gateway: copying router.toml and the certificates";
            crate::warn_if_new(&mut last_error, prefix, error.as_ref());

            let is_stopped = stop.sleep(MIRROR_INTERVAL);
            if is_stopped {
                return;
            }
        }
    });
}

fn listen(vip: Ipv4Addr) -> Result<TcpListener> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, flags, None)?;
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&fd, sockopt::IpFreebind, &true)?;
    let address = SocketAddrV4::new(vip, GATEWAY_SERVICE_PORT);
    socket::bind(fd.as_raw_fd(), &SockaddrIn::from(address))?;
    socket::listen(&fd, Backlog::new(64)?)?;
    Ok(fd.into())
}

/// Counts one open connection towards the limits until it is dropped.
struct ConnectionSlot {
    server: Arc<GatewayServer>,
    peer: IpAddr,
}

impl ConnectionSlot {
    fn acquire(server: &Arc<GatewayServer>, peer: IpAddr) -> Option<Self> {
        let peers = &mut server.state().connected_peers;
        let peer_connections = peers.iter().filter(|other| **other == peer).count();
        if peer_connections >= MAX_CONNECTIONS_PER_PEER || peers.len() >= MAX_CONNECTIONS {
            return None;
        }

        peers.push(peer);
        Some(Self {
            server: Arc::clone(server),
            peer,
        })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let peers = &mut self.server.state().connected_peers;
        if let Some(index) = peers.iter().position(|peer| *peer == self.peer) {
            peers.swap_remove(index);
        }
    }
}

impl GatewayServer {
    fn state(&self) -> MutexGuard<'_, ServerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn newest_id(&self) -> Result<VersionId> {
        let checksum = VersionStore::preferred(&self.root).newest_checksum();
        let cached = self.state().newest_id.clone();
        if let Some((known, id)) = cached
            && Some(&known) == checksum.as_ref()
        {
            return Ok(id);
        }

        let id = store::require_newest(&self.root)?.id();
        self.state().newest_id = checksum.map(|checksum| (checksum, id.clone()));
        Ok(id)
    }

    fn serve(&self, stream: TcpStream) {
        let Some(key) = VersionStore::preferred(&self.root).key() else {
            return;
        };
        // The client reports a failed exchange. Logging it here would let strangers fill the log.
        let _ = wire::serve_request(stream, &key, |request| self.handle(&key, request));
    }

    fn handle(&self, key: &str, request: GatewayRequest) -> Result<Value> {
        Ok(match request {
            GatewayRequest::Poll { has, failed } => json!(self.handle_poll(&has, failed)?),
            GatewayRequest::Newest => json!(store::require_newest(&self.root)?),
            GatewayRequest::Store { base, version } => {
                let named = version.router()?.lan.master_vip;
                if named != self.vip {
                    return Err(ErrorClass::BadInput.error(format!(
                        "{ROUTER_TOML}: lan.master_vip: found {named}, wanted {}, the network.vip of site.toml",
                        self.vip
                    )));
                }
                store::add(&self.root, base, &version)?;
                log::info!(
                    "gateway: stored version {} of {ROUTER_TOML}: {}",
                    version.number,
                    version.note
                );
                Value::Null
            }
            GatewayRequest::Progress => {
                let state = self.state();
                let silent_for = state.last_poll.map(|then| then.elapsed().as_secs());
                json!(GatewayProgress {
                    silent_for,
                    stores_certificates: true,
                    ..state.progress.clone()
                })
            }
            GatewayRequest::Certificates { has, installed } => {
                json!(self.handle_certificates(key, &has, installed)?)
            }
            GatewayRequest::ChangeCertificates(change) => {
                json!(certificates::storage::change_in_cluster(
                    &self.root, key, &change
                )?)
            }
            GatewayRequest::Administrators(sent) => {
                json!(administrators::merge_in_cluster(&self.root, key, &sent)?)
            }
        })
    }

    /// Returns the certificates unless their checksum is `known`. Only the gateway VM sends a report.
    fn handle_certificates(
        &self,
        key: &str,
        known: &str,
        report: Option<InstallReport>,
    ) -> Result<Option<Sealed>> {
        let newer = certificates::storage::seal_if_changed(&self.root, key, known)?;

        if report.is_some() {
            let progress = &mut self.state().progress;
            progress.installed_certificates = report;
            if let Some((revision, _)) = &newer {
                progress.fetched_certificates = *revision;
            }
        }
        Ok(newer.map(|(_, sealed)| sealed))
    }

    /// Records the gateway VM's report, and returns the version that it should activate, if any.
    fn handle_poll(
        &self,
        active: &VersionId,
        failed: Option<(u64, String)>,
    ) -> Result<Option<ConfigVersion>> {
        let mut newest = self.newest_id()?;
        if active.number >= newest.number && *active != newest {
            self.renumber_above(active)?;
            newest = self.newest_id()?;
        }

        let failed_number = failed.as_ref().map(|(number, _)| *number);
        let is_due = newest.number > active.number && failed_number != Some(newest.number);
        let report = GatewayReport {
            version: active.number,
            failed,
        };
        if store::report(&self.root).as_ref() != Some(&report) {
            store::save_report(&self.root, &report)?;
        }

        let due = is_due
            .then(|| store::require_newest(&self.root))
            .transpose()?;
        let mut state = self.state();
        state.last_poll = Some(Instant::now());
        state.progress.report = Some(report);
        if let Some(version) = &due {
            state.progress.fetched = version.number;
        }
        Ok(due)
    }

    /// Stores the newest version again after the cluster has lost versions, because the VM accepts
    /// only numbers above that of its `active` one.
    fn renumber_above(&self, active: &VersionId) -> Result<()> {
        let newest = store::require_newest(&self.root)?;
        let note = "renumbered: the gateway was ahead";
        let renumbered = newest.restored_as(active.number + 1, note);
        store::add(&self.root, newest.number, &renumbered)
    }
}
