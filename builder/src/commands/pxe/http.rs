//! A small web server for boot loaders: `GET` and `HEAD`, one answer for each connection. The
//! kernel copies large files from the disk to the socket directly.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

/// The longest request. A loader's has some 200 bytes.
const MAX_REQUEST_BYTES: usize = 8 << 10;
/// A client that neither sends nor receives for this long is gone. Firmware can be slow.
const CLIENT_TIMEOUT: Duration = Duration::from_mins(10);
/// Further connections wait until one is closed.
const MAX_CONNECTIONS: usize = 256;
/// Progress is reported after each chunk.
const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) enum HttpResponse {
    /// A file, and a callback that gets the position reached and the file's length.
    File(File, Box<dyn FnMut(u64, u64) + Send>),
    /// Made for this request.
    Bytes(Vec<u8>),
    Forbidden,
    Missing,
}

pub(crate) trait RequestHandler: Send + Sync + 'static {
    /// Answers a request for `target`, which may have a query. A `HEAD` request must change
    /// nothing.
    fn answer(&self, target: &str, client: SocketAddr, is_get: bool) -> HttpResponse;
}

/// Answers until the program ends.
pub(crate) fn serve(listener: &TcpListener, handler: &Arc<impl RequestHandler>) {
    // The bounded channel is a semaphore: sending takes a slot, and receiving frees one.
    let (take_slot, free_slot) = mpsc::sync_channel(MAX_CONNECTIONS);
    let free_slot = Arc::new(Mutex::new(free_slot));

    for stream in listener.incoming() {
        let stream = match stream {
            Ok(stream) => stream,
            Err(error) => {
                log::debug!("could not accept a connection: {error}");
                continue;
            }
        };
        let slot = take_slot.send(());
        if slot.is_err() {
            return;
        }

        let handler = Arc::clone(handler);
        let free_slot = Arc::clone(&free_slot);
        thread::spawn(move || {
            // Such an error is on the client's side, and the client asks again.
            if let Err(error) = handle_connection(&stream, handler.as_ref()) {
                log::debug!("a request failed: {error:#}");
            }
            // This fails only if the server has ended.
            let _ = free_slot
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .recv();
        });
    }
}

#[derive(Debug, PartialEq, Eq)]
struct HttpRequest {
    path: String,
    /// False for `HEAD`.
    is_get: bool,
    /// The first and the last byte, if only a part is wanted.
    range: Option<(u64, Option<u64>)>,
}

/// Reads a request; `None` while it is not complete.
fn parse_request(head: &[u8]) -> Result<Option<HttpRequest>> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut request = httparse::Request::new(&mut headers);
    if request
        .parse(head)
        .context("reading a request")?
        .is_partial()
    {
        return Ok(None);
    }

    let is_get = match request.method {
        Some("GET") => true,
        Some("HEAD") => false,
        other => anyhow::bail!("found the method {other:?}, wanted GET"),
    };
    let path = request.path.unwrap_or_default();
    // Loaders may double the slash between directory and name.
    let path = path.trim_start_matches('/').to_owned();
    let range = request
        .headers
        .iter()
        .find(|header| header.name.eq_ignore_ascii_case("range"));
    let range = range.and_then(|header| parse_range(header.value));
    Ok(Some(HttpRequest {
        path,
        is_get,
        range,
    }))
}

/// Parses `bytes=FIRST-` or `bytes=FIRST-LAST`.
fn parse_range(value: &[u8]) -> Option<(u64, Option<u64>)> {
    let (first, last) = std::str::from_utf8(value)
        .ok()?
        .strip_prefix("bytes=")?
        .split_once('-')?;
    let last = if last.is_empty() {
        None
    } else {
        Some(last.parse().ok()?)
    };
    Some((first.parse().ok()?, last))
}

fn handle_connection(mut stream: &TcpStream, handler: &dyn RequestHandler) -> Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_nodelay(true)?;

    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    let request = loop {
        let count = stream.read(&mut buffer)?;
        head.extend(&buffer[..count]);
        if count == 0 || head.len() > MAX_REQUEST_BYTES {
            return Ok(());
        }
        match parse_request(&head) {
            Ok(None) => {}
            Ok(Some(request)) => break request,
            Err(_) => return write_head(stream, "400 Bad Request", 0, ""),
        }
    };

    match handler.answer(&request.path, stream.peer_addr()?, request.is_get) {
        HttpResponse::Missing => write_head(stream, "404 Not Found", 0, ""),
        HttpResponse::Forbidden => write_head(stream, "403 Forbidden", 0, ""),
        HttpResponse::Bytes(bytes) => {
            write_head(stream, "200 OK", bytes.len() as u64, "")?;
            if request.is_get {
                stream.write_all(&bytes)?;
            }
            Ok(())
        }
        HttpResponse::File(file, sent) => send_file(stream, &request, &file, sent),
    }
}

