//! Servers on the lab's side of the segment that keep what nodes send: a mail relay and a webhook's
//! service.

pub(crate) mod http;
pub(crate) mod smtp;

use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::socket::{Shutdown, shutdown};

use crate::net::{LAB_ADDRESS, LabNetwork};

/// How long a client may send nothing.
const READ_TIMEOUT: Duration = Duration::from_mins(5);

/// Serves one client, and hands over each message that it sent.
type ClientHandler<T> = fn(&TcpStream, &mut dyn FnMut(T)) -> std::io::Result<()>;

/// A server that collects messages until it is dropped.
pub(crate) struct MessageSink<T> {
    listener: Arc<TcpListener>,
    received: Arc<Mutex<Vec<T>>>,
}

impl<T: Clone + Send + 'static> MessageSink<T> {
    /// Listens at a port of the lab's own address on the segment.
    fn on_segment(net: &LabNetwork, port: u16, handler: ClientHandler<T>) -> Result<Self> {
        // A socket stays in the namespace where it was made, whichever thread uses it.
        let bind = || {
            TcpListener::bind((LAB_ADDRESS, port))
                .with_context(|| format!("listening at {LAB_ADDRESS}:{port}"))
        };
        Ok(Self::with_listener(net.enter(bind)?, handler))
    }

    fn with_listener(listener: TcpListener, handler: ClientHandler<T>) -> Self {
        let listener = Arc::new(listener);
        let received = Arc::new(Mutex::new(Vec::new()));
        let source = Arc::clone(&listener);
        let kept = Arc::clone(&received);
        std::thread::spawn(move || {
            // `accept` fails once the listener is shut down by `drop`.
            while let Ok((client, from)) = source.accept() {
                let kept = Arc::clone(&kept);
                std::thread::spawn(move || {
                    let mut keep = |message| {
                        kept.lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .push(message);
                    };
                    let done = client
                        .set_read_timeout(Some(READ_TIMEOUT))
                        .and_then(|()| handler(&client, &mut keep));
                    if let Err(error) = done {
                        eprintln!("lab: what {from} sent was not understood: {error}");
                    }
                });
            }
        });
        Self { listener, received }
    }

    /// The messages so far, in order.
    pub(crate) fn received(&self) -> Vec<T> {
        self.received
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl<T> Drop for MessageSink<T> {
    fn drop(&mut self) {
        if let Err(error) = shutdown(self.listener.as_raw_fd(), Shutdown::Both) {
            eprintln!("lab: shutting a listener down: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn a_sink_collects_from_several_clients_and_stops_when_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let sink: MessageSink<String> = MessageSink::with_listener(listener, |mut client, keep| {
            let mut text = String::new();
            client.read_to_string(&mut text)?;
            keep(text);
            client.write_all(b"kept")
        });
        for text in ["one", "two"] {
            let mut client = TcpStream::connect(address).unwrap();
            client.write_all(text.as_bytes()).unwrap();
            client.shutdown(std::net::Shutdown::Write).unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).unwrap();
            assert_eq!(answer, "kept");
        }
        assert_eq!(sink.received(), ["one", "two"]);
        drop(sink);
        let gone = crate::wait::until(Duration::from_secs(10), || {
            Ok(TcpStream::connect(address).is_err().then_some(()))
        });
        assert!(gone.unwrap().is_some(), "it still listens");
    }
}
