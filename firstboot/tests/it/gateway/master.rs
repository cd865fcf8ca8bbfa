//! How versions get from the Master to the nodes and to the gateway.
//!
//! Stand-ins: each node is a directory, they share a plain directory as `/etc/pve`, and the
//! Master's listener is a thread of the test instead of the agent.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;

use cias_gateway::edit::SiteHost;
use cias_gateway::initial::InitialConfig;
use cias_gateway::{load, probe, serve, store};
use cias_host::runner::CancelToken;
use cias_host::system::Sysroot;
use cias_host::{hex, needs_root, random};

use super::apply::{is_newer, newer, wrap};
use super::world::{ADMIN, INTERNET, MASTER, World};
use super::{CommandResult, EXAMPLE};

/// A cluster of the founder and one more node, and a gateway that follows it.
pub struct Site {
    pub world: World,
    pub service: String,
}

impl Site {
    pub fn new(text: &str) -> Self {
        let world = World::new();
        let node = "mkdir -p /run/$node/etc/pve; ln -s nodes/$node /run/$node/etc/pve/local; ln -s ../../../priv /run/$node/etc/pve";
        world
            .gate(&format!(
                "mkdir /run/priv; for node in founder node; do {node}; done"
            ))
            .ok();
        world.certificate("/etc/cias-router/certs/site.pem", "www.example.com");
        let service = world.start("gate", "cias gateway run");
        let site = Self { world, service };
        assert_eq!(
            store::initialise(&site.root("founder"), text)
                .unwrap()
                .number,
            1
        );
        site.hand_over("/run/handover");
        assert_eq!(
            site.world.gate("cias gateway adopt </run/handover").ok(),
            "version 1 is in force"
        );
        site
    }

    pub fn root(&self, node: &str) -> Sysroot {
        Sysroot::new(self.world.path(&format!("/run/{node}")))
    }

    fn hand_over(&self, file: &str) {
        self.world.write(
            file,
            &String::from_utf8(store::handover(&self.root("founder")).unwrap()).unwrap(),
        );
    }

    /// Runs `work` while the listeners of these nodes run.
    pub fn with_agents(&self, nodes: &[&str], work: impl FnOnce()) {
        struct Stop(CancelToken);
        impl Drop for Stop {
            fn drop(&mut self) {
                self.0.cancel();
            }
        }
        std::thread::scope(|scope| {
            let stop = Stop(CancelToken::default());
            for node in nodes {
                let stop = stop.0.clone();
                scope.spawn(move || {
                    self.world.enter(node);
                    serve::listen_and_serve(&self.root(node), load::DEFAULT_MASTER_VIP, &stop)
                        .unwrap();
                });
                self.world.wait_for_listeners(node, "7790");
            }
            work();
        });

        // A child that another test has just forked holds the listeners until its `exec`.
        for node in nodes {
            let is_closed = || !self.world.on(node, "ss -Hltn").ok().contains(":7790 ");
            self.world.until("the port to close", is_closed);
        }
    }

    /// `cias gateway ...` on a node.
    pub fn cias(&self, node: &str, words: &str) -> CommandResult {
        self.world
            .on(node, &format!("cias --root /run/{node} gateway {words}"))
    }

    fn copy_of(&self, node: &str) -> String {
        self.world
            .read(&format!("/run/{node}/etc/cias-router/router.toml"))
    }

    fn wait_for_version(&self, number: u64) {
        let is_there = || {
            self.world
                .read("/etc/cias-router/router.toml")
                .starts_with(&format!("# cias: version {number}."))
        };
        self.world.until(&format!("version {number}"), is_there);
    }
}

