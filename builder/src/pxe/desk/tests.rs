use super::*;
use crate::pxe::register::Machine;
use std::time::Duration;

const MAC: &str = "52:54:00:ca:00:0a";

/// The request for the menu from an iPXE whose firmware does not report the memory size.
const MENU: &str = "boot.ipxe?memory=";

struct Site {
    _folder: tempfile::TempDir,
    office: Office,
}

impl Site {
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

        let register = Register {
            path: path.join("private/machines.json"),
        };
        register
            .change(|machines| machines.insert(MAC.into(), Machine::allowed()))
            .unwrap();
        let build_id = String::new();
        let neighbours = path.join("arp");
        let netboot_dir = Folder {
            format: 1,
            build_id,
            memory_mib: 1280,
            loaded_bytes: 1,
            initrds: 1,
            serial: None,
            path,
        };
        let office = Office {
            folder: netboot_dir,
            address: Ipv4Addr::new(10, 0, 0, 1),
            server: "10.0.0.1:81".into(),
            register,
            open_until: None,
            neighbours,
            show: Show::new(true),
            allow: "allow".into(),
        };
        Self {
            _folder: directory,
            office,
        }
    }

    fn get(&self, path: &str, client: &str) -> Option<String> {
        match self
            .office
            .answer(path, format!("{client}:1").parse().unwrap(), true)
        {
            Answer::Bytes(bytes) => Some(String::from_utf8(bytes).unwrap()),
            Answer::File(file, _) => Some(std::io::read_to_string(file).unwrap()),
            Answer::Forbidden | Answer::Missing => None,
        }
    }

    fn ask(&self, path: &str) -> String {
        self.get(path, "127.0.0.1").unwrap()
    }
}

#[test]
fn a_server_installs_and_then_only_looks_at_its_disk() {
    let site = Site::new();
    assert_eq!(site.ask(MENU), "ipxe installs from 10.0.0.1:81");
    assert!(site.ask("site.cpio").contains("the site"));
    assert!(
        site.get("site.cpio", "127.0.0.1").is_none(),
        "whoever takes its address next gets nothing"
    );
    assert!(site.ask(MENU).contains("chain tftp://10.0.0.1/cias.0"));
    site.office.installed(Ipv4Addr::LOCALHOST).unwrap();
    assert!(site.ask(MENU).contains("chain tftp://10.0.0.1/cias.0"));
    assert!(site.ask("pxelinux.cfg/default").contains("localboot"));
    assert!(site.get("site.cpio", "127.0.0.1").is_none());
}

#[test]
fn an_interrupted_installation_goes_on_as_often_as_was_allowed() {
    let site = Site::new();
    site.office
        .register
        .change(|machines| machines.get_mut(MAC).unwrap().allow(false, 3))
        .unwrap();
    for _ in 0..3 {
        assert_eq!(
            site.ask("looked.ipxe?memory="),
            "ipxe installs from 10.0.0.1:81"
        );
        assert_eq!(
            site.ask("pxelinux.cfg/01-52-54-00-ca-00-0a"),
            "pxelinux installs from 10.0.0.1:81"
        );
        assert!(site.ask("site.cpio").contains("the site"));
    }

    assert!(site.ask("pxelinux.cfg/default").contains("localboot"));
    assert!(
        site.ask("why.txt").contains("as often as it may")
            && site.ask("why.txt").contains(&format!("allow {MAC}"))
    );
    assert!(site.get("site.cpio", "127.0.0.1").is_none());
    assert_eq!(site.office.register.read().unwrap()[MAC].given.len(), 3);
}

#[test]
fn an_installed_server_installs_again_once_if_that_was_allowed() {
    let site = Site::new();
    site.office.installed(Ipv4Addr::LOCALHOST).unwrap();
    site.office
        .register
        .change(|machines| machines.get_mut(MAC).unwrap().allow(true, 1))
        .unwrap();
    // The boot check still finds the old system, and signals that before it reads that it is to
    // reinstall.
    site.office.installed(Ipv4Addr::LOCALHOST).unwrap();
    for menu in [MENU, "pxelinux.cfg/default"] {
        assert!(site.ask(menu).contains("installs"), "{menu}");
    }

    guard::write_installed(&site.office.folder, &site.office.register).unwrap();
    let named = || {
        std::fs::read_to_string(site.office.folder.path.join("tftp/installed"))
            .unwrap()
            .contains(MAC)
    };
    assert!(named());
    assert!(site.ask("site.cpio").contains("the site"));
    assert!(!named());
    assert!(!site.office.register.read().unwrap()[MAC].reinstall);
    assert!(site.ask(MENU).contains("cias.0"));
}

#[test]
fn others_get_neither_menu_nor_site_unless_the_window_is_open() {
    let mut site = Site::new();
    let other = "127.0.0.2";
    assert!(site.get(MENU, other).unwrap().contains("not on the list"));
    // An address without a neighbour is in another network.
    for (path, client) in [
        ("site.cpio", other),
        ("site.cpio", "127.0.0.3"),
        (MENU, "127.0.0.3"),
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

    assert_eq!(site.get("kernel", other).unwrap(), "the kernel");
    site.office.open_until = Some(Instant::now() + Duration::from_mins(1));
    assert!(site.get(MENU, other).unwrap().contains("installs"));
    site.office.open_until = Some(Instant::now());
    assert!(
        site.get("site.cpio", other).is_some(),
        "who came in time may end what it began"
    );
}

#[test]
fn a_question_that_wants_no_answer_counts_for_nothing() {
    let site = Site::new();
    let head = site
        .office
        .answer("site.cpio", "127.0.0.1:1".parse().unwrap(), false);
    assert!(matches!(head, Answer::Bytes(_)));
    assert_eq!(
        site.office.register.read().unwrap()[MAC],
        Machine::allowed()
    );
}

#[test]
fn a_server_with_too_little_memory_is_told_before_it_loads() {
    let site = Site::new();
    assert!(
        site.ask("boot.ipxe")
            .contains("chain http://10.0.0.1:81/boot.ipxe?memory=${smbios/19.8.4:hexraw}")
    );
    let small = site.ask("boot.ipxe?memory=ffff0f00");
    assert!(
        small.contains("has 1023 MiB of memory and needs 1280"),
        "{small}"
    );
    assert!(
        site.ask("boot.ipxe?memory=ffff1300")
            .contains("installs from")
    );
}
