//! The node's real postfix sends through a strict relay: a second service of that postfix on
//! loopback, which has a self-signed certificate, accepts one sender, and discards each mail.

use anyhow::Result;
use toml_edit::{DocumentMut, value};

use crate::rack::Rack;

const START_RELAY: &str = r"cd /etc/postfix &&
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=relay.test \
        -addext subjectAltName=DNS:relay.test -keyout relay.key -out relay.pem &&
    echo '!/^alerts@office.example$/ 553 not your sender' >senders &&
    echo 127.0.0.1:2587 inet n - n - - smtpd -o myhostname=relay.test -o content_filter=discard: \
        -o smtpd_tls_security_level=encrypt -o smtpd_tls_cert_file=$PWD/relay.pem -o smtpd_tls_key_file=$PWD/relay.key \
        -o smtpd_relay_restrictions=permit_mynetworks,reject -o mynetworks=127.0.0.0/8 \
        -o smtpd_sender_restrictions=regexp:$PWD/senders >>master.cf &&
    mkdir -p /var/spool/postfix/etc &&
    echo 127.0.0.1 relay.test other.test | tee -a /etc/hosts >>/var/spool/postfix/etc/hosts &&
    postconf -e smtp_host_lookup=native && postfix reload";

const PRINT_FINGERPRINT: &str =
    "openssl x509 -in /etc/postfix/relay.pem -noout -fingerprint -sha256 | cut -d= -f2";

const TRUST_CERTIFICATE: &str =
    "mkdir -p /etc/ssl/certs && cat /etc/postfix/relay.pem >>/etc/ssl/certs/ca-certificates.crt";

/// Gives `main.cf` the level of release 0.5.0, and runs the steps as an upgrade does.
const UPGRADE: &str = "postconf -e smtp_tls_security_level=encrypt && cias run";

/// Proxmox VE names a sender of its own, as here.
const SEND_AS_PROXMOX: &str = "echo Subject: backup | sendmail -f root backup@example.com";

const TEST: &str = "cias notify test";
const IS_REFUSAL_REPORTED: &str = "cias doctor | grep 'alarm by mail was refused'";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let node = &rack.servers[0];
    node.run(START_RELAY)?;
    let fingerprint = node.run(PRINT_FINGERPRINT)?;
    let mut site = rack.site.clone();
    site["site"]["secrets"]["relay_password"] = value("made-up");
    site["notify"]["relay"] = value("relay.test");
    site["notify"]["relay_port"] = value(2587);
    site["notify"]["relay_user"] = value("alerts@office.example");
    apply(rack, &site)?;
    require_unverified(rack)?;

    rack.retry(|| node.run_expecting(UPGRADE, 0, &["has pinned it", &fingerprint]))?;
    require_accepted(rack)?;
    node.run(SEND_AS_PROXMOX)?;
    rack.wait_on(
        0,
        "{ cat /var/log/mail.log || journalctl; } | grep 'to=<backup@example.com>, relay=relay.test.*status=sent'",
    )?;

    node.run(TRUST_CERTIFICATE)?;
    rack.wait_on(0, UPGRADE)?;
    node.assert_output("postconf -h smtp_tls_security_level", "secure")?;
    require_accepted(rack)?;

    site["notify"]["relay"] = value("other.test");
    apply(rack, &site)?;
    require_unverified(rack)?;
    site["notify"]["relay_fingerprint"] = value(["5A"; 32].join(":"));
    apply(rack, &site)?;
    require_unverified(rack)?;

    site["notify"]["relay_fingerprint"] = value(fingerprint);
    refused_sender_is_reported(rack, &site)
}

fn refused_sender_is_reported(rack: &Rack, site: &DocumentMut) -> Result<()> {
    let node = &rack.servers[0];
    let mut wrong = site.clone();
    wrong["notify"]["from"] = value("another@office.example");
    apply(rack, &wrong)?;
    node.run("postsuper -d ALL")?;
    for _ in 0..2 {
        node.run_expecting(TEST, 1, &["553", "not your sender", "set notify.from"])?;
        rack.wait_on(0, IS_REFUSAL_REPORTED)?;
    }

    apply(rack, site)?;
    require_accepted(rack)?;
    rack.wait_on(0, &format!("! {IS_REFUSAL_REPORTED}"))
}

fn apply(rack: &Rack, site: &DocumentMut) -> Result<()> {
    rack.servers[0].write_file("/root/new.toml", 0o600, site.to_string())?;
    rack.servers[0].run("cias site apply /root/new.toml --yes")?;
    Ok(())
}

fn require_accepted(rack: &Rack) -> Result<()> {
    let text = rack.servers[0].run_expecting(TEST, 0, &[": taken: 250 "])?;
    rack.note(&text);
    Ok(())
}

fn require_unverified(rack: &Rack) -> Result<()> {
    let text = rack.servers[0].run_expecting(TEST, 6, &["set notify.relay_fingerprint"])?;
    rack.note(&text);
    Ok(())
}
