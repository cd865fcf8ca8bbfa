//! The DNS domain that a new site gets unless the user names one. Pure.

use cias_site::values;

/// Reserved for private networks (RFC 8375).
const PRIVATE_DOMAIN: &str = "home.arpa";

/// Reserved for examples (RFC 2606), so it has no hosts that a gateway VM could hide.
const EXAMPLE_DOMAIN: &str = "example.com";

/// The first labels of domains at which anybody can have a mailbox. Many have one in each country.
const MAIL_PROVIDERS: &str = "126 163 aol att btinternet comcast fastmail free gmail gmx googlemail \
    hey hotmail icloud libero live mac mail mailbox me msn naver orange outlook pm posteo proton \
    protonmail qq seznam t-online tuta tutanota verizon web yahoo yandex ymail zoho";

/// The domain of `mail`, if that seems to be the user's own. A gateway VM answers for all names in
/// the nodes' domain, and would hide the user's other hosts, so it gets one below that.
pub(super) fn propose(mail: &str, has_gateway_vm: bool) -> String {
    let (_, domain) = mail.rsplit_once('@').unwrap_or_default();
    let Ok(domain) = values::domain(domain) else {
        return PRIVATE_DOMAIN.to_owned();
    };

    let (label, _) = domain.split_once('.').unwrap_or_default();
    if MAIL_PROVIDERS.split(' ').any(|provider| provider == label) {
        PRIVATE_DOMAIN.to_owned()
    } else if has_gateway_vm && domain != EXAMPLE_DOMAIN {
        format!("cluster.{domain}")
    } else {
        domain
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_domain_of_the_users_own_is_proposed() {
        for (mail, has_gateway_vm, wanted) in [
            ("ops@Office.example", false, "office.example"),
            ("ops@office.example", true, "cluster.office.example"),
            ("ops@example.com", true, "example.com"),
            ("me@gmail.com", false, "home.arpa"),
            ("me@yahoo.co.uk", true, "home.arpa"),
            ("me@gmail-fans.example", false, "gmail-fans.example"),
            ("root@pve", false, "home.arpa"),
            ("root@domain.tld", false, "home.arpa"),
            ("", false, "home.arpa"),
        ] {
            assert_eq!(super::propose(mail, has_gateway_vm), wanted, "{mail}");
        }
    }
}
