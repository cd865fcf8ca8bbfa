//! Decides from a join request and what the Master knows whether the server is admitted now. No
//! I/O.

use cias_cluster::enrol::keys::PublicKey;
use cias_cluster::enrol::policy::{self, EnrolmentState, PolicyVerdict};
use cias_cluster::enrol::protocol::{JoinRequest, PROTOCOL_VERSION};
use cias_cluster::enrol::site_tag;
use cias_election::founder::ledger::{Ledger, LedgerEntry};
use cias_platform::cluster::ClusterStack;
use cias_platform::cluster::members::{ClusterCapacity, Members, capacity_for};
use cias_site::{Site, describe_value};

/// What the Master knows.
pub(crate) struct AdmissionContext<'a> {
    pub(crate) site: &'a Site,
    pub(crate) stack: &'static ClusterStack,
    /// The Master's own version of Proxmox VE.
    pub(crate) pve_version: Option<&'a str>,
    /// `None` if the cluster file system is not mounted.
    pub(crate) members: Option<&'a Members>,
    pub(crate) ledger: &'a Ledger,
    pub(crate) enrolment: &'a EnrolmentState,
    /// When the node asked, in Unix time.
    pub(crate) requested_at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdmissionRefusal {
    /// A keyword for the reason, used in the log and to deduplicate mails.
    pub(crate) kind: &'static str,
    pub(crate) reason: String,
    /// Asking again is useless.
    pub(crate) is_final: bool,
    /// The request is to be stored for an administrator's approval.
    pub(crate) needs_approval: bool,
}

impl AdmissionRefusal {
    pub(crate) fn temporary(kind: &'static str, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
            is_final: false,
            needs_approval: false,
        }
    }

    fn permanent(kind: &'static str, reason: impl Into<String>) -> Self {
        Self {
            is_final: true,
            ..Self::temporary(kind, reason)
        }
    }
}

const REINSTALL_REMEDY: &str = "reinstall the node, by the entry for that in the boot menu of its install media: it then asks for a new identity";

/// Returns the server's entry in the ledger and its key if it may join, else the refusal.
pub(crate) fn decide_admission(
    request: &JoinRequest,
    context: &AdmissionContext,
) -> Result<(LedgerEntry, PublicKey), AdmissionRefusal> {
    check_compatibility(request, context)?;
    let entry = check_identity(request, context.ledger)?;
    let name = &entry.identity.name;
    if context
        .members
        .is_some_and(|members| members.is_online(name))
    {
        return Err(AdmissionRefusal::temporary(
            "online",
            format!(
                "the cluster sees {name} online already, and a machine in it has nothing to ask for: if this is another machine with the same \
                 NIC, one of the two must go; if it is {name} itself, `cias status` there shows how far it is"
            ),
        ));
    }

    let verdict = policy::apply_policy(
        context.site,
        context.enrolment,
        request.machine,
        &request.hardware,
        name,
        context.requested_at,
    )
    .map_err(|error| AdmissionRefusal::temporary("site", format!("{error:#}")))?;
    match verdict {
        PolicyVerdict::Passes => {}
        PolicyVerdict::Refused(kind, reason) => {
            return Err(AdmissionRefusal::temporary(kind, reason));
        }
        PolicyVerdict::NeedsApproval(reason) => {
            return Err(AdmissionRefusal {
                needs_approval: true,
                ..AdmissionRefusal::temporary("pending", reason)
            });
        }
    }

    if let Some(ClusterCapacity::Full(reason)) = context
        .members
        .map(|members| capacity_for(context.stack.size_limits, members, name))
    {
        return Err(AdmissionRefusal::temporary("full", reason));
    }

    let key = PublicKey::parse(&request.key).map_err(|found| {
        AdmissionRefusal::temporary(
            "key",
            format!(
                "the public key of the node's root is unusable ({found}): it must be one line \
                 with an ssh-rsa key of 2048 bits or more, or an ecdsa-sha2 key, without options; \
                 `ssh-keygen -t rsa -b 3072` makes one"
            ),
        )
    })?;
    Ok((entry, key))
}

