//! The options and questions about the names and addresses of the cluster and its nodes.

use anyhow::Result;
use cias_site::values;
use clap::Args;

use super::network::SiteAddresses;
use super::questions::{InitQuestion, Prompter};
use super::template::set_in_section;

const CLUSTER_QUESTION: InitQuestion = InitQuestion {
    option: "--cluster-name",
    prompt: "The cluster's name, which cannot change later",
    default: Some("DLLL-CIAS"),
};
const RANGE_QUESTION: InitQuestion = InitQuestion {
    option: "--addresses",
    prompt: "The servers' addresses, outside the router's DHCP pool",
    default: None,
};
const VIP_QUESTION: InitQuestion = InitQuestion {
    option: "--vip",
    prompt: "One more such address, at which you open the cluster",
    default: None,
};
const NAMES_QUESTION: InitQuestion = InitQuestion {
    option: "--names",
    prompt: "The first server's name, such as node01; the others count on from it",
    default: Some("pve1"),
};

/// The options of `init` for names and addresses.
#[derive(Args, Default)]
pub(crate) struct NameArgs {
    /// The cluster's name, which cannot change later [default: DLLL-CIAS; if asked: cluster]
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// The servers' addresses, such as 192.168.1.11..192.168.1.19 [default: see --gateway]
    ///
    /// Keep them and the VIP out of the router's DHCP pool.
    #[arg(long, value_name = "FIRST..LAST")]
    addresses: Option<String>,
    /// The Master's virtual address, at which you open the cluster [default: next to --addresses]
    #[arg(long, value_name = "ADDRESS", requires = "addresses")]
    vip: Option<String>,
    /// The first server's name, such as pve1 or node00, or a pattern such as pve{pos}-lab
    /// [default: pve1 with --addresses]
    #[arg(long, value_name = "NAME")]
    pub(crate) names: Option<String>,
}

pub(crate) struct NameAnswers {
    cluster: String,
    /// `None` if the nodes are named by rack, row and position.
    nodes: Option<NodeNames>,
}

pub(crate) struct NodeNames {
    pattern: String,
    first_number: u16,
}

impl NameArgs {
    /// Validates what does not depend on the gateway.
    pub(crate) fn validate(&self) -> Result<()> {
        CLUSTER_QUESTION.validate(self.cluster_name.as_deref(), values::cluster_name)?;
        RANGE_QUESTION.validate(self.addresses.as_deref(), cias_site::AddressRange::parse)?;
        VIP_QUESTION.validate(self.vip.as_deref(), values::address)?;
        NAMES_QUESTION.validate(self.names.as_deref(), NodeNames::parse)
    }

    /// Returns the names, and puts the range and the VIP into `addresses`. A script that asks for
    /// neither names nor a range gets rows and positions, as it did before there were ranges.
    pub(crate) fn resolve(
        &self,
        questions: &Prompter,
        addresses: &mut SiteAddresses,
    ) -> Result<NameAnswers> {
        let has_range = self.addresses.is_some()
            || self.names.is_some()
            || (questions.is_interactive() && !addresses.fits_original_plan());

        let mut nodes = None;
        if has_range {
            self.choose_addresses(questions, addresses)?;
            nodes =
                Some(questions.answer(&NAMES_QUESTION, self.names.as_deref(), NodeNames::parse)?);
        }
        let cluster = questions.answer(
            &questions.proposing(CLUSTER_QUESTION, Some("cluster")),
            self.cluster_name.as_deref(),
            values::cluster_name,
        )?;
        Ok(NameAnswers { cluster, nodes })
    }

    fn choose_addresses(&self, questions: &Prompter, addresses: &mut SiteAddresses) -> Result<()> {
        let suggestion = addresses.suggested_range().to_string();
        let question = InitQuestion {
            default: Some(&suggestion),
            ..RANGE_QUESTION
        };
        let range = questions.answer(&question, self.addresses.as_deref(), |text| {
            addresses.parse_range(text)
        })?;

        let suggestion = addresses.suggested_vip(range).map(|vip| vip.to_string());
        let question = InitQuestion {
            default: suggestion.as_deref(),
            ..VIP_QUESTION
        };
        let vip = questions.answer(&question, self.vip.as_deref(), |text| {
            let vip = values::address(text)?;
            if addresses.is_free(vip, range) {
                return Ok(vip);
            }
            let lan = addresses.lan();
            Err(format!(
                "an address in {lan} that is neither the gateway's nor in {range}"
            ))
        })?;

        addresses.choose(range, vip);
        Ok(())
    }
}

impl NameAnswers {
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let mut site = set_in_section(site, "site", "cluster_name", &self.cluster);
        if let Some(names) = &self.nodes {
            site = set_in_section(&site, "nodes", "name_pattern", &names.pattern);
            if names.first_number != 1 {
                site = set_in_section(
                    &site,
                    "nodes",
                    "first_number",
                    i64::from(names.first_number),
                );
            }
        }
        site
    }
}

impl NodeNames {
    /// Parses a pattern, or the first name. A name without a number gets one.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.contains('{') {
            return Ok(Self {
                pattern: values::name_pattern(text)?,
                first_number: 1,
            });
        }

        values::node_name(text)?;
        let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
        let digits = &text[stem.len()..];
        let field = match digits.len() {
            0 | 1 => "{pos}",
            2 => "{pos:02}",
            3 => "{pos:03}",
            _ => return Err("a name that ends in at most three digits".to_owned()),
        };
        Ok(Self {
            pattern: values::name_pattern(&[stem, field].concat())?,
            first_number: digits.parse().unwrap_or(1),
        })
    }
}