#[test]
fn a_change_that_is_killed_on_a_node_and_repeated_makes_one_version() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    site.with_agents(&["founder"], || {
        // Each change also copies its version to the node, which the first does for the key too.
        let apply = |number: u64, variable: &str| {
            world.write("/run/new.toml", &format!("{EXAMPLE}# {number}\n"));
            let command = "cias --root /run/node gateway apply /run/new.toml";
            world.on("node", &format!("{variable} {command}"))
        };
        apply(2, "").ok();
        apply(3, "CIAS_FAILPOINT_LIST=/run/points").ok();

        let points = world.read("/run/points");
        let is_write = |name: &str| name.starts_with("write ");
        let writes = (1..).zip(points.lines()).filter(|it| is_write(it.1));
        let mut version = 3;
        for (point, name) in writes {
            version += 1;
            let killed = apply(version, &format!("CIAS_FAILPOINT='#{point}'"));
            assert_eq!(killed.code, 137, "{name}: {killed:?}");
            apply(version, "").ok();
            site.wait_for_version(version);
            assert_eq!(
                store::newest_number(&site.root("founder")),
                version,
                "{name}"
            );

            // The next change mends the node's copy.
            version += 1;
            apply(version, "").ok();
            let copy = site.copy_of("node");
            assert!(copy.ends_with(&format!("# {version}\n")), "{name}: {copy}");
        }
        assert!(version > 3, "{points}");
    });
}

#[test]
fn a_new_site_gets_its_nodes_and_a_guest_from_any_node() {
    needs_root!();
    let ip = |text: &str| text.parse().unwrap();
    let first = InitialConfig {
        domain: "example.com".into(),
        lan: load::DEFAULT_LAN_ADDRESS,
        master: load::DEFAULT_MASTER_VIP,
        isolated: false,
        netmask: ip("255.255.255.0"),
        gateway: ip("192.168.56.1"),
        forwarders: Vec::new(),
        pve: ip("192.168.56.102"),
        nas: None,
        vm: vec![(0, ip("192.168.56.104"))],
    };
    let site = Site::new(&first.render());
    let world = &site.world;
    let root = site.root("founder");
    let member = |name: &str, address| SiteHost {
        name: name.into(),
        address: ip(address),
    };
    let nodes = [
        member("pve-a-0-1", "10.254.0.1"),
        member("pve-a-1-2", "10.254.1.2"),
    ];
    let nas = [member("store", "10.253.1.1")];
    site.with_agents(&["founder", "node"], || {
        assert!(
            store::sync_site_hosts(&root, &nodes, &nas).unwrap()
                && !store::sync_site_hosts(&root, &nodes, &nas).unwrap()
        );
        assert_eq!(
            site.cias("node", "vm add 101 --domain www.example.com")
                .ok(),
            "version 3 is in force"
        );
        assert!(
            world
                .page(INTERNET, "www.example.com")
                .starts_with("vm101 ")
        );
        assert!(
            world
                .greeting(ADMIN, "192.168.56.102:10222")
                .starts_with("node 22")
        );
        assert_eq!(world.lookup("store"), "10.253.1.1");
        assert_eq!(site.copy_of("node"), site.copy_of("founder"));
        assert!(
            site.cias("node", "status")
                .ok()
                .starts_with("in force: version 3\nnewest:   version 3")
        );
        assert_eq!(
            store::report(&root),
            Some(store::GatewayReport {
                version: 3,
                failed: None
            })
        );
        site.cias("node", "nas remove store")
            .fails(3, "comes from site.toml");
        site.cias("node", "vm add 1101").fails(3, "external.vm.1");
        assert!(
            !store::sync_site_hosts(&root, &[], &[]).unwrap()
                && store::sync_site_hosts(&root, &nodes[..1], &nas).unwrap()
        );
        site.wait_for_version(4);
        assert!(world.is_closed(ADMIN, "192.168.56.102:10222"));
        world.until("the node's copy", || {
            site.copy_of("node").starts_with("# cias: version 4.")
        });
    });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            world.enter("outside");
            assert_eq!(
                probe::resolve(first.pve, "www.example.com").unwrap(),
                first.vm[0].1
            );
            assert!(
                probe::resolve(first.pve, "none.example.com").is_err()
                    && probe::check_proxy(first.pve, 80).is_ok()
            );
            assert!(probe::check_proxy(first.gateway, 7).is_err());
        });
    });
}

