use std::time::Duration;

use super::*;
use crate::commands::pxe::directory::Firmwares;
use crate::commands::pxe::server_list::ServerRecord;

const MAC: &str = "52:54:00:ca:00:0a";

/// The request for the menu from an iPXE whose firmware does not report the memory size.
const MENU_REQUEST: &str = "boot.ipxe?memory=";

struct Fixture {
    _directory: tempfile::TempDir,
    handler: BootHandler,
}

impl Fixture {
    /// A handler with one server on its list, which connects from 127.0.0.1.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        for (name, text) in [
            ("menus/boot.ipxe", "ipxe installs from @SERVER@"),
            ("menus/pxelinux.cfg", "pxelinux installs from @SERVER@"),
            ("private/site.bin", "the site"),
            ("tftp/installed", ""),
            ("served/kernel", "the kernel"),
            ("served/image.cpio", "the image"),
            (
                "arp",
                &format!(
                    "\n127.0.0.1 0x1 0x2 {MAC} * lan\n127.0.0.2 0x1 0x2 52:54:00:00:00:02 * lan\n"
                ),
            ),
        ] {
            std::fs::create_dir_all(path.join(name).parent().unwrap()).unwrap();
            std::fs::write(path.join(name), text).unwrap();
        }

        let neighbours = Neighbours {
            arp_table: path.join("arp"),
            interface: "lan".into(),
        };
        let netboot_dir = NetbootDir {
            format: 1,
            build_id: String::new(),
            memory_mib: 1280,
            loaded_bytes: 1,
            initrds: 1,
            serial: None,
            firmwares: Firmwares::Bios,
            path,
        };
        netboot_dir
            .server_list()
            .update(|servers| server_list::admit(servers, MAC))
            .unwrap();

        let handler = BootHandler {
            directory: netboot_dir,
            address: Ipv4Addr::new(10, 0, 0, 1),
            server: "10.0.0.1:81".into(),
            open_until: None,
            neighbours,
            events: EventReporter::new(true),
            allow_command: "allow".into(),
        };
        Self {
            _directory: directory,
            handler,
        }
    }

    fn request(&self, method: Method, path: &str, client: &str) -> Response {
        let peer = format!("{client}:1").parse().unwrap();
        self.handler
            .answer(&Request::new(method, &format!("/{path}"), peer).unwrap())
    }

    /// The text of the response, which is empty for a file, or `None` if the request is denied.
    fn get(&self, path: &str, client: &str) -> Option<String> {
        let response = self.request(Method::GET, path, client);
        let body = response.body().cloned().unwrap_or_default();
        (response.status() == StatusCode::OK).then(|| String::from_utf8(body.into()).unwrap())
    }

    fn get_as_listed(&self, path: &str) -> String {
        self.get(path, "127.0.0.1").unwrap()
    }
}

#[test]
fn under_uefi_the_disks_are_checked_unless_the_server_is_to_reinstall() {
    let mut site = Fixture::new();
    assert!(site.get("uefi.ipxe", "127.0.0.1").is_none());

    site.handler.directory.firmwares = Firmwares::BiosAndUefi;
    let check = "chain --autofree tftp://10.0.0.1/cias.efi ||\n";
    let rest = "chain --autofree http://10.0.0.1:81/looked.ipxe ||\nexit 1\n";
    assert_eq!(
        site.get_as_listed("uefi.ipxe"),
        format!("#!ipxe\n{check}{rest}")
    );

    let list = site.handler.directory.server_list();
    list.update(|servers| servers.get_mut(MAC).unwrap().allow(true, 1))
        .unwrap();
    assert_eq!(site.get_as_listed("uefi.ipxe"), format!("#!ipxe\n{rest}"));
}

#[test]
fn a_server_installs_once_and_then_only_checks_its_disks() {
    let site = Fixture::new();
    assert_eq!(
        site.get_as_listed(MENU_REQUEST),
        "ipxe installs from 10.0.0.1:81"
    );
    assert!(site.get("image.cpio", "127.0.0.1").is_some());
    assert!(site.get_as_listed("site.cpio").contains("the site"));
    assert!(
        site.get("site.cpio", "127.0.0.1").is_none()
            && site.get("image.cpio", "127.0.0.1").is_none(),
        "whoever takes its address next gets nothing"
    );
    assert!(
        site.get_as_listed(MENU_REQUEST)
            .contains("chain tftp://10.0.0.1/cias.0")
    );
    site.handler
        .record_installed(Ipv4Addr::LOCALHOST.into())
        .unwrap();
    assert!(
        site.get_as_listed(MENU_REQUEST)
            .contains("chain tftp://10.0.0.1/cias.0")
    );
    assert!(
        site.get_as_listed("pxelinux.cfg/default")
            .contains("localboot")
    );
    assert!(site.get("site.cpio", "127.0.0.1").is_none());
}

