//! The name of a UPS, as the clients of NUT (Network UPS Tools) take it.

use super::{Validated, dns_label, host, parse_digits};

/// Validates `NAME[@HOST[:PORT]]`. The name becomes an argument of `upsc`, so it must not look like
/// an option.
pub(crate) fn ups_name(text: &str) -> Validated<String> {
    let (name, server) = text.split_once('@').unwrap_or((text, "localhost"));
    let (server, port) = server.split_once(':').unwrap_or((server, "3493"));

    let name_is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let server_is_valid = host(server).is_ok() || dns_label(&server.to_ascii_lowercase()).is_ok();
    let port_is_valid = parse_digits::<u16>(port).is_some_and(|port| port != 0);

    if name_is_valid && server_is_valid && port_is_valid {
        Ok(text.to_owned())
    } else {
        Err(
            "a UPS as NUT names it, NAME or NAME@HOST or NAME@HOST:PORT, such as ups@10.0.0.9"
                .into(),
        )
    }
}
