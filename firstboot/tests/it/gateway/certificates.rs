//! Certificates: `cias gateway cert`, and ACME against pebble, with the real proxy and real clients.

use cias_gateway::store;
use cias_host::{needs_program, needs_root};
use serde_json::{Value, json};

use super::master::Site;
use super::world::{ADMIN, World};

/// Guest 101 has one name, which only one address may use.
pub(super) const ONE_NAME: &str = r#"schema = 1
site.domain = "example.com"
wan = { netmask = "255.255.255.0", gateway = "192.168.56.1" }
external = { pve = "192.168.56.102", vm = { 0 = "192.168.56.104" } }
lists.admin = ["192.168.56.50"]
proxy.tls = "dir"

[[vm]]
vmid = 101
domain = "shop.example.com"
level = "admin"
redirect_to_https = true
"#;

pub(super) const NAME: &str = "shop.example.com";

pub(super) const EC_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// Makes a root CA and an intermediate one, in `/run/ca`.
pub(super) fn create_ca(world: &World) {
    let request = format!("openssl req -x509 -nodes {EC_KEY}");
    world
        .gate(&format!(
            "mkdir /run/ca; cd /run/ca
             {request} -subj /CN=Root -keyout root.key -out root.pem
             {request} -subj /CN=Intermediate -keyout chain.key -out chain.pem -CA root.pem -CAkey root.key"
        ))
        .ok();
}

/// Has that CA issue a certificate for `dns_name`, in the layout of certbot: `/run/live/LINEAGE`
/// has links to the files in `/run/archive/LINEAGE`.
pub(super) fn issue(world: &World, lineage: &str, dns_name: &str, options: &str) {
    world
        .gate(&format!(
            "mkdir -p /run/archive/{lineage} /run/live/{lineage}; cd /run/archive/{lineage}
             openssl req -x509 -nodes {options} -subj /CN={lineage} -keyout privkey1.pem -out cert1.pem \
                 -addext 'subjectAltName=DNS:{dns_name}' -addext basicConstraints=CA:false \
                 -CA /run/ca/chain.pem -CAkey /run/ca/chain.key
             cp /run/ca/chain.pem chain1.pem; cat cert1.pem chain1.pem >fullchain1.pem
             cd /run/live/{lineage}; echo 'This directory contains your keys.' >README
             for file in cert chain fullchain privkey; do
                 ln -s ../../archive/{lineage}/${{file}}1.pem $file.pem
             done"
        ))
        .ok();
}

/// A field of the certificate with which the proxy serves guest 101 to a client that trusts only
/// `/run/ca/root.pem`; `None` if that client refuses it.
fn trusted_field(world: &World, field: &str) -> Option<String> {
    let answer = world.curl(
        ADMIN,
        &format!(
            "--cacert /run/ca/root.pem --resolve {NAME}:443:192.168.56.104 -w '\\n%{{certs}}' https://{NAME}/"
        ),
    );
    let value = answer.lines().find_map(|line| line.strip_prefix(field))?;
    answer.starts_with("vm101 ").then(|| value.to_owned())
}

/// The lineage of the certificate that the proxy serves.
pub(super) fn served_lineage(world: &World) -> Option<String> {
    trusted_field(world, "Subject:CN = ")
}

fn listed(site: &Site, node: &str) -> Value {
    serde_json::from_str(&site.cias(node, "cert list --json").ok()).unwrap()
}

fn move_vip_to_node(world: &World) {
    world.on("founder", "ip link set eth0 down").ok();
    let take = "ip address add 10.254.0.254/32 dev eth0; arping -q -U -c 1 -I eth0 10.254.0.254";
    world.on("node", take).ok();
}

/// Gives the gateway an empty disk, and has the cluster of `node` adopt it.
fn replace_image(site: &mut Site, node: &str) {
    let world = &site.world;
    world.end(&site.service);
    for daemon in ["haproxy", "dnsmasq"] {
        world.end(world.read(&format!("/run/cias-router/{daemon}.pid")).trim());
    }
    let wipe = "rm -r /etc/cias-router/* /run/cias-router; touch /etc/cias-router/appliance";
    world.gate(wipe).ok();

    site.service = world.start("gate", "cias gateway run");
    let handover = store::handover(&site.root(node)).unwrap();
    world.write("/run/handover", &String::from_utf8(handover).unwrap());
    world.gate("cias gateway adopt </run/handover").ok();
}

