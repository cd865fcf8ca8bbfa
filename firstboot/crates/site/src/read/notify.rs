//! Reads `[notify]`.

use super::general::{SecretsFile, check_not_in_both_files};
use crate::reader::TableReader;
use crate::schema::Effect::AtOnce;
use crate::schema::declare;
use crate::{NotifyConfig, values};

/// SMTP with implicit TLS (RFC 8314).
const IMPLICIT_TLS_PORT: u16 = 465;

const EXAMPLE_FINGERPRINT: &str = "5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A:5A";

const WEBHOOK_FORMATS: &[&str] = &["json", "discord", "slack", "gotify", "ntfy"];

pub(super) fn webhook(section: &TableReader) -> Option<String> {
    declare(section, "webhook", AtOnce)
        .means("a URL to which alarms are also posted")
        .confidential_text(values::url)
}

pub(super) fn notify(section: &TableReader, secrets_file: Option<&SecretsFile>) -> NotifyConfig {
    let external_webhook = secrets_file.and_then(|secrets_file| secrets_file.webhook.clone());
    check_not_in_both_files(
        section,
        "webhook",
        secrets_file.filter(|_| external_webhook.is_some()),
    );

    let relay_user = declare(section, "relay_user", AtOnce)
        .means("user name for the relay, if it needs a login")
        .text(values::relay_user);
    let relay_port = declare(section, "relay_port", AtOnce)
        .means("TCP port of the relay. Use 587 and not 465, because the nodes use STARTTLS")
        .number_or(25, 1..=65535);
    if relay_port == IMPLICIT_TLS_PORT {
        section.report(
            "relay_port",
            relay_port,
            "587 with relay_tls = \"required\": the nodes use STARTTLS, which port 465 does not \
             accept",
        );
    }

    // TLS is required by default if there is a user, so that no password is sent in the clear.
    let default_tls = if section.has("relay_user") || section.has("relay_fingerprint") {
        "required"
    } else {
        "may"
    };

    NotifyConfig {
        relay_user,
        relay_port,
        mail: declare(section, "mail", AtOnce)
            .means("where alarms are mailed; by default `site.mail`")
            .text(values::mail_or_local),
        relay: declare(section, "relay", AtOnce)
            .means("mail relay; without one, the nodes deliver mail themselves")
            .text(values::host),
        relay_tls: declare(section, "relay_tls", AtOnce)
            .means(
                "none: unencrypted; may: encrypted if the relay supports it; required: encrypted \
                 and verified, or not sent (the default with a user or a fingerprint)",
            )
            .text_or(default_tls, values::one_of(&["none", "may", "required"])),
        relay_fingerprint: declare(section, "relay_fingerprint", AtOnce)
            .means(
                "the only certificate that the relay may show; without it, a known authority must \
                 vouch for the relay's name",
            )
            .since("0.6.0")
            .with_example(EXAMPLE_FINGERPRINT)
            .text(values::certificate_fingerprint),
        from: declare(section, "from", AtOnce)
            .means(
                "sender of all mail, also Proxmox's; by default `relay_user` if that is an \
                 address, else root",
            )
            .since("0.6.0")
            .text(values::mail),
        webhook: external_webhook.or_else(|| webhook(section)),
        webhook_format: declare(section, "webhook_format", AtOnce)
            .means(
                "the [service behind the webhook](../how-to/get-alerts.md#webhooks); by default \
                 `json`, unless the URL is Discord's or Slack's",
            )
            .text(values::one_of(WEBHOOK_FORMATS)),
    }
}
