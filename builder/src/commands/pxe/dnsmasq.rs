//! Runs dnsmasq, which tells servers that boot from the network where to continue, and sends them
//! the first boot loader by TFTP.

use std::fmt::Write;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::outcome::ErrorClass;
use cias_host::runner::process_without_secrets;

use super::dnsmasq_log::{self, ClientLine};
use super::interface::AddressPlan;
use super::ownership;
use super::tftp_root::{BOOT_CHECK_FILE, UEFI_IPXE_FILE};
use crate::io::host_tools;

/// The last line that dnsmasq logs at its start. By then it has all its sockets.
const READY_MESSAGE: &str = "]: TFTP root is ";

/// PXE's numbers for a 64-bit PC with UEFI. Firmware uses either (RFC 4578 and its errata).
const UEFI_ARCHITECTURES: [u8; 2] = [7, 9];

pub(crate) struct DnsmasqConfig<'a> {
    /// The only interface on which dnsmasq answers.
    pub(crate) interface: &'a str,
    pub(crate) addresses: AddressPlan,
    /// The URL of iPXE's menu.
    pub(crate) menu_url: &'a str,
    /// The URL of iPXE's first script under UEFI, if such servers are answered.
    pub(crate) uefi_script_url: Option<&'a str>,
    /// Servers whose built-in iPXE is to be treated as plain PXE.
    pub(crate) without_ipxe: &'a [Mac],
    pub(crate) tftp_root: &'a Path,
    /// The file in which dnsmasq records its leases.
    pub(crate) leases: &'a Path,
}

impl DnsmasqConfig<'_> {
    /// The text of the configuration file.
    fn render(&self) -> Result<String> {
        let address = self.addresses.own.addr();
        let mask = self.addresses.own.netmask();
        let mut text = String::new();

        writeln!(text, "port=0\nuser=root\ngroup=root")?;
        writeln!(text, "interface={}\nexcept-interface=lo", self.interface)?;
        writeln!(text, "listen-address={address}\nbind-interfaces")?;
        writeln!(
            text,
            "enable-tftp\ntftp-root={}",
            quote_path(self.tftp_root)?
        )?;

        if let Some((first, last)) = self.addresses.dhcp_range {
            writeln!(text, "dhcp-range={first},{last},{mask},1h")?;
            writeln!(text, "dhcp-leasefile={}", quote_path(self.leases)?)?;
            // Neither a router nor a name server: this network has none that we know of.
            writeln!(text, "dhcp-option=3\ndhcp-option=6")?;
        } else {
            writeln!(text, "dhcp-range={address},proxy,{mask}")?;
        }

        // iPXE identifies itself by DHCP option 175.
        writeln!(text, "dhcp-match=set:ipxe,175")?;
        for mac in self.without_ipxe {
            writeln!(text, "dhcp-mac=set:plain,{mac}")?;
        }
        for (tags, boot_file) in [
            ("tag:!ipxe", BOOT_CHECK_FILE),
            ("tag:ipxe,tag:plain", BOOT_CHECK_FILE),
            ("tag:ipxe,tag:!plain", self.menu_url),
        ] {
            writeln!(text, "pxe-service={tags},X86PC,CIAS,{boot_file}")?;
        }

        if let Some(url) = self.uefi_script_url {
            self.render_uefi_boot(&mut text, url)?;
        }
        Ok(text)
    }

    /// With a `pxe-service`, dnsmasq sends UEFI firmware to port 4011 for its boot file, but answers
    /// there only as a proxy. So a DHCP server names the file in its offer.
    fn render_uefi_boot(&self, text: &mut String, script_url: &str) -> Result<()> {
        for number in UEFI_ARCHITECTURES {
            writeln!(text, "dhcp-match=set:uefi,option:client-arch,{number}")?;
        }
        for (tag, boot_file) in [("tag:!ipxe", UEFI_IPXE_FILE), ("tag:ipxe", script_url)] {
            if self.addresses.dhcp_range.is_some() {
                writeln!(text, "dhcp-boot=tag:uefi,{tag},{boot_file}")?;
                continue;
            }
            for number in UEFI_ARCHITECTURES {
                writeln!(text, "pxe-service={tag},{number},CIAS,{boot_file}")?;
            }
        }
        Ok(())
    }
}

/// Quotes a path for dnsmasq, which would otherwise end it at a comma or a number sign.
fn quote_path(path: &Path) -> Result<String> {
    match path.to_str() {
        Some(text) if !text.contains(char::is_control) => Ok(format!(
            "\"{}\"",
            text.replace('\\', "\\\\").replace('"', "\\\"")
        )),
        _ => Err(ErrorClass::BadInput.error(format!(
            "{} has a control character or is not UTF-8, which dnsmasq can't serve; rename the \
             directory",
            path.display()
        ))),
    }
}

/// What dnsmasq's log reports.
#[derive(Debug)]
pub(crate) enum DnsmasqEvent {
    Client(ClientLine),
    /// dnsmasq has exited, for this reason.
    Ended(anyhow::Error),
}

/// A dnsmasq that runs until this value is dropped.
pub(crate) struct Dnsmasq(Child);

impl Dnsmasq {
    /// Starts dnsmasq with its configuration in `file`, and waits until it answers requests.
    ///
    /// Call this from the main thread: the kernel kills dnsmasq when the calling thread ends, so
    /// that it never outlives this program.
    pub(crate) fn start(
        config: &DnsmasqConfig,
        file: &Path,
        on_event: impl Fn(DnsmasqEvent) + Send + 'static,
    ) -> Result<Self> {
        files::write(file, config.render()?, 0o600)?;
        ownership::give_to_directory_owner(file);

        let mut dnsmasq = Self(spawn(file)?);
        let log = dnsmasq.0.stderr.take().context("reading dnsmasq's log")?;
        let mut lines = BufReader::new(log)
            .split(b'\n')
            .map_while(Result::ok)
            .map(|line| String::from_utf8_lossy(&line).into_owned());

        let mut last_line = String::new();
        while !last_line.contains(READY_MESSAGE) {
            last_line = lines.next().ok_or_else(|| start_error(&last_line))?;
            log::debug!("{last_line}");
        }

        thread::spawn(move || {
            for line in lines {
                match dnsmasq_log::parse_line(&line) {
                    Some(client_line) => on_event(DnsmasqEvent::Client(client_line)),
                    None => log::debug!("{line}"),
                }
                last_line = line;
            }
            let reason = format!("dnsmasq has ended; its last message was: {last_line}");
            on_event(DnsmasqEvent::Ended(ErrorClass::Failed.error(reason)));
        });
        Ok(dnsmasq)
    }
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            log::warn!("can't stop dnsmasq: {error}");
        }
    }
}

fn spawn(config_file: &Path) -> Result<Child> {
    process_without_secrets(host_tools::SETPRIV.locate()?)
        // If dnsmasq changed to another user or group, the kernel would clear this signal.
        .args(["--pdeathsig", "KILL"])
        .arg(host_tools::DNSMASQ.locate()?)
        .args(["--keep-in-foreground", "--log-facility=-", "--pid-file="])
        .arg(format!("--conf-file={}", config_file.display()))
        // dnsmasq translates its log.
        .env("LC_ALL", "C")
        // Keeps Ctrl-C from dnsmasq, because this program ends it.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("starting dnsmasq")
}

fn start_error(last_line: &str) -> anyhow::Error {
    ErrorClass::Failed.error(format!(
        "dnsmasq did not start: {}; if an address is in use, another DHCP or TFTP server runs on \
         this machine: stop it",
        last_line.trim_start_matches("dnsmasq: ").trim()
    ))
}
