use super::*;
use crate::testing::{example, example_site};

#[test]
fn the_example_is_a_site_with_the_plans_defaults() {
    let site = example_site();
    assert_eq!(site.network.founder, Ipv4Addr::new(10, 254, 0, 1));
    assert_eq!(
        site.founder_identity(None).fqdn,
        "pve-rack-a-0-1.example.com"
    );
    assert!(!serde_json::to_string(&site).unwrap().contains("$6$"));
}

#[test]
fn two_entries_for_one_server_are_refused() {
    let text = example()
        + "[[nodes.machine]]\nserial = \"A\"\n[[nodes.machine]]\nmac = \"52:54:00:00:00:01\"\n";
    let site = from_text(&text).unwrap();
    let hardware = HardwareId {
        macs: vec!["52:54:00:00:00:01".into()],
        serial: Some("A".into()),
    };
    assert!(
        site.matching_entry(&hardware)
            .unwrap_err()
            .to_string()
            .contains("two entries")
    );
    assert_eq!(
        site.matching_entry(&HardwareId {
            serial: None,
            ..hardware
        })
        .unwrap()
        .unwrap()
        .mac
        .as_deref(),
        Some("52:54:00:00:00:01")
    );
}
