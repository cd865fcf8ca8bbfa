//! How administrators reach a site that `init` wrote.

use super::{HASH, builder, init_with, text};

const GATEWAY_VM: &str = "--gateway-vm appliance --gateway-vm-address 192.0.2.10/25 \
                          --gateway-vm-router 192.0.2.1 --gateway-vm-guest-address 192.0.2.11";

/// What `check` prints for a site that was made with `options`.
fn plan_after_init(options: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = init_with(dir.path(), &format!("--proxmox-version 3.2 {options}"));
    assert!(output.status.success(), "{output:?}");
    text(&builder(dir.path(), &["check", "site.toml"]).stdout)
}

#[test]
fn a_new_site_opens_the_status_page_only_to_the_administrators_that_are_named() {
    for (options, wanted) in [
        ("", "10.254.0.254:8007/, for 10.254.0.0/16"),
        ("--names pve1", "10.254.1.100:8007/, for 10.254.0.0/16"),
        (
            "--addresses 10.0.0.5..10.0.0.9",
            "10.0.0.4:8007/, for 10.0.0.0/16",
        ),
        ("--gateway 10.0.5.9/29", "10.0.5.14:8007/, for 10.0.5.8/29"),
        (
            "--admin-networks none",
            "10.254.0.254:8007/, for 10.254.0.0/16",
        ),
        (
            "--admin-networks 10.7.0.7,192.0.2.0/24",
            "10.254.0.254:8007/, for 10.254.0.0/16, 10.7.0.7/32, 192.0.2.0/24",
        ),
        (
            GATEWAY_VM,
            "10.254.0.254:8007/ and http://192.0.2.10:60007/, for 10.254.0.0/16",
        ),
    ] {
        let plan = plan_after_init(options);
        let line = format!("\nstatus    http://{wanted} (status_page.admin_networks)\n");
        assert!(plan.contains(&line), "{options}: {plan}");
    }
}

#[test]
fn the_master_and_the_nas_get_wan_addresses_of_their_own() {
    let options = format!("{GATEWAY_VM} --gateway-vm-nas-address 192.0.2.12 --master-wan-address");
    let plan = plan_after_init(&format!("{options} 192.0.2.13"));
    for wanted in [
        "192.0.2.13/25, gateway 192.0.2.1\n",
        "192.0.2.12 for the NAS",
    ] {
        assert!(plan.contains(wanted), "{plan}");
    }

    for unusable in ["192.0.2.1", "192.0.2.11", "192.0.2.12", "192.0.2.200"] {
        let dir = tempfile::tempdir().unwrap();
        let errors = text(&init_with(dir.path(), &format!("{options} {unusable}")).stderr);
        assert!(errors.contains("--master-wan-address: found"), "{errors}");
        assert!(!dir.path().join("site.toml").exists());
    }
}

#[test]
fn init_and_check_warn_of_a_gateway_without_a_password() {
    let warns = |output: std::process::Output| {
        assert!(output.status.success(), "{output:?}");
        text(&output.stderr).contains("site.secrets.gateway_password_hash")
    };
    for (option, wanted) in [("", true), ("--gateway-vm-password-hash-file hash", false)] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        std::fs::write(dir.join("hash"), HASH).unwrap();

        let options = format!("{GATEWAY_VM} --proxmox-version 3.2 --secrets keys.toml {option}");
        assert_eq!(warns(init_with(dir, &options)), wanted);
        assert_eq!(warns(builder(dir, &["check", "site.toml"])), wanted);
        assert!(!warns(builder(
            dir,
            &["check", "--no-secrets", "site.toml"]
        )));
    }
}

#[test]
fn a_lan_that_guests_share_is_not_taken_for_the_administrators() {
    let hint = "add your computer to status_page.admin_networks";
    let lan = "--gateway 192.168.1.1/24";
    assert!(plan_after_init(lan).contains(hint));
    assert!(!plan_after_init(&format!("{lan} --admin-networks 192.168.1.7")).contains(hint));
}
