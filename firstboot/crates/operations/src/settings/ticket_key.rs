//! The part of `cias rotate` for Proxmox VE's ticket key. Whoever has that key, as every node's
//! disk does, can sign a login as root to the web interface.

use anyhow::{Result, bail};
use cias_cluster::peers::ClusterPeer;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_platform::cluster::durability;
use cias_platform::init::{self, ServiceAction};
use cias_platform::pmxcfs;

use crate::common::local_node::LocalNode;
use crate::common::request;

/// The services that read the keys once, and keep them in memory.
const WEB_SERVICES: [&str; 3] = ["pvedaemon", "pveproxy", "spiceproxy"];

/// Where the keys are made. openssl cannot replace a file in `/etc/pve` in one step.
const SCRATCH_DIRECTORY: &str = "/run/cias/ticket-key";

/// Replaces the keys and has all `members` use them. Returns what is left to the administrator.
pub(super) fn rotate(local_node: &LocalNode, members: &[ClusterPeer]) -> Result<Vec<String>> {
    replace_keys(local_node.system)?;

    let mut follow_ups = Vec::new();
    for peer in members {
        // A node of an earlier version does not know this request, which must not keep the others
        // from restarting.
        match local_node.request(peer, request::RestartWebServices) {
            Ok(()) => {}
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => follow_ups.push(format!(
                "{} accepts the old ticket key until you restart {} there ({error:#})",
                peer.name,
                WEB_SERVICES.join(", ")
            )),
        }
    }
    Ok(follow_ups)
}

/// Makes the ticket key and the secret of the CSRF tokens, with the commands that Proxmox VE uses
/// for them.
fn replace_keys(system: &System) -> Result<()> {
    let root = &system.root;
    let directory = root.path(SCRATCH_DIRECTORY);
    files::remove_dir_all(&directory)?;
    files::create_dir(&directory, 0o700)?;

    let scratch = |name: &str| directory.join(name).display().to_string();
    let private = scratch("private");
    let public = scratch("public");
    let csrf = scratch("csrf");
    for key in [&private, &csrf] {
        system
            .runner
            .run(&Command::new("openssl").args(["genrsa", "-out", key, "2048"]))?;
    }
    system
        .runner
        .run(&Command::new("openssl").args(["rsa", "-in", &private, "-pubout", "-out", &public]))?;

    for (from, to) in [
        (public, pmxcfs::TICKET_PUBLIC_KEY),
        (private, pmxcfs::TICKET_KEY),
        (csrf, pmxcfs::CSRF_KEY),
    ] {
        pmxcfs::write_shared(&root.path(to), std::fs::read(from)?)?;
    }
    files::remove(&root.path(pmxcfs::PREVIOUS_TICKET_PUBLIC_KEY))?;
    durability::sync_pmxcfs(root)?;
    files::remove_dir_all(&directory)
}

/// Restarts this node's web services. Guests and running tasks go on.
pub(crate) fn restart_web_services(system: &System) -> Result<()> {
    let mut failures = Vec::new();
    for name in
        init::installed_proxmox_services(&system.root).filter(|name| WEB_SERVICES.contains(name))
    {
        if let Some(stderr) = init::control(system, name, ServiceAction::Restart)? {
            failures.push(format!("{name}: {stderr}"));
        }
    }
    if !failures.is_empty() {
        bail!("could not restart {}", failures.join("; "));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::runner::{HostRunner, Runner};
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_ticket_that_the_old_key_has_signed_is_refused() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/pve-www.key = old\n/etc/pve/authkey.pub.old = old\n/etc/pve/ticket = PVE:root@pam\n",
        );
        let host = cias_platform::programs::quiet_runner();
        let system = System::new(tree.root(), &host);
        let openssl_succeeds = |arguments: &str| {
            let line = format!(
                "cd {} && openssl dgst {arguments} ticket",
                tree.root().path("/etc/pve").display()
            );
            HostRunner::unrestricted()
                .run(&Command::new("sh").args(["-c", &line]))
                .is_ok()
        };
        let verify = "-verify authkey.pub -signature signature";

        replace_keys(&system).unwrap();
        assert!(
            openssl_succeeds("-sign priv/authkey.key -out signature") && openssl_succeeds(verify)
        );
        replace_keys(&system).unwrap();

        assert!(!openssl_succeeds(verify));
        assert!(
            tree.root()
                .read_text("/etc/pve/pve-www.key")
                .unwrap()
                .contains("PRIVATE KEY")
        );
        assert!(!tree.root().exists("/etc/pve/authkey.pub.old"));
        assert!(!tree.root().exists(SCRATCH_DIRECTORY));
    }

    #[test]
    fn a_service_that_fails_is_named_and_the_others_are_still_restarted() {
        let tree = Tree::from_text(
            "/etc/init.d/pvedaemon = x\n/etc/init.d/pveproxy = x\n/etc/init.d/cman = x\n",
        );
        let fake = Fake::default().fails("invoke-rc.d pvedaemon", 1, "port in use");

        let error = restart_web_services(&fake.on(tree.root())).unwrap_err();

        assert!(
            error.to_string().contains("pvedaemon: port in use"),
            "{error}"
        );
        assert_eq!(
            fake.lines(),
            [
                "invoke-rc.d pvedaemon restart",
                "invoke-rc.d pveproxy restart"
            ]
        );
    }
}
