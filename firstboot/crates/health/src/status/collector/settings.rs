//! Follows the site file and the list of members, and tells the server what it needs of them.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use anyhow::Result;
use cias_cluster::peers::{self, PEERS_FILE};
use cias_gateway::numbers::ADMIN_PAGE_PORT;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_master::management_files::{network, wan};
use cias_site::gateway::GatewayKind;
use cias_site::{Network, Site, installed, web_console_url};
use cias_state::events::EVENT_SPOOL_DIR;
use cias_state::pause::LEFT_MARKER;
use cias_state::shared_storage::SharedStorage;
use cias_status_page::readings::{Member, PageSettings, Reading};
use cias_status_page::snapshot::Link;
use cias_status_page::token::PageToken;
use cias_storage::moosefs::web;

use crate::status::page;
use crate::status::web_urls::network_conf_path;

/// A file's inode and time of change, which each write and each `chmod` alter.
type FileVersion = Option<(u64, i64, i64)>;

#[derive(Default)]
pub(super) struct SiteLoader {
    /// The versions of the files that were read last.
    read_versions: Option<[FileVersion; 4]>,
    site: Option<Arc<Site>>,
    is_page_enabled: bool,
}

impl SiteLoader {
    pub(super) fn enabled_site(&self) -> Option<Arc<Site>> {
        self.site().filter(|_| self.is_page_enabled)
    }

    pub(super) fn site(&self) -> Option<Arc<Site>> {
        self.site.clone()
    }

    /// Publishes the settings again if one of their files has changed. After an error, the last
    /// settings stay.
    pub(super) fn reload_and_publish(&mut self, root: &Sysroot) -> Result<()> {
        let network_conf = network_conf_path();
        let files = [installed::SITE_FILE, PEERS_FILE, LEFT_MARKER, &network_conf];
        let versions = files.map(|file| file_version(root, file));
        if self.read_versions == Some(versions) {
            return Ok(());
        }

        // A wrong site file stays wrong until it changes.
        let site = installed::load(root).inspect_err(|_| self.read_versions = Some(versions))?;
        let settings = page_settings(root, &site);
        let is_enabled = settings.is_enabled;
        if is_enabled {
            files::create_dir(&root.path(EVENT_SPOOL_DIR), 0o700)?;
        } else {
            files::remove_dir_all(&root.path(EVENT_SPOOL_DIR))?;
        }
        page::publish_token(root, &PageToken::of_site(&site.secrets.key)?)?;
        Reading::now(settings).publish(root)?;

        self.read_versions = Some(versions);
        self.site = Some(Arc::new(site));
        self.is_page_enabled = is_enabled;
        Ok(())
    }
}

fn file_version(root: &Sysroot, file: &str) -> FileVersion {
    let metadata = root.path(file).metadata().ok()?;
    Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}

fn page_settings(root: &Sysroot, site: &Site) -> PageSettings {
    let pairs = |networks: &[Network]| networks.iter().map(|it| (it.base, it.prefix)).collect();
    let members = peers::all_or_warn(root).into_iter().map(|peer| Member {
        name: peer.name,
        address: peer.address,
        in_maintenance: peer.in_maintenance,
    });

    PageSettings {
        is_enabled: site.status_page.enable && !root.exists(LEFT_MARKER),
        cluster: site.site.cluster_name.clone(),
        networks: pairs(&site.status_page_networks()),
        admin_networks: pairs(&site.status_page.admin_networks),
        nat_addresses: wan::read_nat_addresses(root, site),
        members: members.collect(),
        links: links(root, site),
    }
}

fn links(root: &Sysroot, site: &Site) -> Vec<Link> {
    let link = |label: &str, url| Link {
        label: label.to_owned(),
        url,
    };
    let vip = site.network.vip;
    let mut links = vec![link("Proxmox VE", web_console_url(vip))];
    if SharedStorage::of(root, site).has_moosefs() {
        links.push(link("MooseFS", web::url(root, vip)));
    }

    links.extend(gateway_url(root, site).map(|url| link("Gateway", url)));

    for wan in wan::read_wan_urls(root, Some(site)) {
        if wan.url.starts_with("http") && links.iter().all(|known| known.url != wan.url) {
            links.push(link(&format!("WAN: {}", wan.description), wan.url));
        }
    }
    links
}

/// The site file has only the gateway VM's initial address. `router.toml` has the current one, but
/// is on `/etc/pve`, which may hang.
fn gateway_url(root: &Sysroot, site: &Site) -> Option<String> {
    let gateway = site.gateway.as_ref()?;
    let conf = root.read_text(&network_conf_path()).unwrap_or_default();
    let current = network::value_of(&conf, "GATEWAY_WAN_NODES").and_then(|it| it.parse().ok());
    let address = current.unwrap_or(gateway.proxmox_address);

    Some(if gateway.kind == GatewayKind::Appliance {
        format!("https://{address}:{ADMIN_PAGE_PORT}/")
    } else {
        format!("https://{address}/")
    })
}
