//! Serves one connection: reads its requests within the limits, and passes them to the handler.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::StatusCode;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::activity::Activity;
use crate::body::{PreparedResponse, ResponseBody};
use crate::limits::{Limits, Rejection};
use crate::request::Request;
use crate::response::Response;
use crate::stream::ClientStream;

/// hyper accepts no smaller buffer.
const MIN_BUFFER_BYTES: usize = 8 << 10;
/// How long a client may go on sending after the last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type RejectionCallback = Box<dyn Fn(SocketAddr, Rejection) + Send + Sync>;

/// What all connections of a server share.
pub(crate) struct Service {
    pub(crate) limits: Limits,
    pub(crate) handler: Box<dyn Fn(&Request) -> Response + Send + Sync>,
    pub(crate) handler_permits: Arc<Semaphore>,
    pub(crate) on_rejection: RejectionCallback,
}

/// The other end of one connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) peer: SocketAddr,
    pub(crate) activity: Arc<Activity>,
    /// Shared by all connections from this IP address.
    pub(crate) handler_permits: Arc<Semaphore>,
}

pub(crate) async fn serve_connection(service: Arc<Service>, client: Client, socket: TcpStream) {
    if let Err(error) = socket.set_nodelay(true) {
        log::debug!("{}: cannot set TCP_NODELAY: {error}", client.peer);
    }
    let activity = Arc::clone(&client.activity);
    let mut stream = ClientStream::new(socket, activity, service.limits.stall_timeout);

    let requests = service_fn(|request| answer(Arc::clone(&service), client.clone(), request));
    let outcome = protocol(&service.limits)
        .serve_connection(TokioIo::new(&mut stream), requests)
        .await;

    if let Err(error) = outcome {
        match rejection_for(&error, &stream, &client.activity) {
            Some(rejection) => (service.on_rejection)(client.peer, rejection),
            None => log::debug!("{}: the connection ended: {error}", client.peer),
        }
        // Only after a parse error has hyper sent a response that the client should get.
        if !error.is_parse() {
            return;
        }
    }
    if let Err(error) = close_gently(&mut stream).await {
        log::debug!("{}: closing the connection: {error}", client.peer);
    }
}

fn protocol(limits: &Limits) -> http1::Builder {
    let max_head_bytes = limits.max_head_bytes.max(MIN_BUFFER_BYTES);
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.request_timeout)
        .max_header_size(max_head_bytes)
        .max_buf_size(max_head_bytes)
        .keep_alive(limits.keep_alive)
        // Simple clients close their sending side once the request is out.
        .half_close(true)
        // GRUB compares the names of headers case-sensitively.
        .title_case_headers(true);
    builder
}

/// The limit that ended a connection, if it was one.
fn rejection_for(
    error: &hyper::Error,
    stream: &ClientStream,
    activity: &Activity,
) -> Option<Rejection> {
    if stream.has_stalled() {
        Some(Rejection::Stalled)
    } else if error.is_parse_too_large() {
        Some(Rejection::HeadTooLarge)
    } else if error.is_parse() {
        Some(Rejection::Malformed)
    } else if error.is_timeout() && !activity.is_kept_alive() {
        Some(Rejection::RequestTimeout)
    } else {
        None
    }
}

/// Discards what the client still sends. Closing a socket with unread data resets the connection,
/// and the client would lose the response that tells it why it was refused.
async fn close_gently(stream: &mut ClientStream) -> Result<()> {
    stream.shutdown().await?;
    timeout(
        LINGER_TIMEOUT,
        tokio::io::copy(stream, &mut tokio::io::sink()),
    )
    .await??;
    Ok(())
}

async fn answer(
    service: Arc<Service>,
    client: Client,
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<ResponseBody>, Infallible> {
    let (head, body) = request.into_parts();
    let body = read_body(body, &service.limits).await;
    let in_progress = client.activity.begin_answer();

    let response = match body {
        Ok(body) => {
            let request = Request::received(client.peer, head, body);
            let handled = run_handler(service, &client, request).await;
            handled.unwrap_or_else(|error| {
                log::warn!("{}: the request failed: {error:#}", client.peer);
                PreparedResponse::error(StatusCode::INTERNAL_SERVER_ERROR)
            })
        }
        Err(rejection) => {
            (service.on_rejection)(client.peer, rejection);
            PreparedResponse::error(match rejection {
                Rejection::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
                Rejection::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
                _ => StatusCode::BAD_REQUEST,
            })
        }
    };
    Ok(response.into_hyper(in_progress))
}

async fn read_body(body: Incoming, limits: &Limits) -> Result<Bytes, Rejection> {
    if body.size_hint().lower() > limits.max_body_bytes as u64 {
        return Err(Rejection::BodyTooLarge);
    }

    let whole_body = Limited::new(body, limits.max_body_bytes).collect();
    match timeout(limits.request_timeout, whole_body).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Rejection::BodyTooLarge),
        Ok(Err(_)) => Err(Rejection::Malformed),
        Err(_) => Err(Rejection::RequestTimeout),
    }
}

/// Runs the handler on a thread of the pool, once both the client and the server have one to spare.
async fn run_handler(
    service: Arc<Service>,
    client: &Client,
    request: Request,
) -> Result<PreparedResponse> {
    let client_permit = Arc::clone(&client.handler_permits).acquire_owned().await?;
    let server_permit = Arc::clone(&service.handler_permits).acquire_owned().await?;

    let task = tokio::task::spawn_blocking(move || {
        // The thread holds the permits, because the handler runs on if the connection ends.
        let _permits = (client_permit, server_permit);
        let response = (service.handler)(&request);
        PreparedResponse::new(response, request.header("Range"))
    });
    Ok(task.await?)
}
