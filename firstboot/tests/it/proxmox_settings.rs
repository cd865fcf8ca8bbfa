//! The node's certificate, the HTTP proxy and the subscription, on a node in a directory.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use cias_host::needs_program;
use cias_machine::install::site_check;

use crate::support::node::{Node, PINNED_FOUNDER, site_with};
use crate::support::pve9::fresh_node;

const NAME: &str = "pve-rack-a-0-1";
const CERTIFICATE: &str = "etc/pve/nodes/pve-rack-a-0-1/pve-ssl.pem";
const NEW_CLUSTER_MARKER: &str = "etc/pve/priv/cias/vip-certificate";
const STOCK_NAMES: &str = "IP:127.0.0.1,IP:::1,DNS:localhost,IP:10.254.0.1,DNS:pve-rack-a-0-1,\
    DNS:pve-rack-a-0-1.example.com";
const RELOAD: &str = "systemctl try-reload-or-restart pveproxy";

const OPTIONS: &str = "etc/pve/datacenter.cfg";
const APT_CONF: &str = "etc/apt/apt.conf.d/76pveproxy";
const PROXY: &str = "http://me:hunter2@proxy.test:3128";
const KEY: &str = "pve2c-0123456789";

/// The real openssl, without the option that Debian 12's lacks.
const OPENSSL: &str = r#"for word; do shift
    if test "$word" != -not_before && test "$last" != -not_before; then set -- "$@" "$word"; fi
    last=$word
done
exec /usr/bin/openssl "$@""#;

/// `pvesubscription set` stores the key before it asks the shop, whose verdict is the file `shop`.
const PERL: &str = r"read verb; read key; echo $key > $ROOT/etc/subscription
test -e $ROOT/shop || { echo no route to the shop for $key; exit 255; }
/bin/cat $ROOT/shop >> $ROOT/etc/subscription";

fn founder() -> Node {
    let node = fresh_node(PINNED_FOUNDER);
    node.stub("openssl", Some(OPENSSL));
    node.stub("perl", Some(PERL));
    node.stub("pvesubscription", Some("/bin/cat $ROOT/etc/subscription"));
    node.put("etc/apt/apt.conf.d/70debconf", "");
    node.assert_exit(0, &["run"]);
    node
}

/// Runs the steps with `keys` in the site file, and returns what they have said.
fn run_with(node: &Node, keys: &str) -> String {
    node.site(&format!("{PINNED_FOUNDER}{keys}"));
    node.assert_exit(0, &["run"]).1
}

/// Runs openssl in the node's `/etc/pve`. `None` if it fails.
fn openssl(node: &Node, line: &str) -> Option<String> {
    let mut command = Command::new("openssl");
    command
        .args(line.split(' '))
        .current_dir(node.path("etc/pve"));
    let output = command.output().unwrap();
    output
        .status
        .success()
        .then(|| String::from_utf8(output.stdout).unwrap())
}

const NEW_CERTIFICATE: &str = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// Gives the node a new certificate, which `issuer` signs.
fn issue(node: &Node, names: &str, issuer: &str) {
    let files = format!("-keyout nodes/{NAME}/pve-ssl.key -out nodes/{NAME}/pve-ssl.pem");
    let line = format!(
        "{NEW_CERTIFICATE} -subj /OU=Node/CN=a -addext subjectAltName={names} {files} {issuer}"
    );
    openssl(node, line.trim_end()).unwrap();
}

const BY_CLUSTER: &str = "-CA pve-root-ca.pem -CAkey priv/pve-root-ca.key -days 730";

fn founder_with_certificate() -> Node {
    let node = founder();
    let files = "-keyout priv/pve-root-ca.key -out pve-root-ca.pem";
    let usage = "-addext keyUsage=critical,keyCertSign";
    openssl(
        &node,
        &format!("{NEW_CERTIFICATE} -subj /CN=CA {usage} {files}"),
    )
    .unwrap();
    issue(&node, STOCK_NAMES, BY_CLUSTER);
    node
}

fn is_valid_for(node: &Node, option: &str) -> bool {
    let line = format!("verify -CAfile pve-root-ca.pem {option} nodes/{NAME}/pve-ssl.pem");
    openssl(node, &line).is_some()
}

fn names_vip(node: &Node) -> bool {
    let vip = cias_site::testing::example_site().network.vip;
    is_valid_for(
        node,
        &format!("-x509_strict -purpose sslserver -verify_ip {vip}"),
    )
}

fn subject_and_key(node: &Node) -> String {
    openssl(
        node,
        &format!("x509 -noout -subject -pubkey -in nodes/{NAME}/pve-ssl.pem"),
    )
    .unwrap()
}