#[test]
fn a_gateway_that_was_down_keeps_its_version_until_the_master_answers() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    world.end(&site.service);
    site.with_agents(&["founder"], || {
        world.write("/run/new.toml", &newer());
        site.cias("founder", "apply /run/new.toml")
            .fails(6, "version 2 is stored, but the gateway is unreachable");
    });
    world.write("/run/gate.log", "");
    world.start("gate", "cias gateway run");
    world.until("a warning", || {
        world
            .read("/run/gate.log")
            .contains("the Master does not answer")
    });
    assert!(!is_newer(world));
    site.cias("founder", "vm add 102")
        .fails(6, "the Master does not answer");
    world
        .gate("/opt/cias/setup_ip_nas.sh 192.168.56.113")
        .fails(1, "ERROR the Master does not answer");
    site.with_agents(&["founder"], || site.wait_for_version(2));
    // Each boot repeats the hand-over, which must not restore an old version.
    assert_eq!(
        world.gate("cias gateway adopt </run/handover").ok(),
        "version 2 is in force"
    );
    assert!(is_newer(world));
}

#[test]
fn a_proxy_that_fails_to_restart_is_reported_and_retried() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    site.with_agents(&["founder"], || {
        let has_problem = || site.cias("founder", "status").ok().contains("no start");
        wrap(world, "haproxy", "echo no start >&2; exit 1");
        assert!(!has_problem());
        world.end(world.read("/run/cias-router/haproxy.pid").trim());
        world.until("the report", has_problem);
        world.gate("rm /usr/local/sbin/haproxy").ok();
        world.until("the proxy", || !has_problem());
        assert!(!is_newer(world));
    });
}

#[test]
fn the_new_master_serves_as_soon_as_it_has_the_vip() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    site.with_agents(&["node"], || {
        site.cias("node", "vm add 102")
            .fails(6, "the Master does not answer");
        site.world.on("founder", "ip link set eth0 down").ok();
        site.world
            .on(
                "node",
                "ip address add 10.254.0.254/32 dev eth0; arping -q -U -c 1 -I eth0 10.254.0.254",
            )
            .ok();
        assert_eq!(
            site.cias("node", "vm add 102").ok(),
            "version 2 is in force"
        );
    });
}

#[test]
fn a_script_in_the_gateway_changes_the_masters_file_first() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let ssh = site.world.sshd()(MASTER.1);
    site.with_agents(&["founder"], || {
        for _ in 0..2 {
            assert_eq!(
                site.world
                    .on(
                        "founder",
                        &format!("{ssh} /opt/cias/setup_ip_nas.sh 192.168.56.113")
                    )
                    .ok(),
                "OK"
            );
        }
        site.world
            .on(
                "founder",
                &format!("{ssh} /opt/cias/setup_ip_nas.sh 192.168.56.104"),
            )
            .fails(3, "ERROR ");
    });
    let newest = store::newest(&site.root("node")).unwrap().unwrap();
    assert!(
        newest.number == 2 && newest.text.contains("nas = \"192.168.56.113\""),
        "{newest:?}"
    );
    assert!(
        site.world
            .greeting(ADMIN, "192.168.56.113:10122")
            .starts_with("nas 22")
    );
}

#[test]
fn a_version_that_fails_in_the_gateway_or_cuts_it_off_is_rolled_back_on_the_master() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    site.with_agents(&["founder"], || {
        wrap(
            world,
            "haproxy",
            "[ $1 != -c ] || { echo no good >&2; exit 1; }",
        );
        site.cias("founder", "vm add 102").fails(1, "no good");
        world.gate("rm /usr/local/sbin/haproxy").ok();
        assert_eq!(
            store::newest(&site.root("node")).unwrap().unwrap().text,
            EXAMPLE
        );
        site.cias("founder", "vm add 103").ok();
        // This NIC is not connected to anything.
        world
            .gate("ip link add name lan1 type veth peer name loose; ip link set loose up")
            .ok();
        world.write("/run/new.toml", &newer().replace("lan0", "lan1"));
        site.cias("founder", "apply /run/new.toml")
            .fails(1, "the Master does not answer");
        world.write(
            "/run/new.toml",
            &newer().replace("10.254.0.254", "10.254.0.253"),
        );
        site.cias("founder", "apply /run/new.toml")
            .fails(3, "lan.master_vip: found 10.254.0.253");
        site.cias("founder", "rollback").ok();
        assert!(!is_newer(world) && world.lookup("vm103").is_empty());
    });
}

