//! A TCP stream that gives up on a client which has stopped reading.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

use crate::activity::Activity;

pub(crate) struct ClientStream {
    socket: TcpStream,
    activity: Arc<Activity>,
    stall_timeout: Duration,
    /// Runs while the socket takes no more data.
    stall_timer: Option<Pin<Box<Sleep>>>,
    has_stalled: bool,
}

impl ClientStream {
    pub(crate) fn new(socket: TcpStream, activity: Arc<Activity>, stall_timeout: Duration) -> Self {
        Self {
            socket,
            activity,
            stall_timeout,
            stall_timer: None,
            has_stalled: false,
        }
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.has_stalled
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = self.get_mut();
        let written = Pin::new(&mut stream.socket).poll_write_vectored(context, slices);
        if written.is_ready() {
            stream.stall_timer = None;
            stream.activity.set_write_blocked_since(None);
            return written;
        }

        let timer = stream.stall_timer.get_or_insert_with(|| {
            stream
                .activity
                .set_write_blocked_since(Some(Instant::now()));
            Box::pin(tokio::time::sleep(stream.stall_timeout))
        });
        ready!(timer.as_mut().poll(context));
        stream.has_stalled = true;
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// With this, hyper writes a body from where it is, and does not copy it behind the headers.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
