//! Runs dnsmasq, which tells servers that boot from the network where to continue, and sends them
//! the first boot loader by TFTP.

use std::fmt::Write;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result};
use cias_host::mac::Mac;
use cias_host::outcome::ErrorClass;

const DNSMASQ_PATH: &str = "/usr/sbin/dnsmasq";
/// The first boot loader: the boot check, which finds out whether the server is installed already.
pub(crate) const BOOT_CHECK_FILE: &str = "cias.0";
/// The boot check fetches this file when it boots the installed system.
pub(crate) const INSTALLED_SIGNAL_FILE: &str = "installed";

pub(crate) struct DnsmasqConfig<'a> {
    /// The only interface on which dnsmasq answers.
    pub(crate) interface: &'a str,
    /// The interface's address and mask.
    pub(crate) address: (Ipv4Addr, Ipv4Addr),
    /// The URL of iPXE's menu.
    pub(crate) menu_url: String,
    /// Servers whose built-in iPXE is to be treated as plain PXE.
    pub(crate) without_ipxe: &'a [Mac],
    /// The addresses to lease, on a network without a DHCP server.
    pub(crate) dhcp_range: Option<(Ipv4Addr, Ipv4Addr)>,
    /// The TFTP root.
    pub(crate) tftp_root: &'a Path,
    /// The file in which dnsmasq records its leases.
    pub(crate) leases: &'a Path,
}

impl DnsmasqConfig<'_> {
    /// The text of the configuration file. iPXE identifies itself by DHCP option 175.
    fn render(&self) -> String {
        let Self {
            interface,
            address: (address, mask),
            menu_url: menu,
            without_ipxe,
            dhcp_range: range,
            tftp_root: files,
            leases,
        } = self;
        let mut text = format!(
            "port=0\ninterface={interface}\nexcept-interface=lo\nbind-interfaces\nuser=root\ngroup=root\nenable-tftp\ntftp-root={}\ntftp-no-fail\n",
            files.display()
        );

        // Writing into a String cannot fail.
        let _ = match range {
            None => writeln!(text, "dhcp-range={address},proxy,{mask}"),
            // Neither a gateway nor a name server: this network has none that we know of.
            Some((first, last)) => writeln!(
                text,
                "dhcp-range={first},{last},{mask},1h\ndhcp-option=3\ndhcp-option=6\ndhcp-leasefile={}",
                leases.display()
            ),
        };
        text.push_str("dhcp-match=set:ipxe,175\n");
        for mac in *without_ipxe {
            let _ = writeln!(text, "dhcp-mac=set:plain,{mac}");
        }

        let _ = write!(
            text,
            "pxe-service=tag:!ipxe,X86PC,CIAS,{BOOT_CHECK_FILE}\npxe-service=tag:ipxe,tag:plain,X86PC,CIAS,{BOOT_CHECK_FILE}\n\
             pxe-service=tag:ipxe,tag:!plain,X86PC,CIAS,{menu}\n"
        );
        text
    }
}

/// What dnsmasq's log reports.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DnsmasqEvent {
    /// The client with this address has received the whole file.
    Sent { file: String, client: String },
    /// dnsmasq has exited, with this as its last line.
    Ended(String),
}

/// Starts dnsmasq with its configuration in `file`, and waits until it is ready or has exited.
///
/// Call this from the main thread: the kernel kills dnsmasq when the calling thread ends, so that
/// it never outlives this program.
pub(crate) fn start(
    config: &DnsmasqConfig,
    file: &Path,
    on_event: impl Fn(DnsmasqEvent) + Send + 'static,
) -> Result<Child> {
    if !Path::new(DNSMASQ_PATH).exists() {
        return Err(ErrorClass::MissingTool.error(format!(
            "found no {DNSMASQ_PATH}; install it with `apt-get install dnsmasq-base`"
        )));
    }
    cias_host::files::write(file, config.render(), 0o600)?;

    let mut child = Command::new("setpriv")
        // If dnsmasq changed to another user or group, the kernel would clear the parent-death
        // signal.
        .args([
            "--pdeathsig",
            "KILL",
            DNSMASQ_PATH,
            "--keep-in-foreground",
            "--log-facility=-",
            "--pid-file=",
        ])
        .arg(format!("--conf-file={}", file.display()))
        // Keeps Ctrl-C from dnsmasq, because this program ends it.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("starting dnsmasq")?;

    let lines = BufReader::new(child.stderr.take().context("reading what dnsmasq says")?).lines();
    let (ready, started) = mpsc::channel();
    thread::spawn(move || {
        let mut last_line = String::new();
        for line in lines.map_while(Result::ok) {
            if line.contains(": started, ") {
                // Only the first message has a receiver.
                let _ = ready.send(());
            }
            match parse_sent_line(&line) {
                Some(event) => on_event(event),
                None => last_line = line,
            }
        }
        drop(ready);
        on_event(DnsmasqEvent::Ended(last_line));
    });
    // An error means that dnsmasq has exited, which `on_event` reports with the reason.
    let _ = started.recv();
    Ok(child)
}

/// Parses the log line about a file that was sent.
fn parse_sent_line(line: &str) -> Option<DnsmasqEvent> {
    // The process id follows the program's name.
    let message = line.split_once("dnsmasq-tftp")?.1.split_once(": ")?.1;
    let (path, client) = message.strip_prefix("sent ")?.rsplit_once(" to ")?;
    let file = path.rsplit('/').next()?.to_owned();
    Some(DnsmasqEvent::Sent {
        file,
        client: client.trim().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(range: Option<(Ipv4Addr, Ipv4Addr)>) -> String {
        let address = (Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(255, 0, 0, 0));
        let files = Path::new("/d/tftp");
        let leases = Path::new("/d/private/leases");
        let menu = "http://10.0.0.1/boot.ipxe".to_owned();
        let without_ipxe = &["52:54:00:00:00:01".parse().unwrap()];
        DnsmasqConfig {
            interface: "lan",
            address,
            menu_url: menu,
            without_ipxe,
            dhcp_range: range,
            tftp_root: files,
            leases,
        }
        .render()
    }

    #[test]
    fn dnsmasq_takes_the_configuration() {
        for range in [
            None,
            Some((Ipv4Addr::new(10, 0, 0, 10), Ipv4Addr::new(10, 0, 0, 20))),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text(range)).unwrap();
            let output = Command::new(DNSMASQ_PATH)
                .args(["--test", &format!("--conf-file={}", file.path().display())])
                .output()
                .expect("dnsmasq is installed by ci/setup");
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    }

    #[test]
    fn beside_another_dhcp_server_no_address_is_given() {
        assert!(text(None).contains("dhcp-range=10.0.0.1,proxy,255.0.0.0\n"));
        assert!(!text(None).contains("leasefile"));
    }

    #[test]
    fn only_lines_about_sent_files_are_events() {
        let told = parse_sent_line("dnsmasq-tftp[4711]: sent /d/tftp/installed to 10.0.1.55");
        assert_eq!(
            told,
            Some(DnsmasqEvent::Sent {
                file: "installed".into(),
                client: "10.0.1.55".into()
            })
        );
        assert_eq!(
            parse_sent_line("dnsmasq-tftp[4711]: file /d/x not found for 10.0.1.55"),
            None
        );
        assert_eq!(
            parse_sent_line("dnsmasq-tftp[4711]: error 0 TFTP Aborted received from 10.0.1.55"),
            None
        );
    }
}
