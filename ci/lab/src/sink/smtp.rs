//! A stand-in for a site's mail relay: it takes every mail (RFC 5321), offers no TLS, and sends
//! nothing on.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::Result;

use super::MessageSink;
use crate::net::LabNetwork;

/// The TCP port of the relay.
pub(crate) const PORT: u16 = 25;

/// A mail that was taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mail {
    /// The envelope's sender.
    pub(crate) from: String,
    /// The envelope's recipients.
    pub(crate) to: Vec<String>,
    /// Head and body, with a line feed after each line.
    pub(crate) text: String,
}

impl Mail {
    /// The value of a header field; folded lines are joined.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let head = self.text.split("\n\n").next().unwrap_or_default();
        let unfolded = head.replace("\n ", " ").replace("\n\t", " ");
        unfolded.lines().find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found
                .eq_ignore_ascii_case(name)
                .then(|| value.trim().to_owned())
        })
    }
}

/// Begins to listen on the segment.
pub(crate) fn listen(net: &LabNetwork) -> Result<MessageSink<Mail>> {
    MessageSink::on_segment(net, PORT, serve_client)
}

fn serve_client(mut client: &TcpStream, keep: &mut dyn FnMut(Mail)) -> std::io::Result<()> {
    let mut session = SmtpSession::default();
    client.write_all(b"220 lab ESMTP\r\n")?;
    let mut reader = BufReader::new(client);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        let SmtpReply {
            text,
            mail,
            ends_session,
        } = session.handle_line(text.trim_end_matches(['\r', '\n']));
        // The mail is kept before the client gets the answer, so that whoever looks after that
        // finds it.
        if let Some(mail) = mail {
            keep(mail);
        }
        client.write_all(text.as_bytes())?;
        if ends_session {
            break;
        }
        line.clear();
    }
    Ok(())
}

/// The server's reaction to a line.
#[derive(Debug, Default, PartialEq, Eq)]
struct SmtpReply {
    text: String,
    mail: Option<Mail>,
    ends_session: bool,
}

/// The state of a client's session.
#[derive(Debug, Default)]
struct SmtpSession {
    mail: Option<Mail>,
    is_in_data: bool,
}

impl SmtpSession {
    fn handle_line(&mut self, line: &str) -> SmtpReply {
        if self.is_in_data {
            return self.handle_data_line(line);
        }

        let reply = |text: &str| SmtpReply {
            text: format!("{text}\r\n"),
            ..SmtpReply::default()
        };
        let upper = line.to_ascii_uppercase();
        if upper.starts_with("EHLO") {
            self.mail = None;
            return reply("250-lab\r\n250 8BITMIME");
        }
        if upper.starts_with("HELO") || upper == "RSET" {
            self.mail = None;
            return reply("250 lab");
        }
        if let Some(from) = envelope_address(line, &upper, "MAIL FROM:") {
            self.mail = Some(Mail {
                from,
                ..Mail::default()
            });
            return reply("250 sender taken");
        }

        match (&mut self.mail, envelope_address(line, &upper, "RCPT TO:")) {
            (Some(mail), Some(to)) => {
                mail.to.push(to);
                return reply("250 recipient taken");
            }
            (None, Some(_)) => return reply("503 MAIL comes first"),
            (_, None) => {}
        }
        match upper.as_str() {
            "DATA" if self.mail.as_ref().is_some_and(|mail| !mail.to.is_empty()) => {
                self.is_in_data = true;
                reply("354 end with a dot")
            }
            "DATA" => reply("503 MAIL and RCPT come first"),
            "NOOP" => reply("250 nothing"),
            "QUIT" => SmtpReply {
                ends_session: true,
                ..reply("221 bye")
            },
            _ => reply("502 not known here"),
        }
    }

    fn handle_data_line(&mut self, line: &str) -> SmtpReply {
        if line == "." {
            self.is_in_data = false;
            return SmtpReply {
                text: "250 mail taken\r\n".into(),
                mail: self.mail.take(),
                ends_session: false,
            };
        }
        if let Some(mail) = &mut self.mail {
            // The client doubles a dot at the start of a line (RFC 5321, 4.5.2).
            mail.text.push_str(line.strip_prefix('.').unwrap_or(line));
            mail.text.push('\n');
        }
        SmtpReply::default()
    }
}

/// The address in `MAIL FROM:<address> ...`.
fn envelope_address(line: &str, upper: &str, command: &str) -> Option<String> {
    if !upper.starts_with(command) {
        return None;
    }
    let rest = line[command.len()..].trim_start().strip_prefix('<')?;
    Some(rest.split('>').next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_of_postfix() {
        let mut session = SmtpSession::default();
        let mut codes = Vec::new();
        let mut mails = Vec::new();
        for line in "EHLO n.example.com|MAIL FROM:<root@n.example.com> SIZE=330 BODY=8BITMIME|RCPT TO:<admin@example.com> ORCPT=rfc822;x|\
                     RCPT TO:<b@example.com>|DATA|Subject: [X] a\n  long one|From: CIAS|Empty:|\n|..dot|ü|.|MAIL FROM:<>|RSET|QUIT"
            .split('|')
            .flat_map(|line| line.strip_suffix('\n').unwrap_or(line).split('\n'))
        {
            let answer = session.handle_line(line);
            codes.extend(answer.text.get(..3).map(str::to_owned));
            mails.extend(answer.mail);
            assert_eq!(answer.ends_session, line == "QUIT");
        }
        assert_eq!(
            codes,
            [
                "250", "250", "250", "250", "354", "250", "250", "250", "221"
            ]
        );
        let [mail] = mails.as_slice() else {
            panic!("{mails:?}")
        };
        assert_eq!(mail.from, "root@n.example.com");
        assert_eq!(mail.to, ["admin@example.com", "b@example.com"]);
        assert_eq!(
            mail.text,
            "Subject: [X] a\n  long one\nFrom: CIAS\nEmpty:\n\n.dot\nü\n"
        );
        assert_eq!(mail.header("subject").as_deref(), Some("[X] a  long one"));
        assert_eq!(
            (mail.header("from").as_deref(), mail.header("dot")),
            (Some("CIAS"), None)
        );
    }

    #[test]
    fn what_comes_too_early_or_is_not_known_is_refused() {
        let mut session = SmtpSession::default();
        for (line, code) in [
            ("DATA", "503"),
            ("RCPT TO:<a@b>", "503"),
            ("STARTTLS", "502"),
            ("MAIL FROM:<a@b>", "250"),
            ("DATA", "503"),
            ("noop", "250"),
            ("HELO x", "250"),
            ("RCPT TO:<a@b>", "503"),
        ] {
            assert_eq!(
                session.handle_line(line).text.get(..3),
                Some(code),
                "{line}"
            );
        }
    }
}