#[test]
fn certbots_files_are_served_as_they_are_and_can_be_replaced_and_removed_from_any_node() {
    needs_root!();
    let site = Site::new(ONE_NAME);
    let world = &site.world;
    create_ca(world);
    issue(world, "rsa", NAME, "-newkey rsa:2048");
    issue(
        world,
        "ecdsa",
        NAME,
        "-newkey ec -pkeyopt ec_paramgen_curve:P-384",
    );
    issue(world, "wildcard", "*.example.com", EC_KEY);
    let combine = "cd /run/live/wildcard; openssl pkey -traditional -in privkey.pem | \
                   cat - chain.pem cert.pem | sed 's/$/\\r/' >/run/combined.pem";
    world.gate(combine).ok();

    site.with_agents(&["founder", "node"], || {
        assert_eq!(served_lineage(world), None);
        let added = site.cias("node", "cert add /run/live/rsa");
        assert_eq!(added.err, "");
        assert!(added.ok().starts_with("certificate shop.example.com is"));
        assert_eq!(served_lineage(world).unwrap(), "rsa");
        let again = site.cias("founder", "cert add /run/live/rsa").ok();
        assert!(again.starts_with("nothing to change"), "{again}");

        let files = "/run/live/ecdsa/privkey.pem /run/live/ecdsa/fullchain.pem";
        world.gate(&format!("cias gateway cert add {files}")).ok();
        assert_eq!(served_lineage(world).unwrap(), "ecdsa");

        site.cias("founder", "cert add /run/combined.pem").ok();
        let list = listed(&site, "node");
        assert_eq!(
            list["certificates"][0]["dns_names"],
            json!(["*.example.com"])
        );
        assert_eq!(list["certificates"][1]["issuer"], "CN=Intermediate");
        assert_eq!(
            world.gate("cias gateway cert list").ok(),
            site.cias("node", "cert list").ok()
        );

        site.cias("node", "cert remove shop.example.com").ok();
        assert_eq!(served_lineage(world).unwrap(), "wildcard");
        site.cias("node", "cert remove _.example.com").ok();
        assert_eq!(served_lineage(world), None);
        site.cias("node", "cert remove _.example.com")
            .fails(3, "there is no certificate");
    });
    assert_eq!(world.gate("ls /etc/cias-router/cluster-certs").ok(), "");
}

#[test]
fn a_bad_certificate_is_refused_with_its_cause_and_the_good_one_stays() {
    needs_root!();
    let world = World::with(ONE_NAME);
    create_ca(&world);
    issue(&world, "good", NAME, EC_KEY);
    issue(&world, "other", "other.example.org", EC_KEY);
    issue(&world, "short", NAME, "-newkey rsa:1024");
    issue(&world, "edwards", NAME, "-newkey ed25519");
    issue(&world, "sha1", NAME, &format!("{EC_KEY} -sha1"));
    world
        .gate(
            "cd /run/live
             openssl pkey -in good/privkey.pem -aes128 -passout pass:secret -out locked.pem
             openssl x509 -in good/cert.pem -outform der -out cert.der
             openssl x509 -in good/cert.pem -key good/privkey.pem -days -1 -out expired.pem
             head -n -2 good/fullchain.pem >cut.pem
             head -c 200000 /dev/zero >large.pem
             cp -a good /run/broken-links",
        )
        .ok();
    let add = |words: &str| world.gate(&format!("cd /run/live; cias gateway cert add {words}"));
    add("good").ok();

    for (words, code, cause) in [
        ("good/fullchain.pem", 3, "there is no private key"),
        ("good/privkey.pem", 3, "there is no certificate"),
        ("good/cert.pem other/privkey.pem", 3, "belongs to none"),
        ("good other", 3, "several private keys"),
        ("good/cert.pem locked.pem", 3, "passphrase"),
        (
            "cert.der good/privkey.pem",
            3,
            "cert.der: it is not in the PEM format",
        ),
        (
            "cut.pem good/privkey.pem",
            3,
            "cut.pem: a PEM block is damaged",
        ),
        ("expired.pem good/privkey.pem", 3, "expired at"),
        ("short", 3, "1024 bits"),
        ("edwards", 3, "neither RSA nor ECDSA"),
        ("large.pem", 3, "it has more than 131072 bytes"),
        ("/run/broken-links", 3, "cp -rL"),
        ("good --name a/b", 3, "lower-case letters"),
        ("good --name acme_x", 3, "does not start with acme_"),
        ("sha1", 1, "it was taken back"),
    ] {
        add(words).fails(code, cause);
    }
    assert_eq!(served_lineage(&world).unwrap(), "good");
    let stored = world.read("/etc/cias-router/cluster-certs/shop.example.com.pem");
    assert!(stored.starts_with(&world.gate("cat /run/live/good/fullchain.pem").ok()));

    let useless = add("other/cert.pem other/privkey.pem");
    for warning in ["instead of cert.pem", "no entry of router.toml"] {
        assert!(
            useless.code == 0 && useless.err.contains(warning),
            "{useless:?}"
        );
    }
}

