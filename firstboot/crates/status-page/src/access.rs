//! Who may connect to the page, and who may see all of it. Pure.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use cias_web::Request;
use ipnet::Ipv4Net;

use crate::readings::PageSettings;
use crate::token::PageToken;

const TOKEN_COOKIE: &str = "cias_status_token";
const COOKIE_SECONDS: u32 = 365 * 24 * 3600;

/// What a request has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
    /// The right token, or an address in `status_page.admin_networks`.
    Valid,
    /// Another token, such as the one from before `cias rotate`.
    Wrong,
    Missing,
}

#[derive(Default)]
pub(crate) struct AccessList {
    networks: Vec<Ipv4Net>,
    admin_networks: Vec<Ipv4Net>,
    /// These are refused even inside `networks`.
    nat_addresses: Vec<Ipv4Addr>,
    token: Option<PageToken>,
}

impl AccessList {
    pub(crate) fn new(settings: PageSettings, token: Option<PageToken>) -> Result<Self> {
        let parse = |networks: Vec<(Ipv4Addr, u8)>| -> Result<Vec<Ipv4Net>, _> {
            let networks = networks.into_iter();
            networks.map(|it| Ipv4Net::new(it.0, it.1)).collect()
        };
        let mut networks = parse(settings.networks)?;
        // A member may have an address that was given by hand, or by an earlier site file.
        networks.extend(settings.members.iter().map(|it| Ipv4Net::from(it.address)));

        Ok(Self {
            networks,
            admin_networks: parse(settings.admin_networks)?,
            nat_addresses: settings.nat_addresses,
            token,
        })
    }

    pub(crate) fn may_connect(&self, peer: IpAddr) -> bool {
        peer.is_loopback() || self.is_in(&self.networks, peer)
    }

    fn is_in(&self, networks: &[Ipv4Net], peer: IpAddr) -> bool {
        let IpAddr::V4(peer) = peer else {
            return false;
        };
        let is_listed = networks.iter().any(|network| network.contains(&peer));
        is_listed && !self.nat_addresses.contains(&peer)
    }

    pub(crate) fn credential_of(&self, request: &Request) -> Credential {
        let query = request.query();
        let authorization = request.header("authorization");
        let given = [
            query.get("token"),
            authorization.and_then(|it| it.strip_prefix("Bearer ")),
            request.cookie(TOKEN_COOKIE),
        ];

        let has_token = given.iter().flatten().any(|it| self.is_token(it));
        if has_token || self.is_in(&self.admin_networks, request.peer().ip()) {
            Credential::Valid
        } else if given.iter().any(Option::is_some) {
            Credential::Wrong
        } else {
            Credential::Missing
        }
    }

    /// The cookie by which a browser keeps the token of the link that it has opened.
    pub(crate) fn cookie_for(&self, request: &Request) -> Option<String> {
        let query = request.query();
        let token = query.get("token").filter(|it| self.is_token(it))?;
        Some(format!(
            "{TOKEN_COOKIE}={token}; Max-Age={COOKIE_SECONDS}; Path=/; HttpOnly; SameSite=Lax"
        ))
    }

    fn is_token(&self, given: &str) -> bool {
        self.token.as_ref().is_some_and(|it| it.matches(given))
    }
}