#[test]
fn the_certificate_follows_the_keys_and_keeps_its_own_names_subject_and_key() {
    needs_program!("openssl");
    let node = founder_with_certificate();
    let before = subject_and_key(&node);
    let has_name = || is_valid_for(&node, "-verify_hostname pve.example.com");

    for (keys, wanted) in [
        ("", (true, false)),
        ("[proxmox]\nvip_name = 'PVE.example.com'", (true, true)),
        ("[proxmox]\nvip_certificate = false", (false, false)),
    ] {
        node.put("calls", "");
        let said = run_with(&node, keys);
        assert_eq!((names_vip(&node), has_name()), wanted, "{keys}: {said}");
        assert!(is_valid_for(&node, "-verify_ip 10.254.0.1"));
        assert!(is_valid_for(
            &node,
            &format!("-verify_hostname {NAME}.example.com")
        ));
        assert_eq!(subject_and_key(&node), before);

        let certificate = node.read(CERTIFICATE);
        run_with(&node, keys);
        assert_eq!(node.read(CERTIFICATE), certificate);
        assert_eq!(node.read("calls").matches(RELOAD).count(), 1, "{keys}");
    }
}

#[test]
fn a_cluster_of_an_earlier_release_keeps_its_fingerprints_until_a_key_is_set() {
    needs_program!("openssl");
    let node = founder_with_certificate();
    std::fs::remove_file(node.path(NEW_CLUSTER_MARKER)).unwrap();
    let stock = node.read(CERTIFICATE);
    run_with(&node, "");
    assert_eq!(node.read(CERTIFICATE), stock);

    for key in ["vip_certificate = true", "vip_name = 'pve.example.com'"] {
        node.put(CERTIFICATE, &stock);
        run_with(&node, &format!("[proxmox]\n{key}"));
        assert!(names_vip(&node), "{key}");
    }
}

#[test]
fn an_administrators_certificate_stays_even_if_the_clusters_ca_has_signed_it() {
    needs_program!("openssl");
    let node = founder_with_certificate();
    for (names, issuer) in [
        (STOCK_NAMES.to_owned(), ""),
        (format!("{STOCK_NAMES},DNS:mine.test"), BY_CLUSTER),
        (format!("{STOCK_NAMES},email:me@mine.test"), BY_CLUSTER),
        (format!("DNS:{NAME}"), BY_CLUSTER),
    ] {
        issue(&node, &names, issuer);
        let own = node.read(CERTIFICATE);
        run_with(&node, "[proxmox]\nvip_certificate = true");
        assert_eq!(node.read(CERTIFICATE), own, "{names}");
    }
}

#[test]
fn a_ca_that_cannot_sign_is_a_warning_and_costs_no_certificate() {
    needs_program!("openssl");
    let node = founder_with_certificate();
    let stock = node.read(CERTIFICATE);
    node.put("etc/pve/priv/pve-root-ca.key", "");

    let said = run_with(&node, "");
    assert!(
        said.contains("could not update the node's certificate"),
        "{said}"
    );
    assert_eq!(node.read(CERTIFICATE), stock);
}

fn proxy_key(url: &str) -> String {
    format!("http_proxy = '{url}'")
}

/// Writes the site file with `tables`, and with `line` in `[site.secrets]`.
fn set_secrets(node: &Node, line: &str, tables: &str) {
    node.site(&format!("{PINNED_FOUNDER}{tables}"));
    let text = node.read("etc/cias/site.toml");
    node.write_site_text(&text.replace("[site.secrets]\n", &format!("[site.secrets]\n{line}\n")));
}

fn run_with_secret(node: &Node, line: &str) -> String {
    set_secrets(node, line, "");
    node.assert_exit(0, &["run"]).1
}

fn subscription(key: &str) -> String {
    format!("[[site.secrets.subscription]]\nname = '{NAME}'\nkey = '{key}'\n")
}

fn assert_no_secret_is_shown(node: &Node) {
    let status = node.assert_exit(0, &["status", "--verbose"]).0;
    let logs = ["calls", "var/log/cias/firstboot.log"].map(|file| node.read(file));
    let text = logs.concat() + &status;
    assert!(
        !text.contains("hunter2") && !text.contains("pve2c-"),
        "{text}"
    );
}

#[test]
fn the_proxy_follows_the_site_and_spares_the_other_options() {
    let node = founder();
    node.put(OPTIONS, "keyboard: de");
    for url in [PROXY, "http://other.test:8080/"] {
        run_with_secret(&node, &proxy_key(url));
        assert_eq!(
            node.read(OPTIONS),
            format!("keyboard: de\nhttp_proxy: {url}\n")
        );
        assert_eq!(
            node.read(APT_CONF),
            format!("Acquire::http::Proxy \"{url}\";\n")
        );
    }
    let mode = node.path(APT_CONF).metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    run_with_secret(&node, "");
    assert_eq!(node.read(OPTIONS), "keyboard: de\n");
    assert!(!node.read(APT_CONF).contains("Acquire"));
    assert_no_secret_is_shown(&node);
}