#[test]
fn a_certificate_survives_a_new_key_a_lost_cluster_file_system_a_failover_and_a_new_image() {
    needs_root!();
    let mut site = Site::new(ONE_NAME);
    create_ca(&site.world);
    issue(&site.world, "kept", NAME, EC_KEY);
    site.with_agents(&["founder"], || {
        site.cias("node", "cert add /run/live/kept").ok();
    });
    let copies = "/run/*/etc/cias-router/certificate-store/* /etc/cias-router/cluster-certs/*";
    let modes = site.world.gate(&format!("stat -c %a {copies}")).ok();
    assert_eq!(modes, "600\n600\n600");

    store::replace_key(&site.root("node")).unwrap();
    let lose = "flock /run/founder/run/cias-router/store.lock rm -r /run/priv/cias";
    site.world.gate(lose).ok();
    move_vip_to_node(&site.world);
    replace_image(&mut site, "node");
    assert_eq!(served_lineage(&site.world), None);

    site.with_agents(&["node"], || {
        let world = &site.world;
        world.until("the certificate", || served_lineage(world).is_some());
        let shared = "/run/priv/cias/gateway/certificate-store/1.gz";
        assert!(world.path(shared).exists());
    });
}

#[test]
fn a_certificate_needs_the_master_but_waits_for_a_gateway_that_is_down() {
    needs_root!();
    let site = Site::new(ONE_NAME);
    let world = &site.world;
    create_ca(world);
    issue(world, "late", NAME, EC_KEY);
    world.end(&site.service);

    site.cias("node", "cert add /run/live/late")
        .fails(6, "the Master does not answer");
    assert_eq!(listed(&site, "node")["certificates"], json!([]));

    site.with_agents(&["founder"], || {
        site.cias("node", "cert add /run/live/late")
            .fails(6, "the change is stored");
        assert_eq!(served_lineage(world), None);

        world.start("gate", "cias gateway run");
        world.until("the certificate", || served_lineage(world).is_some());
    });
}

#[test]
fn status_and_check_warn_of_a_certificate_that_expires_soon_until_it_is_replaced() {
    needs_root!();
    let world = World::with(ONE_NAME);
    create_ca(&world);
    issue(&world, "new", NAME, EC_KEY);
    let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\npolicy=any\n[any]\nCN=supplied\n";
    world.write("/run/ca/config", config);
    world
        .gate(&format!(
            "cd /run/ca; touch index; echo 01 >serial
             openssl req -nodes {EC_KEY} -subj /CN={NAME} -keyout old.key -out old.csr
             openssl ca -batch -notext -config config -outdir . -md sha256 -cert root.pem \
                 -keyfile root.key -startdate 200101000000Z -days 5 -in old.csr -out old.pem"
        ))
        .ok();

    for (files, warns) in [
        ("/run/ca/old.pem /run/ca/old.key", true),
        ("/run/live/new", false),
    ] {
        world.gate(&format!("cias gateway cert add {files}")).ok();
        for command in ["status", "status --json", "check"] {
            let text = world.gate(&format!("cias gateway {command} 2>&1")).ok();
            let warning = "the certificate shop.example.com expires at";
            assert_eq!(text.contains(warning), warns, "{command}: {text}");
        }
    }
}

#[test]
fn no_private_key_is_readable_on_the_wire() {
    needs_root!();
    let site = Site::new(ONE_NAME);
    let world = &site.world;
    create_ca(world);
    issue(world, "secret", NAME, EC_KEY);
    let has_seen = |host: &str, text: &str| {
        let search = format!("grep -qaF -e '{text}' /run/{host}.capture");
        world.gate(&search).code == 0
    };

    site.with_agents(&["founder"], || {
        for (host, nic) in [("founder", "eth0"), ("gate", "lan0")] {
            world.start(
                host,
                &format!("socat -u INTERFACE:{nic} CREATE:/run/{host}.capture"),
            );
            world.until("a poll in the capture", || has_seen(host, "CIAS-GW1"));
        }
        site.cias("node", "cert add /run/live/secret").ok();
    });

    let key_line = world.gate("sed -n 3p /run/live/secret/privkey.pem").ok();
    for host in ["founder", "gate"] {
        world.until("the key's message", || has_seen(host, "ciphertext"));
        assert!(!has_seen(host, &key_line) && !has_seen(host, "PRIVATE KEY"));
    }
}