#[test]
fn an_interrupted_installation_goes_on_as_often_as_was_allowed() {
    let site = Fixture::new();
    site.handler
        .directory
        .server_list()
        .update(|servers| servers.get_mut(MAC).unwrap().allow(false, 3))
        .unwrap();
    for _ in 0..3 {
        assert_eq!(
            site.get_as_listed("looked.ipxe?memory="),
            "ipxe installs from 10.0.0.1:81"
        );
        assert_eq!(
            site.get_as_listed("pxelinux.cfg/01-52-54-00-ca-00-0a"),
            "pxelinux installs from 10.0.0.1:81"
        );
        assert!(site.get_as_listed("site.cpio").contains("the site"));
    }

    assert!(
        site.get_as_listed("pxelinux.cfg/default")
            .contains("localboot")
    );
    assert!(
        site.get_as_listed("why.txt").contains("as often as it may")
            && site
                .get_as_listed("why.txt")
                .contains(&format!("allow {MAC}"))
    );
    assert!(site.get("site.cpio", "127.0.0.1").is_none());
    assert_eq!(
        site.handler.directory.server_list().read().unwrap()[MAC]
            .deliveries
            .len(),
        3
    );
}

#[test]
fn an_installed_server_installs_again_once_if_that_was_allowed() {
    let site = Fixture::new();
    site.handler
        .record_installed(Ipv4Addr::LOCALHOST.into())
        .unwrap();
    site.handler
        .directory
        .server_list()
        .update(|servers| servers.get_mut(MAC).unwrap().allow(true, 1))
        .unwrap();
    // The boot check still finds the old system, and signals that before it reads that it is to
    // reinstall.
    site.handler
        .record_installed(Ipv4Addr::LOCALHOST.into())
        .unwrap();
    for menu in [MENU_REQUEST, "pxelinux.cfg/default"] {
        assert!(site.get_as_listed(menu).contains("installs"), "{menu}");
    }

    tftp_root::write_installed_signal(&site.handler.directory).unwrap();
    let named = || {
        std::fs::read_to_string(site.handler.directory.path.join("tftp/installed"))
            .unwrap()
            .contains(MAC)
    };
    assert!(named());
    assert!(site.get_as_listed("site.cpio").contains("the site"));
    assert!(!named());
    assert!(!site.handler.directory.server_list().read().unwrap()[MAC].reinstall);
    assert!(site.get_as_listed(MENU_REQUEST).contains("cias.0"));
}

#[test]
fn others_get_neither_menu_nor_site_unless_the_window_is_open() {
    let mut site = Fixture::new();
    let other = "127.0.0.2";
    assert!(
        site.get(MENU_REQUEST, other)
            .unwrap()
            .contains("not on the list")
    );
    // An address without a neighbour is in another network.
    for (path, client) in [
        ("site.cpio", other),
        ("image.cpio", other),
        ("image.cpio", "127.0.0.3"),
        ("site.cpio", "127.0.0.3"),
        (MENU_REQUEST, "127.0.0.3"),
    ] {
        assert!(site.get(path, client).is_none(), "{path} {client}");
    }

    for path in [
        "private/site.bin",
        "../private/site.bin",
        "site.bin",
        "pxe.json",
        "initrd-2",
        "",
    ] {
        assert!(site.get(path, "127.0.0.1").is_none(), "{path}");
    }

    assert!(site.get("kernel", other).is_some());
    site.handler.open_until = Some(Instant::now() + Duration::from_mins(1));
    assert!(site.get(MENU_REQUEST, other).unwrap().contains("installs"));
    site.handler.open_until = Some(Instant::now());
    assert!(
        site.get("site.cpio", other).is_some(),
        "who came in time may end what it began"
    );
}

#[test]
fn a_head_request_uses_up_no_attempt() {
    let site = Fixture::new();
    let head = site.request(Method::HEAD, "site.cpio", "127.0.0.1");
    assert_eq!(head.status(), StatusCode::OK);
    assert_eq!(
        site.handler.directory.server_list().read().unwrap()[MAC],
        ServerRecord::allowed()
    );
}

#[test]
fn a_server_with_too_little_memory_is_told_before_it_loads() {
    let site = Fixture::new();
    assert!(
        site.get_as_listed("boot.ipxe")
            .contains("chain http://10.0.0.1:81/boot.ipxe?memory=${smbios/19.8.4:hexraw}")
    );
    let small = site.get_as_listed("boot.ipxe?memory=ffff0f00");
    assert!(
        small.contains("has 1023 MiB of memory and needs 1280"),
        "{small}"
    );
    assert!(
        site.get_as_listed("boot.ipxe?memory=ffff1300")
            .contains("installs from")
    );
}

#[test]
fn a_small_first_range_of_memory_is_no_reason_to_refuse_a_large_server() {
    let mut site = Fixture::new();
    site.handler.directory.memory_mib = 2304;
    for query in ["memory=ffff1f00", "memory=ffff0f00&more=ffff9f00"] {
        let menu = site.get_as_listed(&format!("boot.ipxe?{query}"));
        assert!(menu.contains("installs from"), "{query}: {menu}");
    }
}

#[test]
fn a_server_that_seems_new_runs_the_boot_check_once() {
    let site = Fixture::new();
    let first = site.get_as_listed("boot.ipxe");
    assert!(
        first.starts_with("#!ipxe\nchain tftp://10.0.0.1/cias.0 "),
        "{first}"
    );
    assert!(!site.get_as_listed("looked.ipxe").contains("cias.0"));
}
