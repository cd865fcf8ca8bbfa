//! Answers the boot loaders' HTTP requests: decides who gets which menu, and who gets the image and
//! the site's data.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use cias_host::clock::timestamp;
use cias_machine::install::netboot;
use cias_web::{Fields, Method, Request, Response, StatusCode};

use super::directory::NetbootDir;
use super::events::{BootEvent, EventReporter, UNKNOWN};
use super::memory;
use super::menu::{self, BootLoader, LOADER_MENUS, SERVER_PLACEHOLDER};
use super::neighbours::Neighbours;
use super::server_list::{self, BootDecision, SiteDelivery, decide_boot};
use super::tftp_root::{self, BOOT_CHECK_FILE, PXELINUX_MENU_DIR, PXELINUX_MODULE_FILE};
use crate::formats::cpio;

/// The state of the web server of `pxe serve`.
pub(crate) struct BootHandler {
    pub(crate) directory: NetbootDir,
    /// The address of this host.
    pub(crate) address: Ipv4Addr,
    /// That address with the port, as the menus name it.
    pub(crate) server: String,
    /// Until then, every server that asks may install.
    pub(crate) open_until: Option<Instant>,
    pub(crate) neighbours: Neighbours,
    pub(crate) events: EventReporter,
    /// The command that lets a server install, without the MAC address. For messages.
    pub(crate) allow_command: String,
}

/// A client that is known by its MAC address.
struct BootClient {
    mac: String,
    address: String,
}

/// Why a request is not answered with what it asks for.
struct Denial {
    status: StatusCode,
    reason: String,
}

impl Denial {
    fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self {
            status,
            reason: reason.into(),
        }
    }
}

impl From<anyhow::Error> for Denial {
    fn from(error: anyhow::Error) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
    }
}

impl BootHandler {
    /// Answers a request, and reports it.
    pub(crate) fn answer(&self, request: &Request) -> Response {
        let peer = request.peer().ip();
        let client = self.identify_client(peer);
        let shown = format!("HTTP {} {}", request.method(), request.path());

        let (response, detail) = match self.route(request, client.as_ref()) {
            Ok(response) => (response, shown),
            Err(Denial { status, reason }) => (
                Response::error(status),
                format!("{shown}: {status}: {reason}"),
            ),
        };

        let event = if response.status() == StatusCode::FORBIDDEN {
            BootEvent::Refused
        } else {
            BootEvent::Http
        };
        let mac = client.as_ref().map_or(UNKNOWN, |client| &client.mac);
        self.events.report(mac, &peer.to_string(), event, &detail);
        response
    }

    fn route(&self, request: &Request, client: Option<&BootClient>) -> Result<Response, Denial> {
        if !request.is_get_or_head() {
            let reason = "only GET and HEAD are answered";
            return Err(Denial::new(StatusCode::METHOD_NOT_ALLOWED, reason));
        }
        // Loaders may double the slash between directory and name.
        let name = request.path().trim_start_matches('/');

        // Anyone may have Proxmox's kernel and initrds, and pxelinux's module.
        let is_initrd = (0..self.directory.initrds).any(|index| name == menu::initrd_file(index));
        if name == menu::KERNEL_FILE || is_initrd {
            return Ok(Response::file(open(&self.directory.served_path(name))?));
        }
        if name == PXELINUX_MODULE_FILE {
            return Ok(Response::file(open(
                &self.directory.tftp_root().join(name),
            )?));
        }

        let client = client.ok_or_else(|| {
            let reason = "it is in another network, so its MAC address is not known";
            Denial::new(StatusCode::FORBIDDEN, reason)
        });
        match (name, menu_for(name)) {
            (_, Some(loader_menu)) => {
                let text = self.menu(loader_menu, name, &request.query(), client?);
                Ok(Response::text(
                    text.replace(SERVER_PLACEHOLDER, &self.server),
                ))
            }
            (menu::UEFI_START_SCRIPT, _) if self.directory.firmwares.has_uefi() => {
                Ok(Response::text(self.uefi_start_script(client?)))
            }
            (menu::IMAGE_FILE, _) => self.image(client?),
            (menu::SITE_FILE, _) => self.site_data(client?, request.method() == Method::GET),
            (menu::REFUSAL_TEXT_FILE, _) => Ok(Response::text(self.refusal_text(client?))),
            _ => Err(Denial::new(
                StatusCode::NOT_FOUND,
                "no boot loader needs this file",
            )),
        }
    }

    fn identify_client(&self, address: IpAddr) -> Option<BootClient> {
        Some(BootClient {
            mac: self.neighbours.mac_of(address)?,
            address: address.to_string(),
        })
    }

    fn report(&self, client: &BootClient, event: BootEvent, detail: &str) {
        self.events
            .report(&client.mac, &client.address, event, detail);
    }

