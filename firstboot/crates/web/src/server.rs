//! Starts and stops a server, and accepts its connections.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use hyper::StatusCode;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::activity::Activity;
use crate::connection::{Client, RejectionCallback, Service, serve_connection};
use crate::connection_table::{Admission, ConnectionTable};
use crate::limits::{Limits, Rejection};
use crate::request::Request;
use crate::response::Response;

/// The pool has these threads beyond the handlers', so that busy handlers stop no download.
const FILE_READER_THREADS: usize = 4;
/// The pause after a failed `accept`. Without it, a lack of file descriptors would be a busy loop.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The limits for all refused peers together. They count apart from the server's own, so that these
/// peers can neither displace nor delay a client that is allowed.
fn refusal_limits(limits: Limits) -> Limits {
    Limits {
        max_connections: 16,
        handler_threads: 1,
        keep_alive: false,
        ..limits
    }
}

type PeerFilter = Box<dyn Fn(IpAddr) -> bool + Send>;

/// An HTTP server that has not started yet.
#[must_use]
pub struct Server {
    listener: TcpListener,
    limits: Limits,
    is_allowed: PeerFilter,
    explain_refusal: fn(IpAddr) -> String,
    on_rejection: RejectionCallback,
}

impl Server {
    pub fn new(listener: TcpListener) -> Self {
        Self {
            listener,
            limits: Limits::default(),
            is_allowed: Box::new(|_| true),
            explain_refusal: |_| String::new(),
            on_rejection: Box::new(|peer, rejection| log::debug!("{peer}: {rejection}")),
        }
    }

    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Answers all other peers with 403 and the text of `explain_refusal`. `is_allowed` runs on the
    /// server's only thread, so it must not block.
    pub fn accept_only(
        mut self,
        is_allowed: impl Fn(IpAddr) -> bool + Send + 'static,
        explain_refusal: fn(IpAddr) -> String,
    ) -> Self {
        self.explain_refusal = explain_refusal;
        self.is_allowed = Box::new(is_allowed);
        self
    }

    /// Reports the clients that the server itself turns away. `report` must not block either.
    pub fn on_rejection(
        mut self,
        report: impl Fn(SocketAddr, Rejection) + Send + Sync + 'static,
    ) -> Self {
        self.on_rejection = Box::new(report);
        self
    }

    /// Serves on a new thread until the returned value is dropped. `handler` may block.
    pub fn start(
        self,
        handler: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> Result<RunningServer> {
        let handler_threads = self.limits.handler_threads.max(1);
        let refusal_limits = refusal_limits(self.limits);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(
                handler_threads + refusal_limits.handler_threads + FILE_READER_THREADS,
            )
            .thread_name("http-handler")
            .build()
            .context("starting the web server")?;

        let address = self.listener.local_addr()?;
        self.listener.set_nonblocking(true)?;
        let listener = {
            let _inside_runtime = runtime.enter();
            tokio::net::TcpListener::from_std(self.listener)
                .with_context(|| format!("listening on {address}"))?
        };

        let explain_refusal = self.explain_refusal;
        let refusals = Arc::new(Service {
            limits: refusal_limits,
            handler: Box::new(move |request| {
                Response::text(explain_refusal(request.peer().ip()))
                    .with_status(StatusCode::FORBIDDEN)
            }),
            handler_permits: Arc::new(Semaphore::new(refusal_limits.handler_threads)),
            on_rejection: Box::new(|_, _| ()),
        });
        let service = Arc::new(Service {
            limits: self.limits,
            handler: Box::new(handler),
            handler_permits: Arc::new(Semaphore::new(handler_threads)),
            on_rejection: self.on_rejection,
        });
        let acceptor = runtime.spawn(accept_connections(
            listener,
            self.is_allowed,
            service,
            refusals,
        ));
        let abort_handle = acceptor.abort_handle();
        let thread = thread::Builder::new()
            .name("http".into())
            .spawn(move || {
                if let Err(error) = runtime.block_on(acceptor)
                    && error.is_panic()
                {
                    log::error!("the web server on {address} failed: {error}");
                }
            })
            .context("starting the web server's thread")?;

        Ok(RunningServer {
            address,
            acceptor: abort_handle,
            thread: Some(thread),
        })
    }
}

async fn accept_connections(
    listener: tokio::net::TcpListener,
    is_allowed: PeerFilter,
    service: Arc<Service>,
    refusals: Arc<Service>,
) {
    let mut table = ConnectionTable::new(service.limits);
    let mut refused_table = ConnectionTable::new(refusals.limits);
    loop {
        // Open connections go first, so that a flood of new ones cannot displace them unread.
        tokio::task::yield_now().await;

        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                log::debug!("cannot accept a connection: {error}");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let (service, table) = if is_allowed(peer.ip()) {
            (&service, &mut table)
        } else {
            (service.on_rejection)(peer, Rejection::PeerNotAllowed);
            (&refusals, &mut refused_table)
        };

        match table.make_room(peer.ip()) {
            Admission::Admitted => {}
            Admission::Displaced(other) => {
                (service.on_rejection)(other, Rejection::TooManyConnections);
            }
            Admission::Refused => {
                (service.on_rejection)(peer, Rejection::TooManyConnections);
                continue;
            }
        }

        let client = Client {
            peer,
            activity: Arc::new(Activity::new()),
            handler_permits: table.handler_permits(peer.ip()),
        };
        let task = tokio::spawn(serve_connection(
            Arc::clone(service),
            client.clone(),
            socket,
        ));
        table.insert(client, task);
    }
}

/// A server that runs until this value is dropped.
#[derive(Debug)]
#[must_use = "the server stops when this value is dropped"]
pub struct RunningServer {
    address: SocketAddr,
    acceptor: AbortHandle,
    thread: Option<JoinHandle<()>>,
}

impl RunningServer {
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves for good. It returns only if the server fails.
    pub fn wait(mut self) -> Result<()> {
        self.join_thread();
        bail!("the web server on {} has stopped", self.address)
    }

    fn join_thread(&mut self) {
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            log::error!("the thread of the web server on {} panicked", self.address);
        }
    }
}

impl Drop for RunningServer {
    /// Closes the port and all connections, and waits for the handlers that are running.
    fn drop(&mut self) {
        self.acceptor.abort();
        self.join_thread();
    }
}