/// Checks the versions of the protocol and of Proxmox VE, the site, and that the Master's cluster
/// has quorum.
fn check_compatibility(
    request: &JoinRequest,
    context: &AdmissionContext,
) -> Result<(), AdmissionRefusal> {
    if request.version != PROTOCOL_VERSION {
        return Err(AdmissionRefusal::temporary(
            "version",
            format!(
                "the node speaks version {} of the enrolment, wanted {PROTOCOL_VERSION}: use the same version of cias-firstboot on both",
                request.version
            ),
        ));
    }

    let own_tag = site_tag(&context.site.secrets.key).map_err(|error| {
        AdmissionRefusal::temporary(
            "site",
            format!("the Master cannot tell its own site: {error:#}"),
        )
    })?;
    if request.site_tag != own_tag {
        return Err(AdmissionRefusal::permanent(
            "site",
            format!(
                "the node is of another site, though it has this one's join key: found the tag {}, wanted {}: install it from this site's image",
                describe_value(&request.site_tag.chars().take(8).collect::<String>()),
                describe_value(&own_tag.chars().take(8).collect::<String>())
            ),
        ));
    }

    let accepts = |own| {
        context
            .stack
            .driver
            .accepts_version(own, &request.pve_version)
    };
    if !context.pve_version.is_some_and(accepts) {
        return Err(AdmissionRefusal::temporary(
            "release",
            format!(
                "the node has Proxmox VE {}, wanted {} as on the Master: bring both to the same version, the older one first",
                describe_value(&request.pve_version),
                context
                    .pve_version
                    .unwrap_or("any, and the Master has none installed")
            ),
        ));
    }

    let cluster = &context.site.site.cluster_name;
    if !context
        .members
        .is_some_and(|members| members.is_quorate_in(cluster))
    {
        return Err(AdmissionRefusal::temporary(
            "quorum",
            format!(
                "the Master is no online member of the cluster {cluster} with quorum, so nobody can be let in: power on more of its nodes; \
                 `pvecm status` on the Master counts them"
            ),
        ));
    }
    Ok(())
}

/// Checks that the ledger gives the server the identity that it claims.
fn check_identity(request: &JoinRequest, ledger: &Ledger) -> Result<LedgerEntry, AdmissionRefusal> {
    let address = request.address;
    let name = describe_value(&request.name);
    let entry_at_address = ledger
        .entries()
        .find(|entry| entry.identity.address == address);
    if entry_at_address
        .is_some_and(|entry| entry.machine == request.machine && ledger.is_retired(address))
    {
        return Err(AdmissionRefusal::permanent(
            "retired",
            format!(
                "the identity {name} with {address} was retired when its node was removed: {REINSTALL_REMEDY}"
            ),
        ));
    }

    let Some(entry) = ledger.entry_of(request.machine) else {
        let owner = entry_at_address.map_or("nobody's".to_owned(), |entry| {
            format!("machine {}'s", entry.machine)
        });
        return Err(AdmissionRefusal::temporary(
            if entry_at_address.is_some() {
                "taken"
            } else {
                "unknown"
            },
            format!(
                "the ledger has no entry for machine {}, which says that it is {name} with {address}; that address is {owner}: {REINSTALL_REMEDY}",
                request.machine
            ),
        ));
    };

    if entry.identity.address != address || entry.identity.name != request.name {
        return Err(AdmissionRefusal::temporary(
            "taken",
            format!(
                "the machine says that it is {name} with {address}, and the ledger has it as {:?} with {}: {REINSTALL_REMEDY}",
                entry.identity.name, entry.identity.address
            ),
        ));
    }

    if let Some(other) = ledger.namesake(&entry.identity) {
        return Err(AdmissionRefusal::temporary(
            "taken",
            format!(
                "the ledger has the name {name} twice, for this machine with {address} and as {} of machine {} with {}, and a cluster \
                 knows its nodes by name: nobody joins under it until a person has removed one of the two lines below /etc/pve/priv/cias/ledger",
                other.state.name(),
                other.machine,
                other.identity.address
            ),
        ));
    }
    Ok(entry.clone())
}

#[cfg(test)]
mod tests;