/// Starts pebble in the WAN, where it resolves names by the gateway's DNS and validates them at the
/// proxy. Its root becomes `/run/ca/root.pem`. Returns `text` with ACME set up for it.
pub(super) fn start_pebble(world: &World, lifetime_secs: u32, text: &str) -> String {
    let config = json!({"pebble": {
        "listenAddress": "192.168.56.1:14000",
        "managementListenAddress": "192.168.56.1:15000",
        "certificate": "/run/ca/server.pem",
        "privateKey": "/run/ca/server.key",
        "httpPort": 80,
        "tlsPort": 443,
        "certificateValidityPeriod": lifetime_secs,
    }});
    world.write("/run/ca/pebble.json", &config.to_string());
    world
        .gate(&format!(
            "cd /run/ca; openssl req -x509 -nodes {EC_KEY} -subj /CN=pebble \
                 -addext subjectAltName=IP:192.168.56.1 -keyout server.key -out server.pem"
        ))
        .ok();

    // By default pebble sleeps, rejects requests and skips validations at random.
    world.start(
        "outside",
        "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
         pebble -config /run/ca/pebble.json -dnsserver 192.168.56.102:53",
    );
    world.wait_for_listeners("outside", "14000 15000");
    let fetch =
        "cd /run/ca; curl -sf --cacert server.pem -o root.pem https://192.168.56.1:15000/roots/0";
    world.on("outside", fetch).ok();

    format!(
        "{}\n[acme]\ndirectory = 'https://192.168.56.1:14000/dir'\nemail = 'admin@example.com'\n\
         agree_to_terms = true\nca_certificate = '''\n{}'''\n",
        text.replace("\"dir\"", "\"acme\""),
        world.read("/run/ca/server.pem")
    )
}

/// The certificate from ACME that the gateway has installed, with its key.
fn installed_pem(world: &World) -> String {
    world.read(&format!("/etc/cias-router/cluster-certs/acme_{NAME}.pem"))
}

/// Waits until the proxy serves a certificate from ACME other than `old`, and returns it.
pub(super) fn wait_for_certificate_after(world: &World, old: &str) -> String {
    world.until("a new certificate", || installed_pem(world) != old);
    let pem = installed_pem(world);

    world.write("/run/installed.pem", &pem);
    let serial = world
        .gate("openssl x509 -in /run/installed.pem -noout -serial")
        .ok();
    world.until("the proxy to serve it", || {
        let served = trusted_field(world, "Serial Number:");
        served.is_some_and(|served| serial.ends_with(&served.to_uppercase()))
    });
    pem
}

#[test]
fn acme_issues_a_certificate_through_the_proxy_and_renews_it_before_it_expires() {
    needs_root!();
    needs_program!("pebble");
    let world = World::new();
    world.apply(&start_pebble(&world, 45, ONE_NAME)).ok();
    world.start("gate", "cias gateway run");

    let first = wait_for_certificate_after(&world, "");
    wait_for_certificate_after(&world, &first);

    let log = world.read("/run/outside.log");
    assert_eq!(
        log.matches("set VALID by completed challenge").count(),
        2,
        "{log}"
    );
    assert_eq!(world.read("/run/cias-router/acme.map"), "");
}

#[test]
fn acme_keeps_its_account_certificates_and_pauses_across_a_failover_with_a_new_image() {
    needs_root!();
    needs_program!("pebble");
    let mut site = Site::new(ONE_NAME);
    // The gateway does not serve the zone of this name, so pebble cannot resolve it.
    let text = format!("{ONE_NAME}aliases = ['a.example.org', '*.apps.example.com']\n");
    let text = start_pebble(&site.world, 86_400, &text);
    site.world.write("/run/acme.toml", &text);

    let mut first = String::new();
    site.with_agents(&["founder"], || {
        site.cias("node", "cert renew").fails(3, "is not \"acme\"");
        site.cias("node", "apply /run/acme.toml").ok();
        first = wait_for_certificate_after(&site.world, "");
    });
    let list = site.cias("node", "cert list").ok();
    for part in [
        "acme_shop.example.com  acme",
        "1 time(s) for a.example.org",
        "could not resolve",
    ] {
        assert!(list.contains(part), "{list}");
    }

    move_vip_to_node(&site.world);
    replace_image(&mut site, "node");
    let world = &site.world;
    let orders = || {
        world
            .read("/run/outside.log")
            .matches("Added order")
            .count()
    };
    site.with_agents(&["node"], || {
        assert_eq!(wait_for_certificate_after(world, ""), first);
        assert_eq!(orders(), 2);

        site.cias("node", "cert renew shop.example.com").ok();
        wait_for_certificate_after(world, &first);
        world.until("the second failure", || {
            listed(&site, "node")["acme_failures"][0]["attempts"] == 2
        });
        assert_eq!(orders(), 4);

        site.cias("node", "vm set 101 --unset aliases").ok();
        world.until("no failure", || {
            listed(&site, "node")["acme_failures"] == json!([])
        });
    });

    let log = world.read("/run/outside.log");
    assert!(
        log.contains("now 1 accounts") && !log.contains("now 2 accounts"),
        "{log}"
    );
}
