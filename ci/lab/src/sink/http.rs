//! A stand-in for the service behind a webhook, which accepts and keeps every POST request.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::Result;

use super::MessageSink;
use crate::net::LabNetwork;

/// The TCP port of the service.
pub(crate) const PORT: u16 = 8008;

/// Longest body that is taken, in bytes.
const MAX_BODY_BYTES: usize = 1 << 20;

/// A POST request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebhookPost {
    /// The path of the request.
    pub path: String,
    /// The `Content-Type` of the body.
    pub(crate) content_type: String,
    pub(crate) body: String,
}

impl WebhookPost {
    /// The body as JSON; `Null` if it is something else.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// Begins to listen on the segment.
pub(crate) fn listen(net: &LabNetwork) -> Result<MessageSink<WebhookPost>> {
    MessageSink::on_segment(net, PORT, serve_client)
}

fn serve_client(mut client: &TcpStream, keep: &mut dyn FnMut(WebhookPost)) -> std::io::Result<()> {
    let answer = match read_post(&mut BufReader::new(client))? {
        Some(post) => {
            keep(post);
            "204 No Content"
        }
        None => "400 Bad Request",
    };
    client.write_all(format!("HTTP/1.1 {answer}\r\nConnection: close\r\n\r\n").as_bytes())
}

/// Reads a POST request; `None` for every other one.
fn read_post(reader: &mut impl BufRead) -> std::io::Result<Option<WebhookPost>> {
    let mut head = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        head.push(line.to_owned());
    }

    let request_line: Vec<&str> = head
        .first()
        .map_or_default(|line| line.split(' ').collect());
    let ["POST", path, version] = request_line.as_slice() else {
        return Ok(None);
    };

    let field = |name: &str| {
        let found = head.iter().filter_map(|line| line.split_once(':'));
        found
            .filter(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
            .next()
    };
    let length = field("Content-Length")
        .and_then(|text| text.parse().ok())
        .filter(|length| *length <= MAX_BODY_BYTES);
    let Some(length) = length else {
        return Ok(None);
    };
    if !version.starts_with("HTTP/1.") {
        return Ok(None);
    }

    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let Ok(body) = String::from_utf8(body) else {
        return Ok(None);
    };
    let content_type = field("Content-Type").unwrap_or_default().to_owned();
    Ok(Some(WebhookPost {
        path: (*path).to_owned(),
        content_type,
        body,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_of_wget_is_kept_whole_and_others_are_refused() {
        let read = |text: &str| read_post(&mut text.as_bytes()).unwrap();
        let head = "POST /T0KEN HTTP/1.1\r\nUser-Agent: Wget/1.13.4 (linux-gnu)\r\nContent-Type: application/json\r\ncontent-length: 17\r\n\r\n";
        let post = read(&format!("{head}{{\"event\":\"test\"}}\nmore")).unwrap();
        assert_eq!(
            (post.path.as_str(), post.content_type.as_str()),
            ("/T0KEN", "application/json")
        );
        assert_eq!(
            (post.json()["event"].as_str(), post.body.len()),
            (Some("test"), 17)
        );
        for other in [
            "",
            "GET / HTTP/1.1\r\n\r\n",
            "POST / HTTP/1.1\r\n\r\n",
            "POST / HTTP/1.1\r\nContent-Length: 9999999\r\n\r\n",
            "POST / HTTP/2\r\nContent-Length: 0\r\n\r\n",
            "rubbish\r\n\r\n",
        ] {
            assert_eq!(read(other), None, "{other:?}");
        }
        assert!(
            read_post(&mut "POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nabc".as_bytes()).is_err(),
            "cut off"
        );
        assert_eq!(
            read("POST / HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
                .unwrap()
                .json(),
            serde_json::Value::Null
        );
    }
}
