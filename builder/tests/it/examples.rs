//! The example sites in docs/examples work as their headers say.

use std::fs;
use std::path::Path;

use crate::bench::TestBench;

#[test]
fn each_example_site_passes_check_without_a_warning() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples");
    let examples: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "toml"))
        .collect();
    assert_ne!(examples, Vec::<std::path::PathBuf>::new());

    for example in examples {
        let bench = TestBench::new();
        let hash = format!("$6$salt${}", "a".repeat(86));
        let init = bench.run(&[
            "init",
            "--force",
            "--out",
            "site.toml",
            "--secrets",
            "secrets.toml",
            "--password-hash",
            &hash,
            "--mail",
            "admin@example.com",
            "--accept-eula",
        ]);
        assert!(init.status.success(), "{init:?}");
        fs::copy(&example, bench.path().join("site.toml")).unwrap();
        if fs::read_to_string(&example)
            .unwrap()
            .contains("gateway_password_hash")
        {
            let path = bench.path().join("secrets.toml");
            let secrets = fs::read_to_string(&path).unwrap();
            fs::write(path, format!("{secrets}gateway_password_hash = '{hash}'\n")).unwrap();
        }

        // The original plan suits both releases, and names none.
        let site = bench.path().join("site.toml");
        if cias_site::load(&site)
            .unwrap()
            .site
            .proxmox
            .version
            .is_none()
        {
            crate::bench::name_pve3_in(&site);
        }
        let check = bench.run(&["check", "site.toml"]);
        assert!(check.status.success(), "{}: {check:?}", example.display());
        assert!(
            !String::from_utf8_lossy(&check.stderr).contains("warning"),
            "{}: {check:?}",
            example.display()
        );
    }
}
