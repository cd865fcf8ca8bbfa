//! dnsmasq, which tells servers that boot from the network where to go on, and gives them the first loader
//! by TFTP.

use anyhow::{Context, Result};
use cias_firstboot::host::outcome::Class;
use std::fmt::Write;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

/// The program.
const PROGRAM: &str = "/usr/sbin/dnsmasq";
/// The first loader: the guard, which looks whether the server is installed already.
pub const GUARD: &str = "cias.0";
/// Fetched by the guard when it starts the installed system.
pub const INSTALLED: &str = "installed";

/// What it is to do.
pub struct Config<'a> {
    /// The one interface on which it answers.
    pub interface: &'a str,
    /// The interface's address and mask.
    pub address: (Ipv4Addr, Ipv4Addr),
    /// Where the menu of iPXE is.
    pub menu: String,
    /// Servers whose iPXE is not used, but what it has of PXE.
    pub without_ipxe: &'a [String],
    /// The addresses to give, on a network without a DHCP server.
    pub range: Option<(Ipv4Addr, Ipv4Addr)>,
    /// The folder that it gives files of.
    pub files: &'a Path,
    /// Where it remembers the addresses that it gave.
    pub leases: &'a Path,
}

impl Config<'_> {
    /// The configuration file. Option 175 is what iPXE is known by.
    fn text(&self) -> String {
        let Self {
            interface,
            address: (own, mask),
            menu,
            without_ipxe,
            range,
            files,
            leases,
        } = self;
        let mut text = format!(
            "port=0\ninterface={interface}\nexcept-interface=lo\nbind-interfaces\nuser=root\ngroup=root\nenable-tftp\ntftp-root={}\ntftp-no-fail\n",
            files.display()
        );
        let _ = match range {
            None => writeln!(text, "dhcp-range={own},proxy,{mask}"),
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
            "pxe-service=tag:!ipxe,X86PC,CIAS,{GUARD}\npxe-service=tag:ipxe,tag:plain,X86PC,CIAS,{GUARD}\n\
             pxe-service=tag:ipxe,tag:!plain,X86PC,CIAS,{menu}\n"
        );
        text
    }
}

/// What it tells.
#[derive(Debug, PartialEq, Eq)]
pub enum Told {
    /// A client has a whole file.
    Sent {
        /// Its name.
        file: String,
        /// The client's address.
        client: String,
    },
    /// It has ended; the last that it said.
    Ended(String),
}

/// Starts it, unless something is wrong with the configuration or a port is taken. It ends when this
/// program does, however that ends: the kernel sees to it when the thread is gone that calls this, so that
/// must be the main one.
pub fn start(config: &Config, file: &Path, tell: impl Fn(Told) + Send + 'static) -> Result<Child> {
    if !Path::new(PROGRAM).exists() {
        return Err(Class::MissingTool.error(format!(
            "found no {PROGRAM}; install it with `apt-get install dnsmasq-base`"
        )));
    }
    cias_firstboot::host::files::write(file, config.text(), 0o600)?;
    let mut child = Command::new("setpriv")
        // Another user or group than root would lose the kernel's promise to end it.
        .args([
            "--pdeathsig",
            "KILL",
            PROGRAM,
            "--keep-in-foreground",
            "--log-facility=-",
            "--pid-file=",
        ])
        .arg(format!("--conf-file={}", file.display()))
        // In a group of its own it hears no Ctrl-C: this program ends it.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("starting dnsmasq")?;
    let lines = BufReader::new(child.stderr.take().context("reading what dnsmasq says")?).lines();
    let (ready, started) = mpsc::channel();
    thread::spawn(move || {
        let mut last = String::new();
        for line in lines.map_while(Result::ok) {
            if line.contains(": started, ") {
                let _ = ready.send(());
            }
            match sent(&line) {
                Some(told) => tell(told),
                None => last = line,
            }
        }
        drop(ready);
        tell(Told::Ended(last));
    });
    // An error means that it has ended; the reason comes as its last words.
    let _ = started.recv();
    Ok(child)
}

/// Reads the line that tells of a file that was sent.
fn sent(line: &str) -> Option<Told> {
    // The number of its process follows the name.
    let told = line.split_once("dnsmasq-tftp")?.1.split_once(": ")?.1;
    let (path, client) = told.strip_prefix("sent ")?.rsplit_once(" to ")?;
    let file = path.rsplit('/').next()?.to_owned();
    Some(Told::Sent {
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
        let without_ipxe = &["52:54:00:00:00:01".to_owned()];
        Config {
            interface: "lan",
            address,
            menu,
            without_ipxe,
            range,
            files,
            leases,
        }
        .text()
    }

    #[test]
    fn dnsmasq_takes_the_configuration() {
        for range in [
            None,
            Some((Ipv4Addr::new(10, 0, 0, 10), Ipv4Addr::new(10, 0, 0, 20))),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text(range)).unwrap();
            let output = Command::new(PROGRAM)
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
    fn a_sent_file_is_told_from_other_lines() {
        let told = sent("dnsmasq-tftp[4711]: sent /d/tftp/installed to 10.0.1.55");
        assert_eq!(
            told,
            Some(Told::Sent {
                file: "installed".into(),
                client: "10.0.1.55".into()
            })
        );
        assert_eq!(
            sent("dnsmasq-tftp[4711]: file /d/x not found for 10.0.1.55"),
            None
        );
        assert_eq!(
            sent("dnsmasq-tftp[4711]: error 0 TFTP Aborted received from 10.0.1.55"),
            None
        );
    }
}
