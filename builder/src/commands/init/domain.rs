//! The DNS domain of a new site.

use anyhow::Result;
use cias_platform::installer;
use cias_site::values;

use super::args::InitArgs;
use super::questions::{InitQuestion, Prompter};
use crate::source::site_fit::SiteTarget;

/// Reserved for private networks (RFC 8375).
const PRIVATE_DOMAIN: &str = "home.arpa";

/// Reserved for examples (RFC 2606), so it has no hosts that a gateway VM could hide.
const EXAMPLE_DOMAIN: &str = "example.com";

/// The first labels of domains at which anybody can have a mailbox. Many have one in each country.
const MAIL_PROVIDERS: &str = "126 163 aol att btinternet comcast fastmail free gmail gmx googlemail \
    hey hotmail icloud libero live mac mail mailbox me msn naver orange outlook pm posteo proton \
    protonmail qq seznam t-online tuta tutanota verizon web yahoo yandex ymail zoho";

/// The domain that is given or chosen. A gateway VM serves it, and may hide the user's other hosts
/// in it. A script may add that VM to the file later, and nobody confirms a script's domain.
pub(super) fn resolve(
    questions: &Prompter,
    args: &InitArgs,
    mail: &str,
    has_gateway_vm: bool,
    target: &SiteTarget,
) -> Result<String> {
    let given = args.domain.as_deref();
    let proposal = propose(mail, has_gateway_vm || !questions.is_interactive());
    let question = InitQuestion {
        option: "--domain",
        prompt: if has_gateway_vm {
            "A DNS domain for the gateway VM to serve, without other hosts, which cannot change later"
        } else {
            "The DNS domain of the nodes, which cannot change later"
        },
        default: Some(&proposal),
    };
    // Only the installer that takes an answer file accepts a domain of one label.
    if installer::of(target.family.platform()).takes_answer_file {
        questions.answer(&question, given, values::node_domain)
    } else {
        questions.answer(&question, given, values::domain)
    }
}

/// The domain of `mail` or one below it, if that seems to be the user's own.
fn propose(mail: &str, wants_subdomain: bool) -> String {
    let (_, domain) = mail.rsplit_once('@').unwrap_or_default();
    let Ok(domain) = values::domain(domain) else {
        return PRIVATE_DOMAIN.to_owned();
    };

    let (label, _) = domain.split_once('.').unwrap_or_default();
    if MAIL_PROVIDERS.split(' ').any(|provider| provider == label) {
        PRIVATE_DOMAIN.to_owned()
    } else if wants_subdomain && domain != EXAMPLE_DOMAIN {
        format!("cluster.{domain}")
    } else {
        domain
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_domain_of_the_users_own_is_proposed() {
        for (mail, wants_subdomain, wanted) in [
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
            assert_eq!(super::propose(mail, wants_subdomain), wanted, "{mail}");
        }
    }
}