#[test]
fn an_edited_copy_is_never_overwritten_and_undoes_no_newer_change() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    let copy = "/run/founder/etc/cias-router/router.toml";
    site.with_agents(&["founder"], || {
        let edited = site.copy_of("founder") + "[[vm]]\nvmid = 104\n";
        world.write(copy, &edited);
        site.cias("node", "vm add 102").ok();
        assert_eq!(site.copy_of("founder"), edited);
        site.cias("founder", "apply")
            .fails(5, "found a copy of version 1, wanted one of version 2");
        world.write(
            copy,
            &(site.cias("founder", "show").ok() + "\n[[vm]]\nvmid = 104\n").replace('\n', "\r\n"),
        );
        assert_eq!(site.cias("founder", "apply").ok(), "version 3 is in force");
        assert!(site.copy_of("founder").starts_with("# cias: version 3."));
        assert_eq!(
            [world.lookup("vm102"), world.lookup("vm104")],
            ["10.0.1.2", "10.0.1.4"]
        );
    });
}

#[test]
fn a_cluster_that_lost_its_versions_restores_them_from_a_node_or_continues_the_numbering() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    site.with_agents(&["founder"], || {
        drop(site.cias("founder", "vm add 102").ok());
    });
    world
        .gate("flock /run/founder/run/cias-router/store.lock rm -r /run/priv/cias")
        .ok();
    assert_eq!(
        store::initialise(&site.root("founder"), "unused")
            .unwrap()
            .number,
        2
    );
    assert!(
        store::newest(&site.root("node"))
            .unwrap()
            .unwrap()
            .text
            .contains("vmid = 102")
    );
    world
        .gate("rm /run/priv/cias/gateway/versions/2.gz /run/founder/etc/cias-router/versions/2.gz")
        .ok();
    site.with_agents(&["founder"], || site.wait_for_version(3));
    assert_eq!(world.lookup("vm102"), "");
}

#[test]
fn a_standalone_gateway_adopts_the_masters_file_and_keeps_a_backup_of_its_own() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world
        .gate("mkdir -p /run/founder/etc/pve; ln -s nodes/founder /run/founder/etc/pve/local")
        .ok();
    let site = Site {
        world,
        service: String::new(),
    };
    store::initialise(&site.root("founder"), &newer()).unwrap();
    site.hand_over("/run/handover");
    site.world.gate("cias gateway adopt </run/handover").ok();
    assert!(is_newer(&site.world));
    assert!(
        site.world
            .read("/etc/cias-router/router.toml.old")
            .ends_with(EXAMPLE)
    );
}

#[test]
fn a_master_with_another_key_is_not_followed_and_a_stranger_learns_nothing() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    world
        .gate("rm -r /run/priv/cias /run/founder/etc/cias-router")
        .ok();
    let root = site.root("founder");
    store::initialise(&root, &newer()).unwrap();
    store::sync_site_hosts(
        &root,
        &[SiteHost {
            name: "third".into(),
            address: [10, 254, 1, 3].into(),
        }],
        &[],
    )
    .unwrap();
    site.with_agents(&["founder"], || {
        world.until("a warning", || {
            world
                .read("/run/gate.log")
                .contains("as it does if the keys differ")
        });
        assert!(!is_newer(world));
        let ask = || {
            world.enter("vm205");
            let mut stream = TcpStream::connect("10.254.0.254:7790").unwrap();
            stream
                .write_all(&[&b"CIAS-GW1"[..], &[0; 16 + 4 + 32]].concat())
                .unwrap();
            stream.read_to_end(&mut Vec::new()).unwrap()
        };
        assert_eq!(
            std::thread::scope(|scope| scope.spawn(ask).join().unwrap()),
            24,
            "only its greeting"
        );
        world
            .gate("echo '{}' | cias gateway adopt")
            .fails(3, "does not hold the key and version");
        site.hand_over("/run/other");
        world.gate("cias gateway adopt </run/other").ok();
        assert!(is_newer(world));
        assert_eq!(
            site.cias("founder", "vm add 102").ok(),
            "version 3 is in force"
        );
    });
    assert_eq!(
        world
            .gate("stat -c %a /etc/cias-router/key /run/founder/etc/cias-router/key")
            .ok(),
        "600\n600"
    );
}

