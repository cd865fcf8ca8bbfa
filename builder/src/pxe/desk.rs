//! Answers the boot loaders' HTTP requests: decides who gets which menu, and who gets the site's
//! data.

use super::http::{Answer, Desk};
use super::menu::{self, LOADERS, Loader, SERVER};
use super::register::{Given, Machine, Machines, Register, Verdict, judge};
use super::show::{Event, Show, now};
use super::{cpio, dnsmasq, guard, memory, neighbours};
use crate::pxe::folder::Folder;
use cias_machine::install::netboot;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The directory in which `lpxelinux.0` looks for its menu.
const PXELINUX: &str = "pxelinux.cfg/";
/// The text that pxelinux displays after a refusal.
const WHY: &str = "why.txt";

/// The state of the web server of `pxe serve`.
pub struct Office {
    pub folder: Folder,
    /// The address of this host.
    pub address: Ipv4Addr,
    /// That address with the port, as the menus name it.
    pub server: String,
    /// The servers that may install.
    pub register: Register,
    /// Until then, every server that asks may install.
    pub open_until: Option<Instant>,
    /// The path of the kernel's ARP table.
    pub neighbours: PathBuf,
    pub show: Show,
    /// The command that lets a server install, without the MAC address. For messages.
    pub allow: String,
}

/// A client that is known by its MAC address.
struct Client {
    mac: String,
    address: String,
}

impl Office {
    fn client(&self, address: SocketAddr) -> Option<Client> {
        let mac = neighbours::mac(&self.neighbours, address.ip())?;
        Some(Client {
            mac,
            address: address.ip().to_string(),
        })
    }

    fn report(&self, client: &Client, event: Event, detail: &str) {
        self.show.tell(&client.mac, &client.address, event, detail);
    }

    /// Decides what this client is to do. While `--open` lasts, an unknown client is added to the
    /// list.
    fn verdict(&self, client: &Client, disks_checked: bool) -> anyhow::Result<Verdict> {
        let is_open = self.open_until.is_some_and(|end| Instant::now() < end);
        self.register.change(|machines: &mut Machines| {
            if is_open {
                machines
                    .entry(client.mac.clone())
                    .or_insert_with(Machine::allowed);
            }
            judge(machines.get(&client.mac), disks_checked)
        })
    }

    /// The menu for a client that has requested `path` with this `query`.
    fn menu(
        &self,
        (loader, file_name): (Loader, &str),
        path: &str,
        query: &str,
        client: &Client,
    ) -> String {
        if loader == Loader::Ipxe {
            let Some(digits) = query.strip_prefix(menu::MEMORY) else {
                return menu::question(path).replace(SERVER, &self.server);
            };
            if let Some(why) = self.memory_shortage(digits) {
                self.report(client, Event::Refused, &format!("is refused: {why}"));
                return menu::refusal(loader, &why);
            }
        }

        // Only the boot check starts pxelinux, so a request from pxelinux means that it has run.
        let disks_checked = loader == Loader::Pxelinux || path == menu::LOOKED;
        let text = match self.verdict(client, disks_checked) {
            Ok(Verdict::Install) => self.install_menu(loader, file_name, client),
            Ok(Verdict::Look) if loader == Loader::Ipxe => {
                self.report(
                    client,
                    Event::Look,
                    "was here before, looks for an installed system on its disks",
                );
                format!(
                    "#!ipxe\nchain tftp://{}/{} || exit\n",
                    self.address,
                    dnsmasq::GUARD
                )
            }
            Ok(Verdict::Look) => menu::refusal(loader, "this server was here before"),
            Ok(Verdict::Refuse(why)) => {
                let detail = format!(
                    "is refused: {why}; `{} {}` lets it install",
                    self.allow, client.mac
                );
                self.report(client, Event::Refused, &detail);
                menu::refusal(loader, why)
            }
            Err(error) => {
                self.report(client, Event::Refused, &format!("is refused: {error:#}"));
                menu::refusal(loader, "the list of servers can't be read")
            }
        };
        text.replace(SERVER, &self.server)
    }

    /// The reason for a refusal, if the SMBIOS `digits` that iPXE sent show too little memory.
    fn memory_shortage(&self, digits: &str) -> Option<String> {
        let memory_kib = memory::end(digits)?;
        let needed_mib = self.folder.memory_mib;
        if memory_kib >= memory::counted(needed_mib) {
            return None;
        }
        Some(format!(
            "this server has {} MiB of memory and needs {needed_mib}",
            memory_kib >> 10
        ))
    }

    fn install_menu(&self, loader: Loader, file_name: &str, client: &Client) -> String {
        let text = match std::fs::read_to_string(self.folder.menu(file_name)) {
            Ok(text) => text,
            Err(error) => {
                let why = format!("the menu {file_name} can't be read ({error})");
                self.report(client, Event::Refused, &why);
                return menu::refusal(loader, &why);
            }
        };

        self.report(client, Event::Menu, "installs");
        if self.reinstalls(client) {
            menu::again(&text)
        } else {
            text
        }
    }