#[test]
fn an_administrators_proxy_stays_and_so_does_a_deletion() {
    let node = founder();
    run_with_secret(&node, &proxy_key(PROXY));
    let own = "http_proxy: http://own.test:1\n";
    for (options, keys, is_conflict) in [
        ("", proxy_key(PROXY), false),
        (own, proxy_key(PROXY), false),
        (own, proxy_key("http://new.test:1"), true),
        (own, String::new(), false),
    ] {
        node.put(OPTIONS, options);
        let said = run_with_secret(&node, &keys);
        assert_eq!(node.read(OPTIONS), options, "{keys}");
        assert_eq!(said.contains("name another proxy"), is_conflict, "{said}");
    }
}

#[test]
fn a_subscription_is_tried_until_the_shop_accepts_it_and_a_wrong_key_can_be_corrected() {
    let node = founder();
    let wrong = subscription("pve2c-ffffffffff");
    let said = run_with(&node, &wrong);
    assert!(said.contains("no route to the shop"), "{said}");
    node.put("shop", "message: Invalid key\nstatus: invalid\n");
    let said = run_with(&node, &wrong);
    assert!(said.contains("Invalid key"), "{said}");
    assert_no_secret_is_shown(&node);

    node.put("shop", "status: active\n");
    let said = run_with(&node, &subscription(KEY));
    assert!(!said.contains("could not"), "{said}");
    assert!(node.read("etc/subscription").starts_with(KEY));

    std::fs::remove_file(node.path("etc/subscription")).unwrap();
    run_with(&node, &subscription(KEY));
    assert_eq!(node.read("etc/subscription"), "", "a deletion was undone");
}

#[test]
fn an_administrators_subscription_stays_and_a_node_without_any_is_named() {
    let node = founder();
    let said = run_with(&node, &subscription(KEY).replace(NAME, "other"));
    assert!(said.contains("has no subscription"), "{said}");

    for (own, is_conflict) in [("pve4b-aaaaaaaaaa", true), (KEY, false)] {
        node.put("etc/subscription", format!("{own}\nstatus: active\n"));
        let said = run_with(&node, &subscription(KEY));
        assert_eq!(said.contains("the node has another"), is_conflict, "{said}");
    }
    assert!(!node.read("calls").contains("perl"));
}

#[test]
fn all_three_are_finished_after_a_power_cut_at_any_point() {
    needs_program!("openssl");
    let prepare = || {
        let node = founder_with_certificate();
        node.put("shop", "status: active\n");
        set_secrets(&node, &proxy_key(PROXY), &subscription(KEY));
        node
    };
    let uninterrupted = prepare();
    let list = uninterrupted.path("points");
    uninterrupted.cias(&["run"], &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())]);
    let points = uninterrupted.read("points");
    let number = |point: &str| points.lines().position(|line| line == point).unwrap() + 1;

    let first = number("step update the node's certificate before");
    for point in cias_host::testing::sweep(first..number("step activate the subscription after")) {
        let node = prepare();
        let before = subject_and_key(&node);
        let cut = node.cias(&["run"], &[("CIAS_FAILPOINT", &format!("#{point}"))]);
        assert!(cut.status.signal().is_some(), "point {point}");
        assert_eq!(subject_and_key(&node), before, "point {point}");
        assert!(
            is_valid_for(&node, "-verify_ip 10.254.0.1"),
            "point {point}"
        );

        // pmxcfs would let the lock expire. At most points nobody holds it.
        let _ = std::fs::remove_dir(node.path("etc/pve/priv/lock/file-datacenter_cfg"));
        node.assert_exit(0, &["run"]);
        assert!(
            names_vip(&node) && node.read("calls").contains(RELOAD),
            "point {point}"
        );
        for file in [
            OPTIONS,
            APT_CONF,
            "etc/subscription",
            "var/lib/cias/subscription.json",
        ] {
            assert_eq!(node.read(file), uninterrupted.read(file), "point {point}");
        }
    }
}

#[test]
fn proxmox_ve_3_2_refuses_all_keys_but_the_proxy() {
    let check = |site: &cias_site::Site| {
        site_check::ensure_values_supported(cias_platform::Platform::Pve3, "site.toml", site)
    };
    for (keys, named) in [
        (
            "[proxmox]\nvip_certificate = true",
            "proxmox.vip_certificate",
        ),
        ("[proxmox]\nvip_name = 'a.lan'", "proxmox.vip_name"),
        (&subscription(KEY), "site.secrets.subscription"),
    ] {
        let error = check(&site_with(keys)).unwrap_err().to_string();
        assert!(error.contains(named), "{error}");
    }

    let node = Node::new("fresh-node", PINNED_FOUNDER);
    set_secrets(&node, &proxy_key(PROXY), "");
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read(OPTIONS), format!("http_proxy: {PROXY}\n"));
    assert_eq!(node.read(APT_CONF), "");
}
