//! The open connections of a server, and the decision which of them makes room for a new one.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::connection::Client;
use crate::limits::Limits;

struct OpenConnection {
    client: Client,
    task: JoinHandle<()>,
}

/// Whether a new connection may stay.
pub(crate) enum Admission {
    Admitted,
    /// It may stay, and a slow request or download of this peer was cut off for it.
    Displaced(SocketAddr),
    Refused,
}

pub(crate) struct ConnectionTable {
    limits: Limits,
    connections: Vec<OpenConnection>,
}

impl ConnectionTable {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            connections: Vec::new(),
        }
    }

    /// Makes room for a connection from `address`. A client at its own limit can only displace
    /// itself.
    pub(crate) fn make_room(&mut self, address: IpAddr) -> Admission {
        self.connections.retain(|open| !open.task.is_finished());

        if self.clients_at(address).count() >= self.limits.max_connections_per_client {
            self.close_longest_idle(|peer| peer == address)
        } else if self.connections.len() >= self.limits.max_connections {
            self.close_longest_idle(|_| true)
        } else {
            Admission::Admitted
        }
    }

    /// The permits for handler threads that all connections from `address` share.
    pub(crate) fn handler_permits(&self, address: IpAddr) -> Arc<Semaphore> {
        match self.clients_at(address).next() {
            Some(client) => Arc::clone(&client.handler_permits),
            None => Arc::new(Semaphore::new((self.limits.handler_threads / 2).max(1))),
        }
    }

    pub(crate) fn insert(&mut self, client: Client, task: JoinHandle<()>) {
        self.connections.push(OpenConnection { client, task });
    }

    fn clients_at(&self, address: IpAddr) -> impl Iterator<Item = &Client> {
        self.connections
            .iter()
            .map(|open| &open.client)
            .filter(move |client| client.peer.ip() == address)
    }

    fn close_longest_idle(&mut self, is_candidate: impl Fn(IpAddr) -> bool) -> Admission {
        let mut idle = Vec::new();
        for (index, open) in self.connections.iter().enumerate() {
            if is_candidate(open.client.peer.ip())
                && let Some(since) = open.client.activity.idle_since()
            {
                idle.push((since, index));
            }
        }
        let Some((_, index)) = idle.into_iter().min() else {
            return Admission::Refused;
        };

        let OpenConnection { client, task } = self.connections.swap_remove(index);
        task.abort();
        if client.activity.is_kept_alive() {
            Admission::Admitted
        } else {
            Admission::Displaced(client.peer)
        }
    }
}
