//! A home or office site, straight from `init`.

use cias_site::LoadedSite;

use super::{builder, init_with, text};
use crate::bench::TestBench;

const HOME: &str = "--gateway 192.168.1.1/24 --addresses 192.168.1.11..192.168.1.19";

/// The site, and what `check` prints for it.
fn home_site(options: &str) -> (LoadedSite, String) {
    let dir = tempfile::tempdir().unwrap();
    let output = init_with(
        dir.path(),
        &format!("{HOME} --proxmox-version 3.2 {options}"),
    );
    assert!(output.status.success(), "{output:?}");

    let output = builder(dir.path(), &["check", "site.toml"]);
    assert!(output.status.success(), "{output:?}");
    (
        cias_site::load(&dir.path().join("site.toml")).unwrap(),
        text(&output.stdout),
    )
}

#[test]
fn the_names_count_on_from_the_first() {
    for (options, wanted) in [
        ("", "pve1 to pve9"),
        ("--names node00", "node00 to node08"),
        ("--names pve11", "pve11 to pve19"),
        ("--names box", "box1 to box9"),
        ("--names n{pos}-lab", "n1-lab to n9-lab"),
    ] {
        let (_, plan) = home_site(options);
        assert!(plan.contains(wanted), "{options}: {plan}");
    }
}

#[test]
fn each_kind_of_shared_storage_sets_its_keys_in_both_forms_of_the_file() {
    for (kind, has_moosefs, volume, storages) in [
        ("disks", true, None, 0),
        ("system-disk=200", true, Some(200), 0),
        ("nfs=192.168.1.5:/volume1/pve", false, None, 1),
        ("none", false, None, 0),
    ] {
        let (full, _) = home_site(&format!("--shared-storage {kind}"));
        let (short, _) = home_site(&format!(
            "--shared-storage {kind} --short --secrets keys.toml"
        ));

        let site = &short.site;
        assert_eq!([site.moosefs.enable, site.disks.enable], [has_moosefs; 2]);
        assert_eq!(site.disks.system_volume_gib, volume);
        assert_eq!(site.storage.len(), storages);
        assert_eq!(serde_json::json!(site), serde_json::json!(full.site));
        assert!(short.text.lines().count() < full.text.lines().count() / 2);
    }
}

#[test]
fn a_wrong_option_is_refused_before_a_file_is_written() {
    for (options, wanted) in [
        (
            "--addresses 192.168.1.11..192.168.1.19",
            "in the gateway's network",
        ),
        ("--addresses 10.0.0.250..10.0.0.254", "without the gateway"),
        ("--addresses 10.0.0.1..10.0.0.253", "for the VIP"),
        (
            "--addresses 10.0.0.5..10.0.0.9 --vip 10.0.0.7",
            "--vip: found",
        ),
        ("--names pve1.lan", "without its domain"),
        ("--cluster-name a/b", "--cluster-name: found"),
        ("--shared-storage system-disk=0", "such as system-disk=200"),
        ("--shared-storage nfs=nas", "an export such as"),
        ("--repository enterprise", "only for Proxmox VE 9"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = init_with(dir.path(), options);
        assert_eq!(output.status.code(), Some(3), "{options}");
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
        assert!(!dir.path().join("site.toml").exists());
    }
}

#[test]
fn check_and_build_end_with_the_addresses_to_open() {
    let ending = |address: &str| {
        format!(
            "open      http://{address}:8007/ for the status page\n\
             open      https://{address}:8006/ for Proxmox VE, as root\n"
        )
    };
    let (_, plan) = home_site("--vip 192.168.1.50");
    assert!(plan.ends_with(&ending("192.168.1.50")), "{plan}");

    // This build has no keepalived, and so no VIP.
    let summary = text(&TestBench::new().build("out.iso", &[]).stdout);
    assert!(summary.ends_with(&ending("10.254.0.1")), "{summary}");
}
