//! Opens and closes the page's port as the settings say, and decides who may connect.

use std::net::{IpAddr, SocketAddr, SocketAddrV4, TcpListener};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_web::{Limits, Rejection, RunningServer, Server};
use ipnet::Ipv4Net;

use crate::peers::PeerPoller;
use crate::readings::{PageSettings, Reading};
use crate::routes::Routes;

/// A flood of refused connections must not fill the log.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The status page's HTTP server. It needs no privileges.
pub struct StatusServer {
    root: Sysroot,
    address: SocketAddrV4,
    routes: Arc<Routes>,
    allowed_networks: Arc<RwLock<Vec<Ipv4Net>>>,
    running: Option<RunningServer>,
}

impl StatusServer {
    /// Starts to poll the other nodes. The port stays closed until [`Self::apply_settings`].
    pub fn new(root: &Sysroot, address: SocketAddrV4) -> Result<Self> {
        let poller = Arc::new(PeerPoller::new(root.clone(), address.port()));
        let routes = Routes::new(root.clone(), Arc::clone(&poller))?;
        std::thread::spawn(move || poller.run());

        Ok(Self {
            root: root.clone(),
            address,
            routes: Arc::new(routes),
            allowed_networks: Arc::default(),
            running: None,
        })
    }

    /// Follows the settings that the collector has published. Without any, the port is closed.
    pub fn apply_settings(&mut self) -> Result<()> {
        let settings = Reading::<PageSettings>::read_last(&self.root);
        let settings = settings.map(|reading| reading.value).unwrap_or_default();
        if !settings.is_enabled {
            self.running = None;
            return Ok(());
        }

        let mut networks = Vec::new();
        for (address, prefix) in settings.networks {
            networks.push(Ipv4Net::new(address, prefix)?);
        }
        // A member may have an address that was given by hand, or by an earlier site file.
        networks.extend(settings.members.iter().map(|it| Ipv4Net::from(it.address)));
        *self
            .allowed_networks
            .write()
            .unwrap_or_else(PoisonError::into_inner) = networks;

        if self.running.is_none() {
            self.running = Some(self.listen()?);
            log::debug!("serves the status page on {}", self.address);
        }
        Ok(())
    }

    fn listen(&self) -> Result<RunningServer> {
        let listener = TcpListener::bind(self.address)
            .with_context(|| format!("listening on {}", self.address))?;
        let routes = Arc::clone(&self.routes);
        let networks = Arc::clone(&self.allowed_networks);
        let logged_at = Mutex::default();

        Server::new(listener)
            .limits(Limits {
                max_body_bytes: 0,
                max_connections: 128,
                // This also limits how many cores a flood of requests can occupy.
                handler_threads: 2,
                ..Limits::default()
            })
            .accept_only(move |peer| {
                is_allowed(
                    peer,
                    &networks.read().unwrap_or_else(PoisonError::into_inner),
                )
            })
            .on_rejection(move |peer, why| log_rejection(&logged_at, peer, why))
            .start(move |request| routes.respond(request))
    }
}

fn is_allowed(peer: IpAddr, networks: &[Ipv4Net]) -> bool {
    let IpAddr::V4(peer) = peer else {
        return false;
    };
    peer.is_loopback() || networks.iter().any(|network| network.contains(&peer))
}

fn log_rejection(logged_at: &Mutex<Option<Instant>>, peer: SocketAddr, why: Rejection) {
    let mut logged_at = logged_at.lock().unwrap_or_else(PoisonError::into_inner);
    if logged_at.is_none_or(|at| at.elapsed() >= REJECTION_LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        log::debug!("refused {}: {why}", peer.ip());
    }
}
