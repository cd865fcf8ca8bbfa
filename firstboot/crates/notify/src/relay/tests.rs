use std::os::unix::fs::PermissionsExt;

use cias_host::testing::Tree;
use cias_platform::programs::Fake;
use cias_site::from_text;
use cias_site::testing::{example, example_site};

use super::*;

/// `main.cf` as Proxmox's installer writes it, and one setting that an administrator added.
const STOCK_MAIN_CF: &str = "myhostname=n.example.com\nmydestination = $myhostname, localhost\nrelayhost =\ninet_interfaces = loopback-only\nmessage_size_limit = 7\n";

/// A node on which postfix runs and SASL's mechanism PLAIN is installed.
fn node() -> Tree {
    let tree = Tree::from_text(
        "/usr/sbin/postfix = x\n/usr/lib/x86_64-linux-gnu/sasl2/libplain.so.2 = x\n/var/spool/postfix/pid/master.pid =     77\n\
         /proc/77/stat = 77 (master) S\n/etc/postfix/main.cf = x\n/etc/ssl/certs/ca-certificates.crt = x\n",
    );
    std::fs::write(tree.root().path(MAIN_CF), STOCK_MAIN_CF).unwrap();
    tree
}

fn site(user: bool) -> Site {
    let mut text = example();
    if user {
        text = text.replace(
            "[install]",
            "relay_password = \"correct-horse9\"\n[install]",
        );
    }
    let user = if user {
        "relay_port = 587\nrelay_user = \"cias\"\n"
    } else {
        ""
    };
    from_text(&format!(
        "{text}[notify]\nrelay = \"mail.example.com\"\n{user}"
    ))
    .unwrap()
}

/// Applies the step, which must then be done; returns what there was to do.
fn apply_until_done(tree: &Tree, fake: &Fake, site: &Site) -> Vec<String> {
    let system = fake.on(tree.root());
    let step = MailRelayStep::new(site).unwrap();
    let found = step.check(&system).unwrap();
    assert!(found.warnings.is_empty(), "{:?}", found.warnings);
    if !found.todo.is_empty() {
        assert_eq!(step.apply(&system).unwrap(), [""; 0]);
    }
    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
    found.todo
}

fn main_cf(tree: &Tree) -> String {
    tree.root().read_text(MAIN_CF).unwrap()
}

#[test]
fn without_a_relay_there_is_no_step() {
    assert!(MailRelayStep::new(&example_site()).is_none());
}

#[test]
fn the_relay_is_set_and_all_else_stays_and_a_second_run_does_nothing() {
    let tree = node();
    let fake = Fake::default();
    let todo = apply_until_done(&tree, &fake, &site(false));
    assert_eq!(
        todo,
        [
            "set the relay in /etc/postfix/main.cf",
            "have postfix read its configuration again"
        ]
    );
    let wanted = STOCK_MAIN_CF.replace("relayhost =", "relayhost = [mail.example.com]:25")
        + "smtp_tls_security_level = may\n";
    assert_eq!(main_cf(&tree), wanted);
    assert_eq!(apply_until_done(&tree, &fake, &site(false)), [""; 0]);
    // An administrator's change of another setting stays; a change of ours is reverted.
    std::fs::write(
        tree.root().path(MAIN_CF),
        main_cf(&tree).replace("= 7", "= 8"),
    )
    .unwrap();
    assert_eq!(apply_until_done(&tree, &fake, &site(false)), [""; 0]);
    std::fs::write(
        tree.root().path(MAIN_CF),
        main_cf(&tree).replace(":25", ":26"),
    )
    .unwrap();
    assert_eq!(apply_until_done(&tree, &fake, &site(false)).len(), 2);
    assert!(main_cf(&tree).contains("[mail.example.com]:25\n") && main_cf(&tree).contains("= 8\n"));
    assert_eq!(fake.lines(), ["postfix reload", "postfix reload"]);
}

#[test]
fn a_comment_in_another_encoding_stays_byte_for_byte() {
    let tree = node();
    let fake = Fake::default();
    let path = tree.root().path(MAIN_CF);
    std::fs::write(&path, b"# M\xfcller\r\nrelayhost =\n").unwrap();
    apply_until_done(&tree, &fake, &site(false));
    let wanted =
        b"# M\xfcller\r\nrelayhost = [mail.example.com]:25\nsmtp_tls_security_level = may\n";
    assert_eq!(std::fs::read(&path).unwrap(), wanted);
}

