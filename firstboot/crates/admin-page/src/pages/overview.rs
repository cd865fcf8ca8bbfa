//! The first page: whether the gateway is fine, what it has, and what has changed.

use anyhow::Result;
use cias_gateway::appliance::leases;
use cias_gateway::change::GatewayStatus;
use cias_web::Response;
use minijinja::context;
use minijinja::value::Serde;

use super::versions;
use crate::certificate_state::CertificateState;
use crate::tables::ENTRY_TABLES;
use crate::visit::Visit;

const MAX_SHOWN_WARNINGS: usize = 10;

pub(super) fn show(visit: &Visit) -> Result<Response> {
    let root = &visit.server.root;
    let snapshot = &visit.snapshot;
    let router = &snapshot.router;

    let mut counts = Vec::new();
    for table in ENTRY_TABLES {
        let entries = snapshot.listing(table);
        counts.push(context! {
            table => Serde(&table),
            total => entries.len(),
            expired => entries.iter().filter(|entry| entry.is_expired).count(),
            disabled => entries.iter().filter(|entry| !entry.is_enabled).count(),
        });
    }

    let certificates = router
        .uses_certificates()
        .then(|| CertificateState::current(visit));
    let (certificate_problems, uncovered) = match certificates {
        None => (Vec::new(), Vec::new()),
        Some(Ok(state)) => (state.problems(), state.uncovered_names(router)),
        Some(Err(message)) => (vec![message], Vec::new()),
    };

    let warnings: Vec<&String> = snapshot.warnings.iter().take(MAX_SHOWN_WARNINGS).collect();
    let values = context! {
        counts => Serde(&counts),
        uncovered => Serde(&uncovered),
        certificate_problems => Serde(&certificate_problems),
        warnings => Serde(&warnings),
        warning_count => snapshot.warnings.len(),
        problem => Serde(GatewayStatus::read(root)?.problem),
        lease_count => leases::list(root)?.len(),
        versions => versions::summaries(visit)?,
        master_ports => Serde(&snapshot.master_ports),
        lan_address => Serde(&router.lan.address.address),
        upstream_router => Serde(&router.wan.gateway),
        node_address => Serde(&router.external.pve),
        nas_address => Serde(&router.external.nas),
        vm_addresses => Serde(router.external.vm.iter().collect::<Vec<_>>()),
        admin_networks => Serde(&router.lists.admin),
    };
    visit.render("overview.html", values)
}