#[test]
fn a_new_entry_gets_the_mac_address_of_its_guests_first_nic_on_the_lan() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let guests = "/run/node/etc/pve/nodes/other";
    let write_vm = |id: u32, text: &str| {
        site.world
            .write(&format!("{guests}/qemu-server/{id}.conf"), text);
    };
    write_vm(
        102,
        "net0: virtio=52:54:00:AA:00:00,bridge=vmbr0,tag=7\nnet1: e1000=52:54:00:AA:00:01,bridge=vmbr1\n\
         net10: e1000=52:54:00:AA:00:10,bridge=vmbr0\nnet2: virtio=52:54:00:AA:00:02,bridge=vmbr0\n\n\
         [snapshot]\nnet0: virtio=52:54:00:AA:00:99,bridge=vmbr0\n",
    );
    write_vm(104, "net0: virtio=52:54:00:AA:00:04,bridge=vmbr0\n");
    site.world.write(
        &format!("{guests}/openvz/103.conf"),
        "NETIF=\"ifname=eth0,bridge=vmbr0,host_mac=52:54:00:AA:00:FF,mac=52:54:00:AA:00:03\"\n",
    );

    site.with_agents(&["founder"], || {
        for (words, vmid, mac) in [
            ("add 102", "102", Some("52:54:00:aa:00:02")),
            ("add 10.0.1.3", "103", Some("52:54:00:aa:00:03")),
            ("add 104 --unset mac", "104", None),
            ("set 104 --mac auto", "104", Some("52:54:00:aa:00:04")),
            ("add 105", "105", None),
        ] {
            site.cias("node", &format!("vm {words}")).ok();
            let newest = store::newest(&site.root("node")).unwrap().unwrap();
            let entries = cias_gateway::entries::list(&newest.text).unwrap();
            let entry = entries.iter().find(|entry| entry.id == vmid).unwrap();
            assert_eq!(
                entry.keys.get("mac").and_then(|mac| mac.as_str()),
                mac,
                "{words}"
            );
        }
        site.cias("node", "vm set 105 --mac auto")
            .fails(3, "found no guest 105");
    });
}

/// The example with comments that compress to about this many KiB.
fn example_of_size(kib: usize) -> String {
    let mut text = EXAMPLE.to_owned();
    for _ in 0..kib {
        writeln!(text, "# {}", hex::encode(random::bytes::<900>().unwrap())).unwrap();
    }
    text
}

#[test]
fn a_file_beyond_the_largest_of_the_cluster_is_stored_in_parts_within_a_budget() {
    needs_root!();
    let site = Site::new(EXAMPLE);
    let world = &site.world;
    let large = example_of_size(900);
    world.write("/run/large.toml", &large);
    world.write("/run/too-large.toml", &(example_of_size(1100) + "no TOML"));

    let check = site.cias("node", "check /run/large.toml");
    assert!(
        check.err.contains("% of the size that a cluster accepts"),
        "{check:?}"
    );
    site.with_agents(&["founder"], || {
        site.cias("node", "apply /run/too-large.toml")
            .fails(3, "which hold all 124,245 guests");
        site.cias("node", "apply /run/large.toml").ok();
        for vmid in 102..106 {
            site.cias("node", &format!("vm add {vmid}")).ok();
        }
    });
    assert_eq!(world.lookup("vm105"), "10.0.1.5");

    let versions = "/run/priv/cias/gateway/versions";
    let assert_within_limits = || {
        let sizes = world.gate(&format!("stat -c %s {versions}/*")).ok();
        let sizes: Vec<usize> = sizes.lines().map(|size| size.parse().unwrap()).collect();
        assert!(sizes.iter().all(|size| *size <= 128 << 10), "{sizes:?}");
        assert!(sizes.iter().sum::<usize>() <= 4 << 20, "{sizes:?}");

        let kept = store::versions(&site.root("node")).unwrap();
        let numbers: Vec<u64> = kept.iter().map(|version| version.number).collect();
        assert_eq!(numbers, [3, 4, 5, 6]);
        assert!(kept[3].text.ends_with(&large[EXAMPLE.len()..]));
    };
    assert_within_limits();

    let lose = "flock /run/founder/run/cias-router/store.lock rm -r /run/priv/cias";
    world.gate(lose).ok();
    store::initialise(&site.root("founder"), "unused").unwrap();
    assert_within_limits();

    world.write(&format!("{versions}/6.1.part"), "damaged");
    site.cias("node", "show").fails(1, "wrong checksum");
}