    /// Decides what this client is to do. While `--open` lasts, an unknown client is added to the
    /// list.
    fn decide(&self, client: &BootClient, disks_checked: bool) -> Result<BootDecision> {
        let is_open = self.open_until.is_some_and(|end| Instant::now() < end);
        self.directory.server_list().update(|servers| {
            if is_open {
                server_list::admit(servers, &client.mac);
            }
            decide_boot(servers.get(&client.mac), disks_checked)
        })
    }

    /// The menu for a client that has requested `name` with this `query`.
    fn menu(
        &self,
        (loader, file_name): (BootLoader, &str),
        name: &str,
        query: &Fields,
        client: &BootClient,
    ) -> String {
        // Only the boot check starts pxelinux, so a request from pxelinux means that it has run.
        let disks_checked = loader == BootLoader::Pxelinux || name == menu::MENU_AFTER_BOOT_CHECK;

        if loader == BootLoader::Ipxe {
            let Some(first_end) = query.get(menu::FIRST_RANGE_FIELD) else {
                return self.first_ipxe_script(name, disks_checked, client);
            };
            let second_end = query.get(menu::SECOND_RANGE_FIELD).unwrap_or_default();
            let needed_mib = self.directory.memory_mib;
            if let Some(mib) = memory::proven_shortage(first_end, second_end, needed_mib) {
                let why = format!("this server has {mib} MiB of memory and needs {needed_mib}");
                self.report(client, BootEvent::Refused, &format!("is refused: {why}"));
                return menu::refusal_menu(loader, &why);
            }
        }

        match self.decide(client, disks_checked) {
            Ok(BootDecision::Install) => self.install_menu(loader, file_name, client),
            Ok(BootDecision::CheckDisks) if loader == BootLoader::Ipxe => {
                let detail = "was here before, looks for an installed system on its disks";
                self.report(client, BootEvent::BootCheck, detail);
                format!("#!ipxe\nchain {} || exit\n", self.tftp_url(BOOT_CHECK_FILE))
            }
            Ok(BootDecision::CheckDisks) => {
                let detail = "was here before, goes on with the next device of its boot order";
                self.report(client, BootEvent::BootCheck, detail);
                menu::refusal_menu(loader, "this server was here before")
            }
            Ok(BootDecision::Refuse(why)) => {
                let detail = format!("is refused: {}", self.with_remedy(why, client));
                self.report(client, BootEvent::Refused, &detail);
                menu::refusal_menu(loader, why)
            }
            Err(error) => {
                let detail = format!("is refused: {error:#}");
                self.report(client, BootEvent::Refused, &detail);
                menu::refusal_menu(loader, "the list of servers can't be read")
            }
        }
    }

    /// The script for iPXE's first request. A server that the list takes for new may have been
    /// installed from another directory or from media, so it runs the boot check as well.
    fn first_ipxe_script(&self, name: &str, disks_checked: bool, client: &BootClient) -> String {
        // Any other decision, or an error, is reported with the next request.
        let needs_boot_check =
            !disks_checked && matches!(self.decide(client, false), Ok(BootDecision::Install));
        if !needs_boot_check {
            return menu::memory_query_script(name, None);
        }

        let detail = "looks for an installed system on its disks";
        self.report(client, BootEvent::BootCheck, detail);
        menu::memory_query_script(name, Some(&self.tftp_url(BOOT_CHECK_FILE)))
    }

    /// The script for iPXE's first request under UEFI. That boot check has no network, and can't
    /// ask whether the server is to reinstall, so such a server skips it.
    fn uefi_start_script(&self, client: &BootClient) -> String {
        if self.reinstalls(client) {
            return menu::uefi_start_script(&self.server, None);
        }

        let detail = "looks for an installed system on its disks, and starts it if there is one";
        self.report(client, BootEvent::BootCheck, detail);
        let url = self.tftp_url(tftp_root::UEFI_BOOT_CHECK_FILE);
        menu::uefi_start_script(&self.server, Some(&url))
    }

    fn tftp_url(&self, file: &str) -> String {
        format!("tftp://{}/{file}", self.address)
    }

    fn with_remedy(&self, why: &str, client: &BootClient) -> String {
        format!(
            "{why}; `{} {}` lets it install",
            self.allow_command, client.mac
        )
    }

    fn install_menu(&self, loader: BootLoader, file_name: &str, client: &BootClient) -> String {
        let text = match std::fs::read_to_string(self.directory.menu_path(file_name)) {
            Ok(text) => text,
            Err(error) => {
                let why = format!("the menu {file_name} can't be read ({error})");
                self.report(client, BootEvent::Refused, &why);
                return menu::refusal_menu(loader, &why);
            }
        };

        self.report(client, BootEvent::Menu, "installs");
        if self.reinstalls(client) {
            menu::with_reinstall(&text)
        } else {
            text
        }
    }

