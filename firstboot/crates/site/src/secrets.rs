//! The one list of a site's secret values, which serialising the site leaves out.

use serde_json::json;

use crate::proxmox::SUBSCRIPTIONS;
use crate::redact::secret_part_of_url;
use crate::{Site, SiteSecrets};

#[derive(Default)]
pub(crate) struct SecretValues {
    /// What no log may show.
    pub(crate) hidden: Vec<String>,
    /// What shows a change, by [`crate::schema::SiteKey::change_name`]. Nodes of different releases
    /// compare checksums of these texts, so their spelling must never change.
    pub(crate) compared: Vec<(&'static str, String)>,
}

impl SecretValues {
    pub(crate) fn of(site: &Site) -> Self {
        // Naming each field makes the compiler ask for a new one.
        let SiteSecrets {
            key,
            join_key,
            join_key_public,
            enrol_host_key,
            enrol_host_key_public,
            vrrp_password,
            relay_password,
            gateway_password_hash,
            disk_key,
            storage,
            api_user,
            http_proxy,
            subscription,
            is_placeholder: _,
        } = &site.secrets;
        let mut all = Self::default();

        all.add(
            "site.root_password_hash",
            Some(&site.site.root_password_hash),
        );
        all.add("site.secrets.relay_password", relay_password.as_ref());
        all.add(
            "site.secrets.gateway_password_hash",
            gateway_password_hash.as_ref(),
        );
        all.add("site.secrets.disk_key", disk_key.as_ref().or(Some(key)));

        // A node drops the join key once it has joined, so the public halves stand for the pairs.
        let rotated = format!("{key}{join_key_public}{enrol_host_key_public}{vrrp_password}");
        all.compare("site.secrets", rotated);
        all.hide([key, join_key, enrol_host_key, vrrp_password]);

        all.compare("site.secrets.storage", json!(storage).to_string());
        all.hide(storage.values().map(|secret| &secret.value));
        all.compare("site.secrets.api_user", json!(api_user).to_string());
        all.hide(api_user.values());
        all.compare(SUBSCRIPTIONS, json!(subscription).to_string());
        all.hide(subscription.values());

        all.add("site.secrets.http_proxy", http_proxy.as_ref());
        let login = http_proxy.as_ref().and_then(|url| url.split_once('@'));
        let password = login.and_then(|(start, _)| start.splitn(3, ':').nth(2));
        all.hide(&password.map(str::to_owned));

        let webhook = site.notify.webhook.as_deref();
        all.compare("notify.webhook", webhook.unwrap_or_default().to_owned());
        all.hide(&webhook.and_then(secret_part_of_url));
        let download = site.gateway.as_ref().and_then(|it| it.download.as_ref());
        all.hide(&download.and_then(|it| secret_part_of_url(&it.url)));

        let hook_files: Vec<String> = site.hooks.iter().map(|it| it.embedded.encode()).collect();
        all.compare("hook.embedded", hook_files.join("\n"));
        all
    }

    /// Adds a secret that is compared and hidden as a whole.
    fn add(&mut self, change_name: &'static str, value: Option<&String>) {
        self.compare(change_name, value.cloned().unwrap_or_default());
        self.hide(value);
    }

    fn compare(&mut self, change_name: &'static str, text: String) {
        self.compared.push((change_name, text));
    }

    fn hide<'a>(&mut self, values: impl IntoIterator<Item = &'a String>) {
        self.hidden.extend(values.into_iter().cloned());
    }
}
