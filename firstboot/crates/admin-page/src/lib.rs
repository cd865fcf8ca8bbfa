//! The gateway VM's admin page. docs/gateway/reference.md#the-admin-page is the manual.
//!
//! The server listens on loopback, behind the gateway's proxy. `server` admits a request and
//! `login` knows its user. The `pages` show a `snapshot` of the active `router.toml`, and turn a
//! `form` into an edit. After its `review`, the edit takes the same path as those of
//! `cias gateway`.

mod certificate_state;
mod form;
mod international;
mod login;
mod pages;
mod review;
mod server;
mod snapshot;
mod tables;
mod templates;
mod visit;

use std::net::{SocketAddrV4, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_gateway::numbers::ADMIN_PAGE_BACKEND;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_web::{Limits, Server};

pub use review::FindAddressHolders;
use server::AdminServer;

const MAX_FORM_BYTES: usize = 256 << 10;

/// The proxy counts as one client, and a client gets half of the threads.
const HANDLER_THREADS: usize = 32;

/// The options of `cias gateway admin-page`.
#[derive(Debug, clap::Args)]
pub struct AdminPageOptions {
    /// The loopback address and port to which the gateway's proxy connects
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = ADMIN_PAGE_BACKEND)]
    pub listen: SocketAddrV4,
    /// End a session after this long without a request
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = humantime::parse_duration)]
    pub session_timeout: Duration,
}

/// Serves the page until the process is killed.
pub fn serve(
    root: &Sysroot,
    options: &AdminPageOptions,
    find_address_holders: FindAddressHolders,
) -> Result<()> {
    let address = options.listen;
    if !address.ip().is_loopback() {
        return Err(ErrorClass::Refused.error(format!(
            "--listen: found {address}, wanted a loopback address such as {ADMIN_PAGE_BACKEND}: \
             the page relies on the gateway's proxy for HTTPS and for the client's address"
        )));
    }
    root.require_root("cias gateway admin-page")?;

    let listener = TcpListener::bind(address).with_context(|| format!("listening at {address}"))?;
    let log = server::open_log(root)?;
    let server = AdminServer::new(root.clone(), options.session_timeout, find_address_holders)?;

    let defaults = Limits::default();
    let limits = Limits {
        max_body_bytes: MAX_FORM_BYTES,
        max_connections_per_client: defaults.max_connections,
        handler_threads: HANDLER_THREADS,
        // The proxy cannot send a form again if a kept connection closes under it.
        keep_alive: false,
        ..defaults
    };
    let running = Server::new(listener)
        .limits(limits)
        .start(move |request| server.handle(request))?;

    log::info!("admin page: listening at {address}");
    drop(log);
    running.wait()
}
