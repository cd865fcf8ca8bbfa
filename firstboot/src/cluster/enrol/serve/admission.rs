//! Decides from a join request and what the Master knows whether the server is admitted now. No
//! I/O.

use crate::cluster::enrol::keys::PublicKey;
use crate::cluster::enrol::policy::{self, Admissions, Verdict};
use crate::cluster::enrol::protocol::{Ask, VERSION};
use crate::cluster::enrol::tag;
use crate::cluster::members::Members;
use crate::cluster::size::{Room, room};
use crate::election::ledger::{Entry, Ledger};
use crate::site::{Site, shown_value};

/// What the Master knows.
pub struct Knows<'a> {
    pub site: &'a Site,
    /// The Master's own version of Proxmox VE.
    pub release: Option<&'a str>,
    /// `None` if the cluster file system is not mounted.
    pub members: Option<&'a Members>,
    pub ledger: &'a Ledger,
    pub admissions: &'a Admissions,
    /// When the node asked, in Unix time.
    pub asked: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// A keyword for the reason, used in the log and to deduplicate mails.
    pub kind: &'static str,
    pub reason: String,
    /// Asking again is useless.
    pub is_final: bool,
    /// The request is to be stored for an administrator's approval.
    pub pends: bool,
}

impl Refusal {
    pub fn for_now(kind: &'static str, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
            is_final: false,
            pends: false,
        }
    }

    fn for_good(kind: &'static str, reason: impl Into<String>) -> Self {
        Self {
            is_final: true,
            ..Self::for_now(kind, reason)
        }
    }
}

const ANEW: &str = "install the node anew, with cias.reinstall on the kernel line of its install media: it then asks for a new identity";

/// Returns the server's entry in the ledger and its key if it may join, else the refusal.
pub fn judge(request: &Ask, context: &Knows) -> Result<(Entry, PublicKey), Refusal> {
    origin(request, context)?;
    let entry = place(request, context.ledger)?;
    let name = &entry.place.name;
    if context
        .members
        .is_some_and(|members| members.is_online(name))
    {
        return Err(Refusal::for_now(
            "online",
            format!(
                "the cluster sees {name} online already, and a machine in it has nothing to ask for: if this is another machine with the same \
                 network card, one of the two must go; if it is {name} itself, `cias status` there tells how far it is"
            ),
        ));
    }

    let verdict = policy::judge(
        context.site,
        context.admissions,
        request.machine,
        &request.who,
        name,
        context.asked,
    )
    .map_err(|error| Refusal::for_now("site", format!("{error:#}")))?;
    match verdict {
        Verdict::Passes => {}
        Verdict::Refused(kind, reason) => return Err(Refusal::for_now(kind, reason)),
        Verdict::Pends(reason) => {
            return Err(Refusal {
                pends: true,
                ..Refusal::for_now("pending", reason)
            });
        }
    }

    if let Some(Room::None(reason)) = context.members.map(|members| room(members, name)) {
        return Err(Refusal::for_now("full", reason));
    }

    let key = PublicKey::read(&request.key).map_err(|found| {
        Refusal::for_now(
            "key",
            format!(
                "found {found} as the public key of the node's root, wanted one line with an ssh-rsa key of 2048 bits or more, or an \
                 ecdsa-sha2 key, without options: `ssh-keygen -t rsa -b 3072` makes one"
            ),
        )
    })?;
    Ok((entry, key))
}

/// Checks the versions of the protocol and of Proxmox VE, the site, and that the Master's cluster
/// has quorum.
fn origin(request: &Ask, context: &Knows) -> Result<(), Refusal> {
    if request.version != VERSION {
        return Err(Refusal::for_now(
            "version",
            format!(
                "the node speaks version {} of the enrolment, wanted {VERSION}: use the same version of cias-firstboot on both",
                request.version
            ),
        ));
    }

    let own_tag = tag(&context.site.secrets.key).map_err(|error| {
        Refusal::for_now(
            "site",
            format!("the Master cannot tell its own site: {error:#}"),
        )
    })?;
    if request.site != own_tag {
        return Err(Refusal::for_good(
            "site",
            format!(
                "the node is of another site, though it has this one's join key: found the tag {}, wanted {}: install it from this site's image",
                shown_value(&request.site.chars().take(8).collect::<String>()),
                shown_value(&own_tag.chars().take(8).collect::<String>())
            ),
        ));
    }

    if context.release != Some(&*request.release) {
        return Err(Refusal::for_now(
            "release",
            format!(
                "the node has Proxmox VE {}, wanted {} as on the Master: bring both to the same version, the older one first",
                shown_value(&request.release),
                context
                    .release
                    .unwrap_or("any, and the Master has none installed")
            ),
        ));
    }

    let cluster = &context.site.site.cluster_name;
    if !context
        .members
        .is_some_and(|members| members.is_quorate_in(cluster))
    {
        return Err(Refusal::for_now(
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
fn place(request: &Ask, ledger: &Ledger) -> Result<Entry, Refusal> {
    let address = request.address;
    let name = shown_value(&request.name);
    let entry_at_address = ledger
        .entries()
        .find(|entry| entry.place.address == address);
    if entry_at_address
        .is_some_and(|entry| entry.machine == request.machine && ledger.is_retired(address))
    {
        return Err(Refusal::for_good(
            "retired",
            format!(
                "the identity {name} with {address} was retired when its node was removed, and is given to nobody again: {ANEW}"
            ),
        ));
    }

    let Some(entry) = ledger.of(request.machine) else {
        let owner = entry_at_address.map_or("nobody's".to_owned(), |entry| {
            format!("machine {}'s", entry.machine)
        });
        return Err(Refusal::for_now(
            if entry_at_address.is_some() {
                "taken"
            } else {
                "unknown"
            },
            format!(
                "the ledger has no entry for machine {}, which says that it is {name} with {address}; that address is {owner}: {ANEW}",
                request.machine
            ),
        ));
    };

    if entry.place.address != address || entry.place.name != request.name {
        return Err(Refusal::for_now(
            "taken",
            format!(
                "the machine says that it is {name} with {address}, and the ledger has it as {:?} with {}: {ANEW}",
                entry.place.name, entry.place.address
            ),
        ));
    }

    if let Some(other) = ledger.namesake(&entry.place) {
        return Err(Refusal::for_now(
            "taken",
            format!(
                "the ledger has the name {name} twice, for this machine with {address} and as {} of machine {} with {}, and a cluster \
                 knows its nodes by name: nobody joins under it until a person has removed one of the two lines below /etc/pve/priv/cias/ledger",
                other.state.name(),
                other.machine,
                other.place.address
            ),
        ));
    }
    Ok(entry.clone())
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
