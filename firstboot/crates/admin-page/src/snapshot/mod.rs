//! The active `router.toml`, parsed once for all requests.

mod listed_entry;

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_gateway::access;
use cias_gateway::entries::{self, Entry};
use cias_gateway::forwards::ForwardTable;
use cias_gateway::load::{self, RouterConfig};
use cias_gateway::store::{self, ConfigVersion};
use cias_host::system::Sysroot;

pub(crate) use self::listed_entry::{ListedEntry, ListedPort};
use crate::tables::{ENTRY_TABLES, EntryTable};

/// Entries expire while the file stays the same, so a snapshot is not kept longer than this.
const SNAPSHOT_LIFETIME: Duration = Duration::from_mins(10);

pub(crate) struct Snapshot {
    pub(crate) version: u64,
    pub(crate) router: RouterConfig,
    /// What `cias gateway check` warns about.
    pub(crate) warnings: Vec<String>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) master_ports: Vec<ListedPort>,
    /// The sorted entries of each table, by the table's name.
    listings: BTreeMap<&'static str, Vec<ListedEntry>>,
    made: Instant,
}

impl Snapshot {
    fn of(version: &ConfigVersion) -> Result<Self> {
        // The working copy has a header line. Add one, so that warnings have its line numbers.
        let loaded = load::load("router.toml", &format!("\n{}", version.text))?;
        let router = loaded.router;
        let entries = entries::list(&version.text)?;

        let names = access::by_name(&router);
        let mut ports = ports_by_address(&router);
        let mut machines = HashMap::new();
        for machine in &router.machines {
            machines.insert(machine.address, machine);
        }

        let mut listings = BTreeMap::new();
        for table in ENTRY_TABLES {
            let mut listing = Vec::new();
            for (url_id, entry) in table.entries(&entries) {
                let mut listed = ListedEntry::new(table, &url_id, entry, &router);
                if table.has_ports
                    && entry.enabled
                    && let Ok(address) = entry.target.parse::<Ipv4Addr>()
                    && let Some(machine) = machines.get(&address)
                {
                    listed.add_access(machine, &names);
                    listed.add_ports(machine, ports.remove(&address).unwrap_or_default());
                }
                listing.push(listed);
            }
            listing.sort_by_cached_key(|entry| (entry.id.parse::<u32>().ok(), entry.id.clone()));
            listings.insert(table.name, listing);
        }

        Ok(Self {
            version: version.number,
            master_ports: ports.remove(&router.master.address).unwrap_or_default(),
            warnings: loaded.warnings.iter().map(ToString::to_string).collect(),
            router,
            entries,
            listings,
            made: Instant::now(),
        })
    }

    pub(crate) fn listing(&self, table: &EntryTable) -> &[ListedEntry] {
        self.listings.get(table.name).map_or(&[], Vec::as_slice)
    }

    /// Whether `client` is in `lists.admin`.
    pub(crate) fn is_admin(&self, client: Ipv4Addr) -> bool {
        access::is_listed(&self.router.lists.admin, client)
    }
}

/// The forwarded ports by the LAN address that they lead to.
fn ports_by_address(router: &RouterConfig) -> HashMap<Ipv4Addr, Vec<ListedPort>> {
    let mut ports: HashMap<Ipv4Addr, Vec<ListedPort>> = HashMap::new();
    for forward in ForwardTable::of(router).forwards {
        let of_machine = ports.entry(*forward.inside.ip()).or_default();
        of_machine.push(ListedPort::new(&forward));
    }
    ports
}

#[derive(Default)]
pub(crate) struct SnapshotCache(Mutex<Option<Arc<Snapshot>>>);

impl SnapshotCache {
    /// The snapshot of the active version. Other requests wait while one makes it.
    pub(crate) fn current(&self, root: &Sysroot) -> Result<Arc<Snapshot>> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(snapshot) = cached.take()
            && snapshot.version == store::newest_number(root)
            && snapshot.made.elapsed() < SNAPSHOT_LIFETIME
        {
            return Ok(Arc::clone(cached.insert(snapshot)));
        }

        let version = store::newest(root)?.context("the gateway has no router.toml yet")?;
        let snapshot = Arc::new(Snapshot::of(&version)?);
        Ok(Arc::clone(cached.insert(snapshot)))
    }
}