#[test]
fn the_password_is_only_in_a_private_file_and_is_removed_with_its_user() {
    let tree = node();
    let fake = Fake::default();
    let log = cias_host::testing::CapturedLog::start();
    let system = fake.on(tree.root());
    MailRelayStep::new(&site(true))
        .unwrap()
        .apply(&system)
        .unwrap();
    assert_eq!(apply_until_done(&tree, &fake, &site(true)), [""; 0]);
    let text = main_cf(&tree);
    for line in [
        "relayhost = [mail.example.com]:587",
        "smtp_tls_security_level = secure",
        "smtp_tls_CAfile = /etc/ssl/certs/ca-certificates.crt",
        "smtp_sasl_auth_enable = yes",
        "smtp_sasl_password_maps = texthash:/etc/postfix/cias-relay",
        "smtp_sasl_security_options = noanonymous",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in {text}");
    }
    let table = tree.root().path(PASSWORD_TABLE);
    assert_eq!(
        std::fs::read_to_string(&table).unwrap(),
        "[mail.example.com]:587 cias:correct-horse9\n"
    );
    assert_eq!(
        std::fs::metadata(&table).unwrap().permissions().mode() & 0o7777,
        0o600
    );
    let said = fake.lines().join("\n") + &log.text() + &text;
    assert!(!said.contains("correct-horse9"), "{said}");
    // A table that others may read is no longer a secret.
    std::fs::set_permissions(&table, PermissionsExt::from_mode(0o644)).unwrap();
    assert_eq!(
        apply_until_done(&tree, &fake, &site(true))[0],
        "write /etc/postfix/cias-relay"
    );

    let todo = apply_until_done(&tree, &fake, &site(false));
    assert_eq!(todo[1], "remove /etc/postfix/cias-relay");
    let text = main_cf(&tree);
    assert!(
        text.contains("smtp_sasl_auth_enable = no\nsmtp_sasl_password_maps = \n"),
        "{text}"
    );
    assert!(!table.exists());
}

#[test]
fn an_administrators_own_password_table_stays_in_use() {
    let tree = node();
    let fake = Fake::default();
    let own = format!(
        "{STOCK_MAIN_CF}smtp_sasl_auth_enable = yes\nsmtp_sasl_password_maps = hash:/etc/postfix/sasl\n"
    );
    std::fs::write(tree.root().path(MAIN_CF), own).unwrap();
    apply_until_done(&tree, &fake, &site(false));
    assert!(main_cf(&tree).contains(
        "smtp_sasl_auth_enable = yes\nsmtp_sasl_password_maps = hash:/etc/postfix/sasl\n"
    ));
}

#[test]
fn a_power_cut_anywhere_loses_no_setting_and_no_reload() {
    for point in 0..4 {
        let tree = node();
        let cut = Fake::default().cut_at(point);
        let system = cut.on(tree.root());
        // The cut ends only this program: postfix goes on with the configuration that it read
        // before.
        let _ = MailRelayStep::new(&site(true)).unwrap().apply(&system);
        let fake = Fake::default();
        apply_until_done(&tree, &fake, &site(true));
        let reloads = cut.lines().len() + fake.lines().len();
        assert!(
            reloads >= 1 && !tree.root().exists(RELOAD_PENDING_MARKER),
            "{point}"
        );
    }
}

#[test]
fn the_step_warns_if_postfix_is_missing_stopped_or_lacks_sasl() {
    let fake = Fake::default();
    let tree = Tree::from_text("/etc/hostname = n\n");
    let system = fake.on(tree.root());
    let found = MailRelayStep::new(&site(true))
        .unwrap()
        .check(&system)
        .unwrap();
    assert!(
        found.todo.is_empty() && found.warnings[0].contains("install the package postfix"),
        "{found:?}"
    );

    let tree = node();
    let system = fake.on(tree.root());
    for path in [
        "/proc/77/stat",
        "/usr/lib/x86_64-linux-gnu/sasl2/libplain.so.2",
    ] {
        std::fs::remove_file(tree.root().path(path)).unwrap();
    }
    let step = MailRelayStep::new(&site(true)).unwrap();
    step.apply(&system).unwrap();
    let found = step.check(&system).unwrap();
    assert!(
        found.todo.is_empty() && found.warnings.len() == 2,
        "{found:?}"
    );
    assert!(found.warnings[1].contains("libsasl2-modules"), "{found:?}");
    assert!(
        fake.lines().is_empty(),
        "what does not run reads it when it starts"
    );
}

#[test]
fn a_relay_of_the_administrator_is_kept_in_a_copy() {
    let tree = node();
    let own = "relayhost = own.example.com\n";
    std::fs::write(tree.root().path(MAIN_CF), own).unwrap();
    apply_until_done(&tree, &Fake::default(), &site(false));
    assert_eq!(
        tree.root().read_text(&format!("{MAIN_CF}.last")).unwrap(),
        own
    );
}

/// [`site`] with a user, changed by `edit`.
fn site_with(edit: impl FnOnce(&mut NotifyConfig)) -> Site {
    let mut site = site(true);
    edit(&mut site.notify);
    site
}

/// The value that postfix uses, after the parameter of our own that it may refer to.
fn setting(tree: &Tree, name: &str) -> String {
    let value = maincf::value(&main_cf(tree), name).unwrap_or_default();
    match value.strip_prefix('$') {
        Some(parameter) => setting(tree, parameter),
        None => value,
    }
}

/// Applies the step, which must then be done; returns its warnings.
fn apply_with_warnings(tree: &Tree, fake: &Fake, site: &Site) -> String {
    let system = fake.on(tree.root());
    let step = MailRelayStep::new(site).unwrap();
    step.apply(&system).unwrap();
    let found = step.check(&system).unwrap();
    assert!(found.todo.is_empty(), "{found:?}");
    found.warnings.concat()
}

