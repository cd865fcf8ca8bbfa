//! The options and questions about the LAN's VLAN, name servers and time servers.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_site::values::{self, Validated};
use clap::Args;
use toml_edit::Value;

use super::questions::{InitQuestion, Prompter};

const VLAN_QUESTION: InitQuestion = InitQuestion {
    option: "--vlan",
    prompt: "The LAN's VLAN if it is tagged, which cannot change later",
    default: Some("none"),
};
const NTP_QUESTION: InitQuestion = InitQuestion {
    option: "--ntp",
    prompt: "The time servers, with commas between them",
    default: Some("default"),
};

#[derive(Args, Default)]
pub(crate) struct LanArgs {
    /// The LAN's VLAN if the switch carries it tagged, or none; it is permanent [default: none]
    #[arg(long, value_name = "ID")]
    vlan: Option<String>,
    /// One to three name servers, with commas between them [default: the gateway]
    #[arg(long, value_name = "LIST")]
    pub(super) dns: Option<String>,
    /// Time servers, with commas between them, or default for Debian's pool
    #[arg(long, value_name = "LIST")]
    ntp: Option<String>,
}

impl LanArgs {
    /// The keys of `[network]` to set, behind this `router`.
    pub(super) fn resolve(
        &self,
        questions: &Prompter,
        router: Ipv4Addr,
    ) -> Result<Vec<(&'static str, Value)>> {
        let router = router.to_string();
        let dns_question = InitQuestion {
            option: "--dns",
            prompt: "The name servers, with commas between them",
            default: Some(&router),
        };
        let vlan = questions.answer(&VLAN_QUESTION, self.vlan.as_deref(), parse_vlan)?;
        let dns = questions.answer(&dns_question, self.dns.as_deref(), parse_name_servers)?;
        let ntp = questions.answer(&NTP_QUESTION, self.ntp.as_deref(), parse_time_servers)?;

        let mut keys = vec![("dns", dns)];
        keys.extend(vlan.map(|id| ("vlan", id.into())));
        keys.extend(ntp.map(|list| ("ntp", list)));
        Ok(keys)
    }
}

fn parse_vlan(text: &str) -> Validated<Option<i64>> {
    match text.parse() {
        Ok(id @ 1..=4094) => Ok(Some(id)),
        _ if text == "none" => Ok(None),
        _ => Err("a number from 1 to 4094, or none".to_owned()),
    }
}

fn parse_name_servers(text: &str) -> Validated<Value> {
    if text.split(',').count() > 3 {
        return Err("at most three addresses".to_owned());
    }
    let parse = |item: &str| Ok(values::address(item.trim())?.to_string());
    text.split(',').map(parse).collect()
}

fn parse_time_servers(text: &str) -> Validated<Option<Value>> {
    // Both words would pass for host names.
    if ["default", "none"].contains(&text) {
        return Ok(None);
    }
    let servers = text.split(',').map(|item| values::time_server(item.trim()));
    servers.collect::<Validated<_>>().map(Some)
}
