//! Answers the boot loaders' HTTP requests: decides who gets which menu, and who gets the site's
//! data.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Instant;

use cias_machine::install::netboot;

use super::events::{BootEvent, EventReporter, timestamp};
use super::http::{HttpResponse, RequestHandler};
use super::menu::{self, BootLoader, LOADER_MENUS, SERVER_PLACEHOLDER};
use super::server_list::{
    BootDecision, ServerList, ServerRecord, ServerRecords, SiteDelivery, decide_boot,
};
use super::{boot_check, dnsmasq, memory, neighbours};
use crate::commands::pxe::directory::NetbootDir;
use crate::formats::cpio;

/// The directory in which `lpxelinux.0` looks for its menu.
const PXELINUX_MENU_DIR: &str = "pxelinux.cfg/";
/// The text that pxelinux displays after a refusal.
const REFUSAL_TEXT_FILE: &str = "why.txt";

/// The state of the web server of `pxe serve`.
pub(crate) struct BootHandler {
    pub(crate) directory: NetbootDir,
    /// The address of this host.
    pub(crate) address: Ipv4Addr,
    /// That address with the port, as the menus name it.
    pub(crate) server: String,
    /// The servers that may install.
    pub(crate) server_list: ServerList,
    /// Until then, every server that asks may install.
    pub(crate) open_until: Option<Instant>,
    /// The path of the kernel's ARP table.
    pub(crate) arp_table: PathBuf,
    pub(crate) events: EventReporter,
    /// The command that lets a server install, without the MAC address. For messages.
    pub(crate) allow_command: String,
}

/// A client that is known by its MAC address.
struct BootClient {
    mac: String,
    address: String,
}

impl BootHandler {
    fn identify_client(&self, address: SocketAddr) -> Option<BootClient> {
        let mac = neighbours::client_mac(&self.arp_table, address.ip())?;
        Some(BootClient {
            mac,
            address: address.ip().to_string(),
        })
    }

    fn report(&self, client: &BootClient, event: BootEvent, detail: &str) {
        self.events
            .report(&client.mac, &client.address, event, detail);
    }

    /// Decides what this client is to do. While `--open` lasts, an unknown client is added to the
    /// list.
    fn decide(&self, client: &BootClient, disks_checked: bool) -> anyhow::Result<BootDecision> {
        let is_open = self.open_until.is_some_and(|end| Instant::now() < end);
        self.server_list.update(|machines: &mut ServerRecords| {
            if is_open {
                machines
                    .entry(client.mac.clone())
                    .or_insert_with(ServerRecord::allowed);
            }
            decide_boot(machines.get(&client.mac), disks_checked)
        })
    }

    /// The menu for a client that has requested `path` with this `query`.
    fn menu(
        &self,
        (loader, file_name): (BootLoader, &str),
        path: &str,
        query: &str,
        client: &BootClient,
    ) -> String {
        if loader == BootLoader::Ipxe {
            let Some(digits) = query.strip_prefix(menu::MEMORY_QUERY) else {
                return menu::memory_query_script(path).replace(SERVER_PLACEHOLDER, &self.server);
            };
            if let Some(why) = self.memory_shortage(digits) {
                self.report(client, BootEvent::Refused, &format!("is refused: {why}"));
                return menu::refusal_menu(loader, &why);
            }
        }

        // Only the boot check starts pxelinux, so a request from pxelinux means that it has run.
        let disks_checked = loader == BootLoader::Pxelinux || path == menu::MENU_AFTER_BOOT_CHECK;
        let text = match self.decide(client, disks_checked) {
            Ok(BootDecision::Install) => self.install_menu(loader, file_name, client),
            Ok(BootDecision::CheckDisks) if loader == BootLoader::Ipxe => {
                self.report(
                    client,
                    BootEvent::BootCheck,
                    "was here before, looks for an installed system on its disks",
                );
                format!(
                    "#!ipxe\nchain tftp://{}/{} || exit\n",
                    self.address,
                    dnsmasq::BOOT_CHECK_FILE
                )
            }
            Ok(BootDecision::CheckDisks) => {
                menu::refusal_menu(loader, "this server was here before")
            }
            Ok(BootDecision::Refuse(why)) => {
                let detail = format!(
                    "is refused: {why}; `{} {}` lets it install",
                    self.allow_command, client.mac
                );
                self.report(client, BootEvent::Refused, &detail);
                menu::refusal_menu(loader, why)
            }
            Err(error) => {
                self.report(
                    client,
                    BootEvent::Refused,
                    &format!("is refused: {error:#}"),
                );
                menu::refusal_menu(loader, "the list of servers can't be read")
            }
        };
        text.replace(SERVER_PLACEHOLDER, &self.server)
    }

