//! What a client may demand of the server, and why the server turns one away.

use std::fmt;
use std::time::Duration;

/// The limits of a server. Together they bound its memory, its threads and its open files.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of the request line and the headers together. Values below 8 KiB count as 8 KiB.
    pub max_head_bytes: usize,
    pub max_body_bytes: usize,
    /// The time in which a client must send a request's head, and again its body. An idle
    /// connection is closed after this time, too.
    pub request_timeout: Duration,
    /// The time for which a client may read nothing of a response.
    pub stall_timeout: Duration,
    /// At this limit, the connection that has waited longest for its client makes room for a new
    /// one. If all are busy, the new one is closed.
    pub max_connections: usize,
    /// The same limit for the connections of one IP address.
    pub max_connections_per_client: usize,
    /// How many requests are handled at once. One client gets at most half of these threads.
    pub handler_threads: usize,
    /// Whether a connection may carry more than one request.
    pub keep_alive: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_head_bytes: 16 << 10,
            max_body_bytes: 64 << 10,
            request_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(30),
            max_connections: 256,
            max_connections_per_client: 16,
            handler_threads: 8,
            keep_alive: true,
        }
    }
}

/// Why the server turned a client away, or cut it off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    PeerNotAllowed,
    TooManyConnections,
    Malformed,
    HeadTooLarge,
    BodyTooLarge,
    RequestTimeout,
    Stalled,
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::PeerNotAllowed => "the client's address is not allowed",
            Self::TooManyConnections => "too many connections are open",
            Self::Malformed => "the request is not valid HTTP",
            Self::HeadTooLarge => "the request's headers are too large",
            Self::BodyTooLarge => "the request's body is too large",
            Self::RequestTimeout => "the client did not send its request in time",
            Self::Stalled => "the client stopped reading the response",
        })
    }
}