fn write_head(mut stream: &TcpStream, status: &str, bytes: u64, extra_headers: &str) -> Result<()> {
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {bytes}\r\nConnection: close\r\n{extra_headers}\r\n"
    );
    Ok(stream.write_all(head.as_bytes())?)
}

/// Sends a file, or the part of it that was asked for.
fn send_file(
    mut stream: &TcpStream,
    request: &HttpRequest,
    mut file: &File,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<()> {
    let total = file.metadata()?.len();
    let (first, end) = match request.range {
        Some((first, last)) => (
            first,
            last.map_or(total, |last| total.min(last.saturating_add(1))),
        ),
        None => (0, total),
    };
    if first >= end && request.range.is_some() {
        return write_head(
            stream,
            "416 Range Not Satisfiable",
            0,
            &format!("Content-Range: bytes */{total}\r\n"),
        );
    }

    let range_headers = format!(
        "Accept-Ranges: bytes\r\nContent-Range: bytes {first}-{}/{total}\r\n",
        end.saturating_sub(1)
    );
    match request.range {
        Some(_) => write_head(stream, "206 Partial Content", end - first, &range_headers)?,
        None => write_head(stream, "200 OK", total, "Accept-Ranges: bytes\r\n")?,
    }

    file.seek(SeekFrom::Start(first))?;
    let mut position = first;
    while request.is_get && position < end {
        let count = io::copy(&mut file.take(CHUNK_BYTES.min(end - position)), &mut stream)?;
        anyhow::ensure!(count > 0, "the file became shorter");
        position += count;
        on_progress(position, total);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestHandler(tempfile::NamedTempFile);

    impl RequestHandler for TestHandler {
        fn answer(&self, path: &str, _client: SocketAddr, _ask: bool) -> HttpResponse {
            match path {
                "file" => HttpResponse::File(self.0.reopen().unwrap(), Box::new(|_, _| ())),
                "text" => HttpResponse::Bytes(b"abc".to_vec()),
                "secret" => HttpResponse::Forbidden,
                _ => HttpResponse::Missing,
            }
        }
    }

    #[test]
    fn files_parts_and_errors_are_answered() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"0123456789").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let desk = Arc::new(TestHandler(file));
        let address = listener.local_addr().unwrap();
        thread::spawn(move || serve(&listener, &desk));
        for (request, status, body) in [
            ("GET /file HTTP/1.0\r\n\r\n", "200 OK", "0123456789"),
            (
                "GET //file HTTP/1.1\r\nHost: a\r\n\r\n",
                "200 OK",
                "0123456789",
            ),
            ("HEAD /file HTTP/1.1\r\n\r\n", "200 OK", ""),
            (
                "GET /file HTTP/1.1\r\nRange: bytes=3-5\r\n\r\n",
                "206 Partial Content",
                "345",
            ),
            (
                "GET /file HTTP/1.1\r\nrange: bytes=8-\r\n\r\n",
                "206 Partial Content",
                "89",
            ),
            (
                "GET /file HTTP/1.1\r\nRange: bytes=8-99999999999999999999\r\n\r\n",
                "200 OK",
                "0123456789",
            ),
            (
                "GET /file HTTP/1.1\r\nRange: bytes=10-\r\n\r\n",
                "416 Range Not Satisfiable",
                "",
            ),
            ("GET /text HTTP/1.0\r\n\r\n", "200 OK", "abc"),
            ("GET /../secret HTTP/1.0\r\n\r\n", "404 Not Found", ""),
            ("GET /secret HTTP/1.0\r\n\r\n", "403 Forbidden", ""),
            ("POST /file HTTP/1.0\r\n\r\n", "400 Bad Request", ""),
            ("\0\0\r\n\r\n", "400 Bad Request", ""),
        ] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            let (head, found) = answer.split_once("\r\n\r\n").unwrap();
            assert!(
                head.starts_with(&format!("HTTP/1.1 {status}\r\n")),
                "{request}{answer}"
            );
            assert_eq!(found, body, "{request}");
        }
    }
}
