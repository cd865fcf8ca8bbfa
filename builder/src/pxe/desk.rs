//! Answers the boot loaders: who gets which menu, and who the site's data.

use super::http::{Answer, Desk};
use super::menu::{self, LOADERS, Loader, SERVER};
use super::register::{Given, Machine, Machines, Register, Verdict, judge};
use super::show::{Event, Show, now};
use super::{cpio, dnsmasq, guard, memory, neighbours};
use crate::pxe::folder::Folder;
use cias_firstboot::install::netboot;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Instant;

/// The folder of the menus that `lpxelinux.0` looks for.
const PXELINUX: &str = "pxelinux.cfg/";
/// The text of a refusal.
const WHY: &str = "why.txt";

/// The desk.
pub struct Office {
    /// What is served.
    pub folder: Folder,
    /// Our address.
    pub address: Ipv4Addr,
    /// The same with the port, as it stands in the menus.
    pub server: String,
    /// Who may install.
    pub register: Register,
    /// Until then, whoever comes may.
    pub open_until: Option<Instant>,
    /// The kernel's table of neighbours.
    pub neighbours: PathBuf,
    /// Where events are shown.
    pub show: Show,
    /// The command that lets a server install, for messages; the MAC address follows.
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

    /// What this client is to do. While the window is open, one that nobody named comes onto the list.
    fn verdict(&self, client: &Client, looked: bool) -> anyhow::Result<Verdict> {
        let is_open = self.open_until.is_some_and(|end| Instant::now() < end);
        self.register.change(|machines: &mut Machines| {
            if is_open {
                machines
                    .entry(client.mac.clone())
                    .or_insert_with(Machine::allowed);
            }
            judge(machines.get(&client.mac), looked)
        })
    }