    fn reinstalls(&self, client: &Client) -> bool {
        match self.register.read() {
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
    fn why(&self, client: &Client) -> String {
        let why = match self.verdict(client, true) {
            Ok(Verdict::Refuse(why)) => why,
            _ => "ask again",
        };
        let Client { mac, .. } = client;
        format!(
            "\r\nCIAS: {why}.\r\nWhere the image is served, this lets it install:\r\n  {} {mac}\r\nThe next device of the boot order follows.\r\n",
            self.allow
        )
    }

    /// Answers a request for the site's data. Only a `GET` uses up one of the server's attempts.
    fn site(&self, client: &Client, is_get: bool) -> Answer {
        let (region, attempts_left) = match self.claim_site_data(client, is_get) {
            Ok(Some(claimed)) => claimed,
            Ok(None) => {
                self.report(
                    client,
                    Event::Refused,
                    "asked for the site's data, which it may not have",
                );
                return Answer::Forbidden;
            }
            Err(error) => {
                self.report(
                    client,
                    Event::Refused,
                    &format!("did not get the site's data: {error:#}"),
                );
                return Answer::Forbidden;
            }
        };

        if is_get {
            // The server's permission to reinstall is used up, which the boot check has to learn.
            if let Err(error) = guard::write_installed(&self.folder, &self.register) {
                self.report(
                    client,
                    Event::Site,
                    &format!("may install again, which can't be undone: {error:#}"),
                );
            }
            self.report(
                client,
                Event::Site,
                &format!("was given the site's data, and may get them {attempts_left} times more"),
            );
        }
        let name = netboot::SITE.trim_start_matches('/');
        Answer::Bytes([cpio::whole(name, 0o600, &region), cpio::end()].concat())
    }

    /// The site region and the attempts that are left, or `None` if this client may not have the
    /// region. A `GET` is recorded before any byte is sent.
    fn claim_site_data(
        &self,
        client: &Client,
        is_get: bool,
    ) -> anyhow::Result<Option<(Vec<u8>, u8)>> {
        let region = std::fs::read(self.folder.private("site.bin"))?;
        self.register.change(|machines| {
            let machine = machines.get_mut(&client.mac)?;
            if judge(Some(machine), true) != Verdict::Install {
                return None;
            }

            if is_get {
                // Saturating, because a person may have edited the list.
                machine.left = machine.left.saturating_sub(1);
                machine.reinstall = false;
                machine.given.push(Given {
                    time: now(),
                    address: client.address.clone(),
                });
            }
            Some((region, machine.left))
        })
    }

    /// Records that the client at `address` boots its installed system, as its boot check has
    /// signalled.
    pub fn installed(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        let Some(client) = self.client((address, 0).into()) else {
            return Ok(());
        };
        let boots_installed_system = self.register.change(|machines| {
            // A server that is not on the list was installed from a CD or a USB drive.
            let Some(machine) = machines.get_mut(&client.mac) else {
                return true;
            };
            if !machine.reinstall {
                machine.installed.get_or_insert_with(now);
                machine.left = 0;
            }
            !machine.reinstall
        })?;
        if boots_installed_system {
            self.report(&client, Event::Installed, "starts its installed system");
        }
        Ok(())
    }
}

impl Desk for Office {
    fn answer(&self, target: &str, address: SocketAddr, is_get: bool) -> Answer {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));

        // Anyone may have the kernel, the initrds and pxelinux's module.
        let is_initrd = (0..self.folder.initrds).any(|index| path == menu::initrd(index));
        if path == menu::KERNEL || is_initrd {
            return file_answer(&self.folder.served(path), |_, _| ());
        }
        if path == super::serve::MODULE {
            return file_answer(&super::serve::module(), |_, _| ());
        }

        let name = match path {
            menu::LOOKED => "boot.ipxe",
            _ if path.starts_with(PXELINUX) => "pxelinux.cfg",
            _ => path,
        };
        let loader = LOADERS.into_iter().find(|(_, own)| *own == name);
        if loader.is_none() && ![menu::IMAGE, menu::SITE, WHY].contains(&path) {
            return Answer::Missing;
        }

        let Some(client) = self.client(address) else {
            self.show.tell(
                "-",
                &address.ip().to_string(),
                Event::Refused,
                "is refused: it is in another network, so its MAC address is not known",
            );
            return Answer::Forbidden;
        };

        match (loader, path) {
            (Some(loader), _) => Answer::Bytes(self.menu(loader, path, query, &client).into()),
            (_, menu::IMAGE) => file_answer(
                &self.folder.served(path),
                self.show.download(&client.mac, &client.address),
            ),
            (_, menu::SITE) => self.site(&client, is_get),
            _ => Answer::Bytes(self.why(&client).into()),
        }
    }
}

fn file_answer(path: &Path, on_progress: impl FnMut(u64, u64) + Send + 'static) -> Answer {
    match File::open(path) {
        Ok(file) => Answer::File(file, Box::new(on_progress)),
        Err(error) => {
            log::warn!("can't serve {}: {error}", path.display());
            Answer::Missing
        }
    }
}

#[cfg(test)]
mod tests;
