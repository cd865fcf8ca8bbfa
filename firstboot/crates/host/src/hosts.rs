//! `/etc/hosts`, as the resolver reads it.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::outcome::ErrorClass;
use super::system::Sysroot;

const HOSTS_FILE: &str = "/etc/hosts";

/// Fails unless `name` resolves to `address`. The first line with the name counts.
pub fn require_entry(root: &Sysroot, name: &str, address: Ipv4Addr) -> Result<()> {
    let text = root.read_text(HOSTS_FILE)?;
    let found = resolve(&text, name);
    if found == Some(address.to_string().as_str()) {
        return Ok(());
    }
    Err(ErrorClass::Failed.error(format!(
        "{HOSTS_FILE}: {name}: found {}, wanted {address}: `cias run --stage identity --again` puts it right",
        found.unwrap_or("no line")
    )))
}

fn resolve<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let address = fields.next()?;
        fields.any(|field| field == name).then_some(address)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_with_the_whole_name_counts() {
        let text =
            "127.0.0.1 localhost # me\n10.0.0.9 me.example.com\n\n10.0.0.1 x me # y\n10.0.0.2 me\n";
        assert_eq!(resolve(text, "me"), Some("10.0.0.1"));
        assert_eq!(resolve(text, "y"), None);
    }
}