    fn reinstalls(&self, client: &BootClient) -> bool {
        match self.directory.server_list().read() {
            Ok(servers) => servers
                .get(&client.mac)
                .is_some_and(|server| server.reinstall),
            Err(error) => {
                log::warn!(
                    "{} gets the menu that does not reinstall: {error:#}",
                    client.mac
                );
                false
            }
        }
    }

    /// The text with which pxelinux's menu explains a refusal.
    fn refusal_text(&self, client: &BootClient) -> String {
        let why = match self.decide(client, true) {
            Ok(BootDecision::Refuse(why)) => why,
            _ => "ask again",
        };
        format!(
            "\r\nCIAS: {why}.\r\nWhere the image is served, this lets it install:\r\n  {} {}\r\nThe next device of the boot order follows.\r\n",
            self.allow_command, client.mac
        )
    }

    fn require_install(&self, decision: &BootDecision, client: &BootClient) -> Result<(), Denial> {
        let why = match decision {
            BootDecision::Install => return Ok(()),
            BootDecision::CheckDisks => "this server was here before",
            BootDecision::Refuse(why) => why,
        };
        Err(Denial::new(
            StatusCode::FORBIDDEN,
            self.with_remedy(why, client),
        ))
    }

    /// The image is only for servers that may install, because it may hold a Zentyal archive with
    /// password hashes and host keys.
    fn image(&self, client: &BootClient) -> Result<Response, Denial> {
        self.require_install(&self.decide(client, true)?, client)?;

        let file = open(&self.directory.served_path(menu::IMAGE_FILE))?;
        let mut download = self.events.image_download(&client.mac, &client.address);
        Ok(Response::file_with_progress(file, move |sent, total| {
            download.advance(sent, total);
        }))
    }

    /// Answers a request for the site's data. A `GET` uses up one of the server's attempts, which
    /// is recorded before any byte is sent.
    fn site_data(&self, client: &BootClient, is_get: bool) -> Result<Response, Denial> {
        let region = self.directory.read_site_region()?;

        let attempts_left = self.directory.server_list().update(|servers| {
            self.require_install(&decide_boot(servers.get(&client.mac), true), client)?;
            let server = servers.entry(client.mac.clone()).or_default();
            if is_get {
                // Saturating, because a person may have edited the list.
                server.attempts_left = server.attempts_left.saturating_sub(1);
                server.reinstall = false;
                server.deliveries.push(SiteDelivery {
                    time: timestamp(),
                    address: client.address.clone(),
                });
            }
            Ok::<_, Denial>(server.attempts_left)
        })??;
        if is_get {
            self.report_site_delivery(client, attempts_left);
        }

        let name = netboot::SITE_REGION_FILE.trim_start_matches('/');
        let archive = [cpio::small_file(name, 0o600, &region), cpio::trailer()].concat();
        Ok(Response::bytes("application/octet-stream", archive))
    }

    fn report_site_delivery(&self, client: &BootClient, attempts_left: u8) {
        // The server's permission to reinstall is used up, which the boot check has to learn.
        if let Err(error) = tftp_root::write_installed_signal(&self.directory) {
            let detail = format!("may install again, which can't be undone: {error:#}");
            self.report(client, BootEvent::Site, &detail);
        }
        let detail =
            format!("was given the site's data, and may get them {attempts_left} times more");
        self.report(client, BootEvent::Site, &detail);
    }

    /// Records that the client at `address` boots its installed system, as its boot check has
    /// signalled.
    pub(crate) fn record_installed(&self, address: IpAddr) -> Result<()> {
        let Some(client) = self.identify_client(address) else {
            return Ok(());
        };

        // A server that is not on the list was installed from a CD or a USB drive.
        let before = self.directory.server_list().update(|servers| {
            let server = servers.get_mut(&client.mac)?;
            let before = server.clone();
            if !server.reinstall {
                server.installed.get_or_insert_with(timestamp);
                server.attempts_left = 0;
            }
            Some(before)
        })?;

        let detail = match before {
            Some(server) if server.reinstall => return Ok(()),
            Some(server) if server.attempts_left > 0 => format!(
                "starts its installed system; to overwrite that, run `{} --reinstall {}`",
                self.allow_command, client.mac
            ),
            _ => "starts its installed system".to_owned(),
        };
        self.report(&client, BootEvent::Installed, &detail);
        Ok(())
    }
}

/// The loader that requests its menu by this `name`, and the file with that menu.
fn menu_for(name: &str) -> Option<(BootLoader, &'static str)> {
    let file_name = match name.split_once('/') {
        Some((PXELINUX_MENU_DIR, _)) => PXELINUX_MENU_DIR,
        _ if name == menu::MENU_AFTER_BOOT_CHECK => "boot.ipxe",
        _ => name,
    };
    LOADER_MENUS.into_iter().find(|(_, own)| *own == file_name)
}

fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("opening {}", path.display()))
}

#[cfg(test)]
mod tests;
