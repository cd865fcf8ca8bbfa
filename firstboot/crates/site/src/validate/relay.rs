//! Checks the mail relay: a user and a password belong together, and are sent only over TLS.

use super::SiteValidator;

impl SiteValidator<'_> {
    /// A user needs a relay, a password and TLS.
    pub(super) fn check_mail_relay(&self) {
        let notify = &self.site.notify;
        let user_key = "notify.relay_user";
        let tls_key = "notify.relay_tls";
        if notify.relay_fingerprint.is_some()
            && (notify.relay.is_none() || notify.relay_tls != "required")
        {
            self.findings.report_problem(
                "notify.relay_fingerprint",
                "it needs notify.relay, with relay_tls = \"required\"",
                "set those, or remove the fingerprint",
            );
        }
        if self.findings.has_error(user_key) {
            return;
        }

        // An empty password means that one is set but could not be read.
        let password = self.site.secrets.relay_password.as_deref();
        match (&notify.relay_user, password) {
            (Some(_), None) => {
                self.report_half_of_pair(user_key, "it needs site.secrets.relay_password");
            }
            (None, Some(password)) if !password.is_empty() => {
                self.report_half_of_pair(user_key, "site.secrets.relay_password needs this key");
            }
            _ => {}
        }

        if notify.relay_user.is_none() {
            return;
        }

        if notify.relay.is_none() && !self.findings.has_error("notify.relay") {
            self.findings.report_problem(
                user_key,
                "it needs notify.relay",
                "name the relay that knows this user, or remove the user",
            );
        }
        if notify.relay_tls != "required" && !self.findings.has_error(tls_key) {
            let found = format!("{:?} beside relay_user", notify.relay_tls);
            let wanted = "\"required\", or no relay_user: no password is sent without TLS";
            self.findings.report(tls_key, found, wanted);
        }
    }
}
