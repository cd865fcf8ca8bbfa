//! Turns the lines of dnsmasq's log into events. Source: `tftp.c` and `rfc2131.c` of dnsmasq 2.90.

use std::net::IpAddr;

use cias_host::mac::Mac;

use super::directory::TFTP_DIR;
use super::events::BootEvent;

/// A line of the log that concerns a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientLine {
    pub(crate) event: BootEvent,
    pub(crate) mac: Option<Mac>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) detail: String,
    /// The file that the client has received completely.
    pub(crate) sent_file: Option<String>,
}

/// `None` for a line that says nothing new about a client. An unknown line of the DHCP or TFTP
/// server is passed on as it is.
pub(crate) fn parse_line(line: &str) -> Option<ClientLine> {
    // The process id follows the name.
    let (origin, message) = line.split_once("]: ")?;
    if origin.starts_with("dnsmasq-tftp") {
        Some(parse_tftp_message(message.trim()))
    } else if origin.starts_with("dnsmasq-dhcp") {
        parse_dhcp_message(message.trim())
    } else {
        None
    }
}

fn parse_tftp_message(message: &str) -> ClientLine {
    let (text, last_word) = message.rsplit_once(' ').unwrap_or_default();
    let file_between = |prefix: &str, suffix: &str| {
        let path = text.strip_prefix(prefix)?.strip_suffix(suffix)?;
        let (_root, file) = path.rsplit_once(&format!("/{TFTP_DIR}/"))?;
        Some(file.trim_start_matches('/').to_owned())
    };

    let sent_file = file_between("sent ", " to");
    let detail = if let Some(file) = &sent_file {
        format!("TFTP {file}")
    } else if let Some(file) = file_between("file ", " not found for") {
        format!("TFTP {file}: there is no such file")
    } else if let Some(file) = file_between("failed sending ", " to") {
        format!("TFTP {file}: not finished; firmware does that once, to learn the size")
    } else {
        format!("TFTP: {message}")
    };
    ClientLine {
        event: BootEvent::Tftp,
        mac: None,
        address: last_word.parse().ok(),
        detail,
        sent_file,
    }
}

/// Parses `TYPE(INTERFACE) [ADDRESS] MAC [REMARK]`.
fn parse_dhcp_message(message: &str) -> Option<ClientLine> {
    let mut line = ClientLine {
        event: BootEvent::Dhcp,
        mac: None,
        address: None,
        detail: format!("DHCP: {message}"),
        sent_file: None,
    };

    let mut words = message.split_whitespace().peekable();
    let Some((message_type, _interface)) = words.next()?.split_once('(') else {
        return Some(line);
    };
    line.address = words.peek().and_then(|word| word.parse().ok());
    if line.address.is_some() {
        words.next();
    }
    line.mac = words.next().and_then(|word| word.parse().ok());
    let remark = words.collect::<Vec<_>>().join(" ");

    line.detail = match (message_type, remark.as_str()) {
        // The DHCP monitor has reported these.
        ("DHCPDISCOVER" | "DHCPREQUEST", "") => return None,
        ("DHCPDISCOVER", "no address available") => {
            "DHCP: not answered, because all addresses of --dhcp are taken".to_owned()
        }
        ("DHCPOFFER", _) => "DHCP: is offered this address".to_owned(),
        ("DHCPACK", _) => "DHCP: has leased this address".to_owned(),
        ("PXE", "proxy") => "DHCP: gets the proxy's answer".to_owned(),
        ("PXE", file) => format!("DHCP: asks for its boot file: {file}"),
        _ => line.detail,
    };
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_transfer_counts_as_sent() {
        for (message, sent_file) in [
            (
                "sent /a to b/tftp/installed to 10.0.1.55",
                Some("installed"),
            ),
            ("failed sending /d/tftp/installed to 10.0.1.55", None),
            (
                "file /d/tftp/]: sent /tftp/installed not found for 10.0.1.55",
                None,
            ),
            ("error 0 TFTP Aborted received from 10.0.1.55", None),
        ] {
            let line = parse_line(&format!("dnsmasq-tftp[4711]: {message}")).unwrap();
            assert_eq!(line.sent_file.as_deref(), sent_file, "{message}");
            assert_eq!(line.address, "10.0.1.55".parse().ok(), "{message}");
        }
    }

    #[test]
    fn an_unknown_dhcp_line_is_passed_on() {
        for message in [
            "no address range available for DHCP request via lan",
            "DHCPNAK(lan) 10.0.0.7 52:54:00:ca:00:0a wrong network",
        ] {
            let line = parse_line(&format!("dnsmasq-dhcp[4711]: {message}")).unwrap();
            assert_eq!(line.detail, format!("DHCP: {message}"));
        }
    }
}
