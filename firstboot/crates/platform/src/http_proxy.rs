//! The proxy for Proxmox's downloads, in `datacenter.cfg` and for apt (docs/dev/facts-pve-9.md 6.4).
//! A record shows which proxy CIAS has set, so that an administrator's choice stays.
//!
//! The files are edited here, because `pvesh` would have the password on its command line.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

use crate::capabilities;
use crate::network::migration::DATACENTER_CFG;
use crate::pmxcfs::{self, cias::HTTP_PROXY};

const KEY: &str = "http_proxy:";

/// Proxmox VE derives this file from `datacenter.cfg`, but only when it fetches the package lists
/// itself.
const APT_CONF: &str = "/etc/apt/apt.conf.d/76pveproxy";

/// Where the proxy stands, against the one that the site wants. Empty texts stand for none.
pub struct ProxyState {
    wanted: String,
    configured: String,
    last_set: String,
    /// The text that apt's file must get.
    apt_conf: Option<String>,
}

impl ProxyState {
    pub fn read(root: &Sysroot, wanted: Option<&str>) -> Result<Self> {
        let wanted = wanted.unwrap_or_default();
        let apt_conf = match wanted {
            "" => "// no proxy configured\n".to_owned(),
            url => format!("Acquire::http::Proxy \"{url}\";\n"),
        };
        let is_apt_outdated = capabilities::of(root).gets_updates
            && files::read_editable(&root.path(APT_CONF))?.as_ref() != Some(&apt_conf);
        Ok(Self {
            wanted: wanted.to_owned(),
            configured: proxy_in(&pmxcfs::read_or_empty(root, DATACENTER_CFG)?).to_owned(),
            last_set: pmxcfs::read_or_empty(root, HTTP_PROXY)?,
            apt_conf: is_apt_outdated.then_some(apt_conf),
        })
    }

    fn is_administrators(&self) -> bool {
        !["", &self.last_set, &self.wanted].contains(&self.configured.as_str())
    }

    /// Whether the site has a new proxy, and the administrator has set another.
    pub fn is_conflict(&self) -> bool {
        self.wanted != self.last_set && !self.wanted.is_empty() && self.is_administrators()
    }

    fn is_cluster_due(&self) -> bool {
        self.wanted != self.last_set && !self.is_conflict()
    }

    fn due_apt_conf(&self) -> Option<&String> {
        self.apt_conf
            .as_ref()
            .filter(|_| self.configured == self.wanted)
    }

    /// Whether [`set`] has anything to do.
    pub fn is_due(&self) -> bool {
        self.is_cluster_due() || self.due_apt_conf().is_some()
    }
}

/// Makes `wanted` the proxy of the cluster and of this node's apt.
pub fn set(root: &Sysroot, wanted: Option<&str>) -> Result<()> {
    if ProxyState::read(root, wanted)?.is_cluster_due() {
        pmxcfs::with_lock(root, "file-datacenter_cfg", || {
            if !ProxyState::read(root, wanted)?.is_administrators() {
                let text = pmxcfs::read_or_empty(root, DATACENTER_CFG)?;
                pmxcfs::write_text(root, DATACENTER_CFG, &with_proxy(&text, wanted))?;
            }
            // The record comes last, so that an interrupted change is repeated.
            pmxcfs::write_shared(&root.path(HTTP_PROXY), wanted.unwrap_or_default())
        })?;
    }

    if let Some(text) = ProxyState::read(root, wanted)?.due_apt_conf() {
        files::write(&root.path(APT_CONF), text, 0o600)?;
    }
    Ok(())
}

/// Takes a proxy that has a login out of the `text` of `datacenter.cfg`.
pub fn remove_secret(text: &mut String) {
    if proxy_in(text).contains('@') {
        *text = with_proxy(text, None);
    }
}

fn proxy_in(text: &str) -> &str {
    let value = text.lines().find_map(|line| line.strip_prefix(KEY));
    value.unwrap_or_default().trim()
}

fn with_proxy(text: &str, url: Option<&str>) -> String {
    let lines = text.split_inclusive('\n');
    let mut text: String = lines.filter(|line| !line.starts_with(KEY)).collect();
    files::ensure_final_newline(&mut text);
    text.extend(url.map(|url| format!("{KEY} {url}\n")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_proxy_with_a_login_is_a_secret() {
        for (proxy, is_kept) in [("http://a:3128", true), ("http://u:p@a:3128", false)] {
            let mut text = format!("{KEY} {proxy}\nkeyboard: de\n");
            remove_secret(&mut text);
            assert_eq!(text.contains(proxy), is_kept);
            assert!(text.ends_with("keyboard: de\n"));
        }
    }
}
