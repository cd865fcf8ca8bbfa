//! Warnings about sites that are valid, but would not work as meant.

use std::fmt::Write as _;

use cias_site::testing::example;

fn warnings(text: &str) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("site.toml");
    cias_host::files::write(&path, text, 0o600).unwrap();
    cias_site::load(&path).unwrap().warnings
}

#[test]
fn more_servers_than_a_cluster_takes_give_a_warning() {
    for (count, wanted) in [(128, 0), (129, 1)] {
        let mut text = example();
        for number in 0..count {
            writeln!(text, "[[nodes.machine]]\nserial = \"SERVER-{number}\"").unwrap();
        }

        let found = warnings(&text);
        assert_eq!(found.len(), wanted, "{found:?}");
        assert!(found.iter().all(|line| {
            line.contains(
                "nodes.machine: it lists 129 servers, but a cluster of Proxmox VE 3.2 \
                           has at most 128 nodes",
            )
        }));
    }
}

#[test]
fn a_gateway_that_would_not_resolve_a_host_or_has_no_backup_gives_a_warning() {
    let hash = format!(
        "gateway_password_hash = \"$6$salt${}\"\n[install]",
        "a".repeat(86)
    );
    let head = example().replace("[install]", &hash);
    let gateway = "[gateway]\nproxmox_address = '192.0.2.2'\nnetmask = '255.255.255.0'\ngateway = '192.0.2.1'";
    let inner_relay = "[notify]\nrelay = 'mail.example.com'\n";

    for (kind, more, wanted) in [
        (
            "zentyal3",
            "",
            Some("site.mail: the nodes ask Zentyal for example.com"),
        ),
        (
            "zentyal3",
            inner_relay,
            Some("notify.relay: the nodes ask Zentyal for mail.example.com"),
        ),
        (
            "zentyal3",
            "[notify]\nrelay = '192.0.2.25'\n[network]\nntp = ['ntp.example.com']\n",
            Some("network.ntp: the nodes ask Zentyal for ntp.example.com"),
        ),
        ("zentyal3", "[notify]\nmail = 'admin@anexample.com'\n", None),
        ("zentyal3", "[network]\ndns = ['192.0.2.53']\n", None),
        ("appliance", inner_relay, None),
        (
            "appliance",
            "[moosefs]\nenable = false\n",
            Some("moosefs.enable: without MooseFS the gateway VM is backed up to its own node"),
        ),
    ] {
        let found = warnings(&format!("{head}{more}{gateway}\nkind = '{kind}'\n"));
        assert_eq!(
            found.len(),
            usize::from(wanted.is_some()),
            "{kind} {more}: {found:?}"
        );

        if let Some(wanted) = wanted {
            assert!(found[0].contains(wanted), "{found:?}");
        }
    }
}
