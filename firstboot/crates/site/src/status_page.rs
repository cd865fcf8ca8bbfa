//! `[status_page]`: whether the nodes serve the status page, and to whom.

use serde::Serialize;

use super::read::node_network;
use super::reader::TableReader;
use super::schema::Effect::AtOnce;
use super::schema::declare;
use super::{Network, Site, values};

/// The TCP port on which every node serves the status page.
pub const STATUS_PAGE_PORT: u16 = 8007;

/// `[status_page]`
#[derive(Clone, Debug, Serialize)]
pub struct StatusPageConfig {
    pub enable: bool,
    /// Who may open the page and the web view of `MooseFS`, besides the nodes.
    pub admin_networks: Vec<Network>,
}

impl StatusPageConfig {
    pub(super) fn is_default(&self) -> bool {
        self.enable && self.admin_networks.is_empty()
    }
}

impl Site {
    /// The networks from which the status page may be opened: the nodes' and the administrators'.
    pub fn status_page_networks(&self) -> Vec<Network> {
        let mut networks = vec![node_network(self.network.lan, self.network.founder)];
        networks.extend(&self.status_page.admin_networks);
        networks
    }
}

pub(super) fn read(section: &TableReader, enrol_port: u16) -> StatusPageConfig {
    // A site that gave the page's port to the enrolment service keeps it, and has no page.
    let is_port_free = enrol_port != STATUS_PAGE_PORT;
    let enable = declare(section, "enable", AtOnce)
        .means(
            "whether every node serves the [status page](status-page.md); by default it does, \
             unless `enrol.port` is 8007",
        )
        .flag_or(is_port_free);
    if enable && !is_port_free {
        section.report_problem(
            "enable",
            format!("enrol.port has the page's TCP port {STATUS_PAGE_PORT}"),
            "choose another enrol.port, such as 7322",
        );
    }

    StatusPageConfig {
        enable,
        admin_networks: declare(section, "admin_networks", AtOnce)
            .means(
                "who sees all of the status page without its token, and may open the MooseFS web \
                 view; `init` asks for it",
            )
            .list(values::client_network),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::example_with;

    #[test]
    fn the_page_is_open_to_the_nodes_and_the_administrators_but_not_to_guests() {
        let site = example_with("[status_page]\nadmin_networks = [\"192.0.2.7\"]\n");
        let networks = site.status_page_networks();
        let is_allowed = |address: [u8; 4]| {
            networks
                .iter()
                .any(|network| network.contains(address.into()))
        };

        assert!(is_allowed([10, 254, 1, 7]) && is_allowed([192, 0, 2, 7]));
        assert!(!is_allowed([10, 0, 1, 1]) && !is_allowed([192, 0, 2, 8]));
    }

    #[test]
    fn the_enrolment_service_keeps_a_port_that_it_has() {
        assert!(example_with("").status_page.enable);
        assert!(!example_with("[enrol]\nport = 8007\n").status_page.enable);
    }
}