    /// The menu for this client. It has looked if it comes from the guard, which alone starts pxelinux.
    fn menu(
        &self,
        (loader, name): (Loader, &str),
        (asked, more): (&str, &str),
        client: &Client,
    ) -> String {
        let looked = loader == Loader::Pxelinux || asked == menu::LOOKED;
        if loader == Loader::Ipxe {
            let Some(digits) = more.strip_prefix(menu::MEMORY) else {
                return menu::question(asked).replace(SERVER, &self.server);
            };
            if let Some(end) =
                memory::end(digits).filter(|end| *end < memory::counted(self.folder.memory_mib))
            {
                let why = format!(
                    "this server has {} MiB of memory and needs {}",
                    end >> 10,
                    self.folder.memory_mib
                );
                self.show.tell(
                    &client.mac,
                    &client.address,
                    Event::Refused,
                    &format!("is refused: {why}"),
                );
                return menu::refusal(loader, &why);
            }
        }
        let verdict = self.verdict(client, looked);
        let tell =
            |event, detail: &str| self.show.tell(&client.mac, &client.address, event, detail);
        match verdict {
            Ok(Verdict::Install) => match std::fs::read_to_string(self.folder.menu(name)) {
                Ok(text) => {
                    tell(Event::Menu, "installs");
                    if self.reinstalls(client) {
                        menu::again(&text)
                    } else {
                        text
                    }
                }
                Err(error) => {
                    let why = format!("the menu {name} can't be read ({error})");
                    tell(Event::Refused, &why);
                    menu::refusal(loader, &why)
                }
            },
            Ok(Verdict::Look) if loader == Loader::Ipxe => {
                tell(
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
                tell(
                    Event::Refused,
                    &format!(
                        "is refused: {why}; `{} {}` lets it install",
                        self.allow, client.mac
                    ),
                );
                menu::refusal(loader, why)
            }
            Err(error) => {
                tell(Event::Refused, &format!("is refused: {error:#}"));
                menu::refusal(loader, "the list of servers can't be read")
            }
        }
        .replace(SERVER, &self.server)
    }

    fn reinstalls(&self, client: &Client) -> bool {
        self.register.read().is_ok_and(|machines| {
            machines
                .get(&client.mac)
                .is_some_and(|machine| machine.reinstall)
        })
    }

    /// Why pxelinux starts nothing of ours; the menu shows it.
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

    /// Gives the site's data, if this server may have them, and notes it before they are gone.
    fn site(&self, client: &Client, ask: bool) -> Answer {
        let region = std::fs::read(self.folder.private("site.bin"));
        let given = region.map_err(anyhow::Error::from).and_then(|region| {
            let left = self.register.change(|machines| {
                let machine = machines
                    .get_mut(&client.mac)
                    .filter(|machine| judge(Some(machine), true) == Verdict::Install)?;
                if ask {
                    // A person may have changed the file.
                    machine.left = machine.left.saturating_sub(1);
                    machine.reinstall = false;
                    machine.given.push(Given {
                        time: now(),
                        address: client.address.clone(),
                    });
                }
                Some(machine.left)
            })?;
            Ok((region, left))
        });
        let tell =
            |event, detail: &str| self.show.tell(&client.mac, &client.address, event, detail);
        match given {
            Ok((region, Some(left))) => {
                if ask {
                    // A server that was to install again is no longer.
                    let written = guard::write_installed(&self.folder, &self.register);
                    if let Err(error) = written {
                        tell(
                            Event::Site,
                            &format!("may install again, which can't be undone: {error:#}"),
                        );
                    }
                    tell(
                        Event::Site,
                        &format!("was given the site's data, and may get them {left} times more"),
                    );
                }
                let name = netboot::SITE.trim_start_matches('/');
                Answer::Bytes([cpio::whole(name, 0o600, &region), cpio::end()].concat())
            }
            Ok((_, None)) => {
                tell(
                    Event::Refused,
                    "asked for the site's data, which it may not have",
                );
                Answer::Forbidden
            }
            Err(error) => {
                tell(
                    Event::Refused,
                    &format!("did not get the site's data: {error:#}"),
                );
                Answer::Forbidden
            }
        }
    }

    /// A client has fetched the file by which the guard tells that it starts the installed system.
    pub fn installed(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        let Some(client) = self.client((address, 0).into()) else {
            return Ok(());
        };
        let starts = self.register.change(|machines| {
            // One that is not on the list was installed from a CD or a stick.
            let Some(machine) = machines.get_mut(&client.mac) else {
                return true;
            };
            if !machine.reinstall {
                machine.installed.get_or_insert_with(now);
                machine.left = 0;
            }
            !machine.reinstall
        })?;
        if !starts {
            return Ok(());
        }
        self.show.tell(
            &client.mac,
            &client.address,
            Event::Installed,
            "starts its installed system",
        );
        Ok(())
    }
}

impl Desk for Office {
    fn answer(&self, path: &str, address: SocketAddr, ask: bool) -> Answer {
        let (path, more) = path.split_once('?').unwrap_or((path, ""));
        let open = |file: PathBuf| File::open(file).ok();
        let quiet = || Box::new(|_, _| ());
        if path == menu::KERNEL || (0..self.folder.initrds).any(|index| path == menu::initrd(index))
        {
            return open(self.folder.served(path))
                .map_or(Answer::Missing, |file| Answer::File(file, quiet()));
        }
        if path == super::serve::MODULE {
            return open(super::serve::module())
                .map_or(Answer::Missing, |file| Answer::File(file, quiet()));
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
            (Some(menu), _) => Answer::Bytes(self.menu(menu, (path, more), &client).into()),
            (_, menu::IMAGE) => open(self.folder.served(path)).map_or(Answer::Missing, |file| {
                Answer::File(
                    file,
                    Box::new(self.show.download(&client.mac, &client.address)),
                )
            }),
            (_, menu::SITE) => self.site(&client, ask),
            _ => Answer::Bytes(self.why(&client).into()),
        }
    }
}

#[cfg(test)]
mod tests;
