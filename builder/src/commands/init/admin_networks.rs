//! Who may open the status page and the `MooseFS` web view of a new site.

use anyhow::Result;
use cias_site::{Network, values};
use toml_edit::Array;

use super::network::SiteAddresses;
use super::questions::{InitQuestion, Prompter};
use super::template::replace_line;
use super::workstation;

const QUESTION: InitQuestion = InitQuestion {
    option: "--admin-networks",
    prompt: "The administrators' addresses or networks, for the status page",
    default: Some("none"),
};

pub(crate) fn validate(given: Option<&str>) -> Result<()> {
    QUESTION.validate(given, parse)
}

/// Only the workstation's own address is proposed, because any network may hold guests.
pub(crate) fn resolve(
    questions: &Prompter,
    given: Option<&str>,
    addresses: &SiteAddresses,
    uses_moosefs: bool,
) -> Result<Vec<Network>> {
    let own = workstation::address_towards(addresses.router());
    let own = own.map_or_else(|| "none".to_owned(), |address| address.to_string());
    let view = if uses_moosefs {
        " and MooseFS's view"
    } else {
        ""
    };
    let question = InitQuestion {
        prompt: &[QUESTION.prompt, view].concat(),
        ..QUESTION
    };
    let question = questions.proposing(question, Some(&own));
    questions.answer(&question, given, parse)
}

fn parse(text: &str) -> Result<Vec<Network>, String> {
    if text == "none" {
        return Ok(Vec::new());
    }
    text.split(',')
        .map(|item| values::client_network(item.trim()))
        .collect()
}

/// Replaces the example in the site file `site` with `networks`.
pub(crate) fn apply_to(site: &str, networks: &[Network]) -> String {
    let list: Array = networks.iter().map(ToString::to_string).collect();
    replace_line(
        site,
        "#~ admin_networks = ",
        &format!("admin_networks = {list}"),
    )
}
