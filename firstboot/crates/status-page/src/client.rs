//! Fetches JSON from the status page of this node or another one.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;

use crate::token::PageToken;

/// A node on the LAN that takes longer to accept a connection is off.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// For the whole response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests `path`, and parses the response. One of more than `max_bytes` is an error.
pub fn get_json<T: DeserializeOwned>(
    server: SocketAddrV4,
    path: &str,
    token: Option<&PageToken>,
    max_bytes: usize,
) -> Result<T> {
    let authorization = token.map(|it| format!("Authorization: Bearer {}\r\n", it.as_str()));
    let authorization = authorization.unwrap_or_default();
    let request = format!("GET {path} HTTP/1.0\r\nHost: {server}\r\n{authorization}\r\n");

    download(server, &request, max_bytes)
        .and_then(|response| Ok(serde_json::from_slice(body_of(&response)?)?))
        .with_context(|| format!("fetching http://{server}{path}"))
}

/// The whole response. With HTTP/1.0, it ends when the server closes the connection.
fn download(server: SocketAddrV4, request: &str, max_bytes: usize) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server.into(), CONNECT_TIMEOUT)?;
    stream.write_all(request.as_bytes())?;

    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut response = Vec::new();
    let mut buffer = [0; 16 << 10];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        ensure!(!remaining.is_zero(), "the response takes too long");
        stream.set_read_timeout(Some(remaining))?;

        let count = stream.read(&mut buffer)?;
        if count == 0 {
            return Ok(response);
        }
        response.extend(&buffer[..count]);
        ensure!(
            response.len() <= max_bytes,
            "the response has more than {max_bytes} bytes"
        );
    }
}

fn body_of(response: &[u8]) -> Result<&[u8]> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_length) = head.parse(response)? else {
        bail!("the connection was closed without a response");
    };

    let status = head.code.unwrap_or_default();
    ensure!(
        status != 403,
        "the page refuses this computer (403): add its address to status_page.admin_networks"
    );
    ensure!(
        status != 401,
        "the page refuses the token (401): use the site's present key, which `cias rotate` replaces"
    );
    ensure!(status == 200, "found the HTTP status {status}, wanted 200");
    Ok(&response[head_length..])
}