/// A node whose relay release 0.5.0 has set up.
fn upgraded_node() -> Tree {
    let tree = node();
    let text = "relayhost = [mail.example.com]:587\nsmtp_tls_security_level = encrypt\n";
    std::fs::write(tree.root().path(MAIN_CF), text).unwrap();
    tree
}

fn relay_showing(verdict: &str, names: &str) -> Fake {
    let certificate = format!("    {names}\nsha256 Fingerprint=AB:CD\n");
    Fake::default()
        .prints(
            "openssl s_client",
            &format!("Verify return code: {verdict}\n"),
        )
        .prints("openssl x509", &certificate)
}

#[test]
fn an_upgrade_pins_only_a_certificate_that_postfix_might_refuse() {
    for (verdict, names, level) in [
        (
            "0 (ok)",
            "DNS:a.example.com, DNS:mail.example.com",
            "secure",
        ),
        ("0 (ok)", "DNS:*.example.com", "secure"),
        (
            "0 (ok)",
            "DNS:*.com, DNS:mail.example.com.org",
            "fingerprint",
        ),
        ("10 (expired)", "DNS:mail.example.com", "fingerprint"),
    ] {
        let tree = upgraded_node();
        let warnings = apply_with_warnings(&tree, &relay_showing(verdict, names), &site(true));
        assert_eq!(setting(&tree, SECURITY_LEVEL), level, "{names}");
        assert_eq!(warnings.contains("= \"AB:CD\""), level == "fingerprint");

        // The relay is asked only once, or a forged certificate would be pinned later.
        let later = Fake::default();
        assert_eq!(apply_with_warnings(&tree, &later, &site(true)), warnings);
        assert!(later.lines().is_empty(), "{:?}", later.lines());
    }
}

#[test]
fn a_relay_that_is_down_during_the_upgrade_is_asked_again() {
    let tree = upgraded_node();
    let down = Fake::default().fails("openssl s_client", 1, "Connection refused");
    let warnings = apply_with_warnings(&tree, &down, &site(true));
    assert!(
        warnings.contains("still accepts any certificate"),
        "{warnings}"
    );
    assert_eq!(setting(&tree, SECURITY_LEVEL), "encrypt");

    apply_with_warnings(&tree, &relay_showing("18 (self-signed)", ""), &site(true));
    assert_eq!(setting(&tree, "smtp_tls_fingerprint_cert_match"), "AB:CD");
}

#[test]
fn a_pin_ends_with_another_relay_or_a_fingerprint_of_the_site() {
    let another = site_with(|notify| notify.relay_port = 2587);
    let given = site_with(|notify| notify.relay_fingerprint = Some("5A:5A".to_owned()));
    let pinned_node = || {
        let tree = upgraded_node();
        apply_with_warnings(&tree, &relay_showing("18 (self-signed)", ""), &site(true));
        tree
    };

    let tree = pinned_node();
    apply_until_done(&tree, &Fake::default(), &another);
    assert_eq!(setting(&tree, SECURITY_LEVEL), "secure");

    let tree = pinned_node();
    apply_until_done(&tree, &Fake::default(), &given);
    assert_eq!(setting(&tree, "smtp_tls_fingerprint_cert_match"), "5A:5A");
    apply_until_done(&tree, &Fake::default(), &site(true));
    assert_eq!(setting(&tree, SECURITY_LEVEL), "secure");
}

#[test]
fn the_sender_is_the_key_or_else_the_user_if_that_is_an_address() {
    let tree = node();
    for (from, user, wanted) in [
        (None, "me@example.org", "static:me@example.org"),
        (
            Some("it@example.org"),
            "me@example.org",
            "static:it@example.org",
        ),
        (None, "apikey", ""),
    ] {
        let site = site_with(|notify| {
            notify.from = from.map(str::to_owned);
            notify.relay_user = Some(user.to_owned());
        });
        apply_until_done(&tree, &Fake::default(), &site);
        assert_eq!(setting(&tree, SENDER_SETTING), wanted);
    }

    let tree = node();
    let without_relay = cias_site::testing::example_with("[notify]\nfrom = 'it@example.org'\n");
    apply_until_done(&tree, &Fake::default(), &without_relay);
    assert!(main_cf(&tree).starts_with(STOCK_MAIN_CF));
    assert_eq!(setting(&tree, SENDER_SETTING), "static:it@example.org");
}

#[test]
fn an_administrators_own_senders_and_authorities_stay() {
    for name in [SENDER_SETTING, "smtp_generic_maps"] {
        let tree = node();
        let own = format!("{name} = static:own@example.org\nsmtp_tls_CAfile = /etc/own.pem\n");
        std::fs::write(tree.root().path(MAIN_CF), &own).unwrap();
        let site = site_with(|notify| notify.from = Some("it@example.org".to_owned()));

        let warnings = apply_with_warnings(&tree, &Fake::default(), &site);
        assert!(warnings.contains(name), "{warnings}");
        let text = main_cf(&tree);
        assert!(text.starts_with(&own) && !text.contains("it@"), "{text}");
    }
}
