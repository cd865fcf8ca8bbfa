//! Opens and closes the page's port as the settings say.

use std::net::{IpAddr, SocketAddr, SocketAddrV4, TcpListener};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_web::{Limits, Rejection, RunningServer, Server};

use crate::access::AccessList;
use crate::peers::PeerPoller;
use crate::readings::{PageSettings, Published};
use crate::routes::Routes;
use crate::token::PageToken;

/// A flood of refused connections must not fill the log.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The status page's HTTP server. It needs no privileges.
pub struct StatusServer {
    root: Sysroot,
    address: SocketAddrV4,
    routes: Arc<Routes>,
    access: Arc<RwLock<Arc<AccessList>>>,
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
            access: Arc::default(),
            running: None,
        })
    }

    /// Follows the settings that the collector has published. Without any, the port is closed.
    pub fn apply_settings(&mut self) -> Result<()> {
        let settings = PageSettings::last(&self.root).unwrap_or_default();
        if !settings.is_enabled {
            self.running = None;
            return Ok(());
        }

        let access = AccessList::new(settings, PageToken::of_this_node(&self.root))?;
        *self.access.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(access);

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
        let access = Arc::clone(&self.access);
        let access = move || Arc::clone(&access.read().unwrap_or_else(PoisonError::into_inner));
        let access_for_requests = access.clone();
        let logged_at = Mutex::default();

        Server::new(listener)
            .limits(Limits {
                max_body_bytes: 0,
                max_connections: 128,
                // This also limits how many cores a flood of requests can occupy.
                handler_threads: 2,
                ..Limits::default()
            })
            .accept_only(move |peer| access().may_connect(peer), explain_refusal)
            .on_rejection(move |peer, why| log_rejection(&logged_at, peer, why))
            .start(move |request| routes.respond(request, &access_for_requests()))
    }
}

/// The text names no network that is allowed, because a guest could take an address in it.
fn explain_refusal(peer: IpAddr) -> String {
    format!(
        "403 Forbidden: {peer} may not open the status page.\n\n\
         Add your computer's fixed address to status_page.admin_networks in site.toml, and give that \
         file to `cias site apply` on a node.\n\
         From the LAN, use a node's LAN address: the gateway VM's WAN addresses are always refused.\n"
    )
}

fn log_rejection(logged_at: &Mutex<Option<Instant>>, peer: SocketAddr, why: Rejection) {
    let mut logged_at = logged_at.lock().unwrap_or_else(PoisonError::into_inner);
    if logged_at.is_none_or(|at| at.elapsed() >= REJECTION_LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        log::debug!("refused {}: {why}", peer.ip());
    }
}