    /// The reason for a refusal, if the SMBIOS `digits` that iPXE sent show too little memory.
    fn memory_shortage(&self, digits: &str) -> Option<String> {
        let memory_kib = memory::parse_end_kib(digits)?;
        let needed_mib = self.directory.memory_mib;
        if memory_kib >= memory::min_reported_kib(needed_mib) {
            return None;
        }
        Some(format!(
            "this server has {} MiB of memory and needs {needed_mib}",
            memory_kib >> 10
        ))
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
        match self.server_list.read() {
            Ok(machines) => machines
                .get(&client.mac)
                .is_some_and(|machine| machine.reinstall),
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
        let BootClient { mac, .. } = client;
        format!(
            "\r\nCIAS: {why}.\r\nWhere the image is served, this lets it install:\r\n  {} {mac}\r\nThe next device of the boot order follows.\r\n",
            self.allow_command
        )
    }

    /// Answers a request for the site's data. Only a `GET` uses up one of the server's attempts.
    fn answer_site_request(&self, client: &BootClient, is_get: bool) -> HttpResponse {
        let (region, attempts_left) = match self.claim_site_data(client, is_get) {
            Ok(Some(claimed)) => claimed,
            Ok(None) => {
                self.report(
                    client,
                    BootEvent::Refused,
                    "asked for the site's data, which it may not have",
                );
                return HttpResponse::Forbidden;
            }
            Err(error) => {
                self.report(
                    client,
                    BootEvent::Refused,
                    &format!("did not get the site's data: {error:#}"),
                );
                return HttpResponse::Forbidden;
            }
        };

        if is_get {
            // The server's permission to reinstall is used up, which the boot check has to learn.
            if let Err(error) =
                boot_check::write_installed_signal(&self.directory, &self.server_list)
            {
                self.report(
                    client,
                    BootEvent::Site,
                    &format!("may install again, which can't be undone: {error:#}"),
                );
            }
            self.report(
                client,
                BootEvent::Site,
                &format!("was given the site's data, and may get them {attempts_left} times more"),
            );
        }
        let name = netboot::SITE_REGION_FILE.trim_start_matches('/');
        HttpResponse::Bytes([cpio::small_file(name, 0o600, &region), cpio::trailer()].concat())
    }

    /// The site region and the attempts that are left, or `None` if this client may not have the
    /// region. A `GET` is recorded before any byte is sent.
    fn claim_site_data(
        &self,
        client: &BootClient,
        is_get: bool,
    ) -> anyhow::Result<Option<(Vec<u8>, u8)>> {
        let region = std::fs::read(self.directory.private_path("site.bin"))?;
        self.server_list.update(|machines| {
            let machine = machines.get_mut(&client.mac)?;
            if decide_boot(Some(machine), true) != BootDecision::Install {
                return None;
            }

            if is_get {
                // Saturating, because a person may have edited the list.
                machine.attempts_left = machine.attempts_left.saturating_sub(1);
                machine.reinstall = false;
                machine.deliveries.push(SiteDelivery {
                    time: timestamp(),
                    address: client.address.clone(),
                });
            }
            Some((region, machine.attempts_left))
        })
    }

    /// Records that the client at `address` boots its installed system, as its boot check has
    /// signalled.
    pub(crate) fn record_installed(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        let Some(client) = self.identify_client((address, 0).into()) else {
            return Ok(());
        };
        let boots_installed_system = self.server_list.update(|machines| {
            // A server that is not on the list was installed from a CD or a USB drive.
            let Some(machine) = machines.get_mut(&client.mac) else {
                return true;
            };
            if !machine.reinstall {
                machine.installed.get_or_insert_with(timestamp);
                machine.attempts_left = 0;
            }
            !machine.reinstall
        })?;
        if boots_installed_system {
            self.report(&client, BootEvent::Installed, "starts its installed system");
        }
        Ok(())
    }
}

impl RequestHandler for BootHandler {
    fn answer(&self, target: &str, address: SocketAddr, is_get: bool) -> HttpResponse {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));

        // Anyone may have the kernel, the initrds and pxelinux's module.
        let is_initrd = (0..self.directory.initrds).any(|index| path == menu::initrd_file(index));
        if path == menu::KERNEL_FILE || is_initrd {
            return file_answer(&self.directory.served_path(path), |_, _| ());
        }
        if path == super::serve::PXELINUX_MODULE_FILE {
            return file_answer(&super::serve::pxelinux_module_path(), |_, _| ());
        }

        let name = match path {
            menu::MENU_AFTER_BOOT_CHECK => "boot.ipxe",
            _ if path.starts_with(PXELINUX_MENU_DIR) => "pxelinux.cfg",
            _ => path,
        };
        let loader = LOADER_MENUS.into_iter().find(|(_, own)| *own == name);
        if loader.is_none()
            && ![menu::IMAGE_FILE, menu::SITE_FILE, REFUSAL_TEXT_FILE].contains(&path)
        {
            return HttpResponse::Missing;
        }

        let Some(client) = self.identify_client(address) else {
            self.events.report(
                "-",
                &address.ip().to_string(),
                BootEvent::Refused,
                "is refused: it is in another network, so its MAC address is not known",
            );
            return HttpResponse::Forbidden;
        };

        match (loader, path) {
            (Some(loader), _) => {
                HttpResponse::Bytes(self.menu(loader, path, query, &client).into())
            }
            (_, menu::IMAGE_FILE) => file_answer(
                &self.directory.served_path(path),
                self.events.download_progress(&client.mac, &client.address),
            ),
            (_, menu::SITE_FILE) => self.answer_site_request(&client, is_get),
            _ => HttpResponse::Bytes(self.refusal_text(&client).into()),
        }
    }
}

fn file_answer(path: &Path, on_progress: impl FnMut(u64, u64) + Send + 'static) -> HttpResponse {
    match File::open(path) {
        Ok(file) => HttpResponse::File(file, Box::new(on_progress)),
        Err(error) => {
            log::warn!("can't serve {}: {error}", path.display());
            HttpResponse::Missing
        }
    }
}

#[cfg(test)]
mod tests;
