//! The stand-in's `pvecm create` (docs/facts.md 16).

use anyhow::Result;

use super::{CONF, Run};
use crate::clusterconf::{self, KEY, Node};
use crate::failure::die;

impl Run {
    pub(super) fn create(&self) -> Result<u8> {
        let name = &self.given.word;
        if !fits(name) {
            return Err(die(
                2,
                "400 Parameter verification failed.\nclustername: invalid format - value does not look like a valid \
                 node name\n\npvecm create <clustername> [OPTIONS]",
            ));
        }
        let address = self.host.address(&self.me)?;
        if self.host.path(CONF).exists() {
            return Err(die(2, format!("cluster config '{CONF}' already exists")));
        }

        self.prepare_ssh()?;
        if !self.key_exists() {
            Self::keygen(&self.host.path(KEY))?;
        }

        let id = self.given.nodeid.unwrap_or(1);
        let votes = self.given.votes.unwrap_or(1);
        let node = Node {
            name: self.me.clone(),
            votes,
            id,
            address: Some(address),
        };
        self.write(CONF, clusterconf::first_version(name, &node).as_bytes())?;

        self.folders(&self.me)?;
        self.merge_keys()?;
        self.certificates(false)?;
        self.known_hosts()?;
        self.link_known_hosts()?;

        self.service("pve-cluster", "restart")?;
        // The real one ignores these results too: exit code 0 does not prove that the cluster runs.
        self.service_if_there("cman", "start");
        self.service_if_there("clvm", "start");
        Ok(0)
    }
}

/// Letters, digits, inner hyphens, at most 15.
fn fits(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    name.len() <= 15
        && !name.is_empty()
        && name.bytes().all(is_allowed)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn names_of_clusters() {
        for (name, wanted) in [
            ("DLLL-CIAS", true),
            ("a", true),
            ("exactly-15-char", true),
            ("more-than-15-cha", false),
            ("-a", false),
            ("a-", false),
            ("a_b", false),
            ("", false),
        ] {
            assert_eq!(fits(name), wanted, "{name}");
        }
    }
}
