//! What a handler gets from a request, and what a client gets from a response.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc;

use cias_web::{Limits, Rejection, Response, encode_fields};

use crate::client::{GET, TestServer, read_until_closed, status_and_body};

#[test]
fn the_handler_gets_peer_path_query_headers_cookies_and_form() {
    let server = TestServer::start(Limits::default(), |request| {
        let (query, form) = (request.query(), request.form());
        let seen = [
            &request.peer().ip().to_string(),
            request.method().as_str(),
            request.path(),
            query.get("q").unwrap_or("-"),
            request.header("x-forwarded-for").unwrap_or("-"),
            request.cookie("session").unwrap_or("-"),
            form.get("note").unwrap_or("-"),
        ];
        Response::text(seen.join("|"))
    });
    let form = encode_fields(&[("id", "1"), ("note", "ä & <b>")]);
    let post = |content_type: &str| {
        format!(
            "POST /a/b?q=x+y%21 HTTP/1.0\r\nX-Forwarded-For: forged\r\nX-Forwarded-For: proxy\r\n\
             Cookie: old_session=1; session=a=b\r\nContent-Type: {content_type}\r\n\
             Content-Length: {}\r\n\r\n{form}",
            form.len()
        )
    };

    let request = post("application/x-www-form-urlencoded; charset=UTF-8");
    let answer = read_until_closed(server.send_from(7, &request));
    assert_eq!(
        status_and_body(&answer),
        ("200", "127.0.0.7|POST|/a/b|x y!|proxy|a=b|ä & <b>")
    );
    assert!(server.exchange(&post("text/plain")).ends_with("|a=b|-"));
}

#[test]
fn a_connection_carries_several_requests_and_may_be_half_closed() {
    let server = TestServer::start(Limits::default(), |request| {
        Response::text(format!("<{}>", request.path()))
    });

    let stream = server.send_from(1, "GET /one HTTP/1.1\r\n\r\nGET /two HTTP/1.1\r\n\r\n");
    stream.shutdown(Shutdown::Write).unwrap();

    let answer = read_until_closed(stream);
    assert!(
        answer.contains("</one>") && answer.ends_with("</two>"),
        "{answer}"
    );
}

#[test]
fn files_are_sent_whole_or_in_ranges() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"0123456789").unwrap();
    let server = TestServer::start(Limits::default(), move |_| {
        Response::file(file.reopen().unwrap())
    });

    for (range, status, body, header) in [
        ("3-5", "206", "345", "Content-Range: bytes 3-5/10"),
        ("8-", "206", "89", "Content-Length: 2"),
        ("8-500", "206", "89", "Content-Range: bytes 8-9/10"),
        ("-3", "206", "789", "Content-Range: bytes 7-9/10"),
        ("10-", "416", "", "Content-Range: bytes */10"),
        ("0-1,4-5", "200", "0123456789", "Accept-Ranges: bytes"),
        (
            "8-99999999999999999999",
            "200",
            "0123456789",
            "Content-Length: 10",
        ),
    ] {
        let answer = server.exchange(&format!("GET / HTTP/1.0\r\nrange: bytes={range}\r\n\r\n"));
        assert_eq!(status_and_body(&answer), (status, body), "{range}");
        assert!(answer.contains(&format!("\r\n{header}\r\n")), "{answer}");
    }

    let answer = server.exchange("HEAD / HTTP/1.0\r\n\r\n");
    assert_eq!(status_and_body(&answer), ("200", ""));
    assert!(answer.contains("\r\nContent-Length: 10\r\n"), "{answer}");
}

#[test]
fn a_large_file_arrives_intact_and_reports_its_progress() {
    let content = "0123456789abcde".repeat(100_000);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(content.as_bytes()).unwrap();
    let (sender, progress) = mpsc::channel();
    let server = TestServer::start(Limits::default(), move |_| {
        let sender = sender.clone();
        Response::file_with_progress(file.reopen().unwrap(), move |position, length| {
            sender.send((position, length)).unwrap();
        })
    });

    let answer = server.exchange(GET);

    assert_eq!(status_and_body(&answer), ("200", content.as_str()));
    let reports: Vec<_> = progress.try_iter().collect();
    assert!(reports.len() > 1 && reports.is_sorted(), "{reports:?}");
    assert_eq!(reports.last(), Some(&(1_500_000, 1_500_000)));
}

#[test]
fn a_line_break_in_a_header_cannot_add_another() {
    let server = TestServer::start(Limits::default(), |request| {
        Response::redirect(request.query().get("to").unwrap())
            .with_header("Set-Cookie", "a=1")
            .with_header("Set-Cookie", "b=2")
    });

    let answer = server.exchange("GET /?to=/next HTTP/1.0\r\n\r\n");
    assert_eq!(status_and_body(&answer), ("303", ""));
    for header in [
        "Location: /next",
        "Set-Cookie: a=1",
        "Set-Cookie: b=2",
        "X-Content-Type-Options: nosniff",
    ] {
        assert!(answer.contains(header), "{answer}");
    }

    let answer = server.exchange("GET /?to=/%0d%0aInjected:+1 HTTP/1.0\r\n\r\n");
    assert_eq!(status_and_body(&answer).0, "500");
    assert!(!answer.contains("Injected"), "{answer}");
}

#[test]
fn what_is_not_http_is_refused_and_reported() {
    let server = TestServer::start(Limits::default(), |_| Response::text("ok"));

    assert_eq!(status_and_body(&server.exchange("\0\0\r\n\r\n")).0, "400");
    assert_eq!(server.next_rejection(), Rejection::Malformed);
}

#[test]
fn a_stopped_server_closes_its_port_and_its_connections() {
    let server = TestServer::start(Limits::default(), |_| Response::text("ok"));
    let address = server.running.address();
    let open = server.send_from(1, "GET / HT");
    assert_eq!(status_and_body(&server.exchange(GET)), ("200", "ok"));

    drop(server.running);

    assert_eq!(read_until_closed(open), "");
    assert!(TcpStream::connect(address).is_err());
}
