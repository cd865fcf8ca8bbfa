//! The administrators' accounts outlive the gateway VM's disk.
//!
//! Stand-in: restoring a backup or a new image puts back only the files that hold the accounts.

use cias_host::needs_root;

use super::browser::Browser;
use super::{PASSWORD, create_user, logged_in};
use crate::gateway::EXAMPLE;
use crate::gateway::master::Site;
use crate::gateway::world::{ADMIN, World};

const ACCOUNT_FILES: &str = "etc/passwd etc/shadow etc/group etc/gshadow etc/sudoers.d";
const LOCAL_LEDGER: &str = "etc/cias-router/administrators.json";

fn back_up(world: &World, archive: &str) {
    let files = format!("--ignore-failed-read {ACCOUNT_FILES} {LOCAL_LEDGER}");
    world.gate(&format!("tar -C / -cf {archive} {files}")).ok();
}

/// Ends the gateway's service, and restores `archive`.
fn restore_files(site: &Site, archive: &str) {
    let world = &site.world;
    world.end(&site.service);
    let removal = format!("cd /; rm -rf {ACCOUNT_FILES} {LOCAL_LEDGER}");
    world.gate(&format!("{removal}; tar -xf {archive}")).ok();
}

/// As [`restore_files`], and starts the service again.
fn restore(site: &mut Site, archive: &str) {
    restore_files(site, archive);
    site.service = site.world.start("gate", "cias gateway run");
}

/// The accounts as the Master has stored them.
fn masters_ledger(site: &Site) -> String {
    let listing = "find /run/priv -name administrators.json -exec cat {} +";
    site.world.gate(listing).ok()
}

/// Runs `change` in the gateway, and waits until the Master has stored the result.
fn change_accounts(site: &Site, change: &str) {
    let before = masters_ledger(site);
    site.world.gate(change).ok();
    site.world
        .until("the Master's copy", || masters_ledger(site) != before);
}

fn wait_until_restored(world: &World, names: &[&str]) {
    for name in names {
        let line = format!("the account {name} is now as the Master has it");
        world.until(&line, || world.read("/run/gate.log").contains(&line));
    }
    world.write("/run/gate.log", "");
}

fn is_refused(world: &World, user: &str, password: &str) -> bool {
    Browser::new(world, ADMIN).log_in(user, password).status == 403
}

#[test]
fn administrators_come_back_after_a_failover_and_with_a_new_image() {
    needs_root!();
    let mut site = Site::new(EXAMPLE);
    site.world.wait_for_listeners("gate", "7792");
    back_up(&site.world, "/run/image.tar");

    // The Master creates `gateway.admin` from a hash, and takes a backup at once.
    let create_admin =
        |password: &str| format!("openssl passwd -6 '{password}' | /opt/cias/create_user.sh admin");
    site.world.gate(&create_admin("first-one")).ok();
    create_user(&site.world, "leaver");
    back_up(&site.world, "/run/backup.tar");

    site.with_agents(&["founder"], || {
        site.world.until("the first copy", || {
            masters_ledger(&site).contains("leaver")
        });
        let create_alice = format!("echo '{PASSWORD}' | /opt/cias/create_user.sh alice");
        change_accounts(&site, &create_alice);
        change_accounts(&site, &format!("echo 'admin:{PASSWORD}' | chpasswd"));
        change_accounts(&site, "userdel leaver");
    });

    restore(&mut site, "/run/backup.tar");
    site.with_agents(&["founder"], || {
        wait_until_restored(&site.world, &["admin", "alice", "leaver"]);
    });
    logged_in(&site.world, "admin");
    logged_in(&site.world, "alice");
    assert!(is_refused(&site.world, "admin", "first-one"));
    assert!(is_refused(&site.world, "leaver", PASSWORD));
    assert!(site.world.read("/etc/shadow").contains("\nleaver:!"));

    // The site file has a new password, which is set before the new VM has heard of the old one.
    restore(&mut site, "/run/image.tar");
    site.world.gate(&create_admin("third-one")).ok();
    site.with_agents(&["founder"], || {
        wait_until_restored(&site.world, &["alice"]);
    });

    let world = &site.world;
    logged_in(world, "alice");
    let page = Browser::new(world, ADMIN).log_in("admin", "third-one");
    page.shows(200, "Recent changes");
    assert!(is_refused(world, "leaver", PASSWORD));
    world
        .gate("sudo -n -l -U alice /opt/cias/setup_ip_nas.sh 192.168.56.113")
        .ok();
    assert_eq!(
        world.gate(&format!("stat -c %a /{LOCAL_LEDGER}")).ok(),
        "600"
    );
}

#[test]
fn a_new_password_in_a_new_image_wins_although_the_old_vms_clock_was_ahead() {
    needs_root!();
    let mut site = Site::new(EXAMPLE);
    site.world.wait_for_listeners("gate", "7792");
    back_up(&site.world, "/run/image.tar");
    let set_old_password = "echo old-one | /opt/cias/create_user.sh admin";
    site.with_agents(&["founder"], || change_accounts(&site, set_old_password));

    // Date the Master's copy some centuries ahead.
    restore_files(&site, "/run/image.tar");
    let edit = r#"sed -i 's/"time":/"time":1/'"#;
    let postdate = format!("find /run/priv -name administrators.json -exec {edit} {{}} +");
    site.world.gate(&postdate).ok();

    // The Master sets the password before the new VM's first exchange of accounts.
    site.with_agents(&["founder"], || create_user(&site.world, "admin"));
    site.service = site.world.start("gate", "cias gateway run");
    site.with_agents(&["founder"], || {
        change_accounts(&site, "echo another | /opt/cias/create_user.sh alice");
        change_accounts(&site, "userdel alice");
    });

    assert!(is_refused(&site.world, "admin", "old-one"));
    logged_in(&site.world, "admin");
}
