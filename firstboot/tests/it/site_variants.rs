//! Site files as other systems and editors save them: each is the same site, or a finding says why
//! not.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cias_site::{Finding, LoadedSite};

/// A comment in each sample, whose bytes depend on the encoding.
const COMMENT: &str = "# K\u{f6}ln\n";

/// The number of server entries in the large sample.
const SERVERS: usize = 300;

/// A name, a way to save a text, and part of the expected finding (empty if the site is the same).
type Variant = (&'static str, fn(&str) -> Vec<u8>, &'static str);

const VARIANTS: [Variant; 21] = [
    (
        "a byte order mark",
        |text| format!("\u{feff}{text}").into(),
        "",
    ),
    (
        "UTF-16 of Windows",
        |text| utf_16(&format!("\u{feff}{text}"), u16::to_le_bytes),
        "",
    ),
    (
        "UTF-16 of a network",
        |text| utf_16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        "",
    ),
    (
        "UTF-16 without a mark",
        |text| utf_16(text, u16::to_le_bytes),
        "a NUL byte",
    ),
    (
        "line ends of Windows",
        |text| text.replace('\n', "\r\n").into(),
        "",
    ),
    (
        "line ends of old Macs",
        |text| text.replace('\n', "\r").into(),
        "",
    ),
    (
        "two kinds of line ends",
        |text| text.replacen('\n', "\r\n", 5).into(),
        "",
    ),
    ("no line end at the end", |text| text.trim_end().into(), ""),
    (
        "lines of blanks",
        |text| text.replacen('\n', "\n \t \n\n", 3).into(),
        "",
    ),
    (
        "blanks at the ends of lines",
        |text| text.replacen('\n', "  \n", 5).into(),
        "",
    ),
    (
        "tabs for blanks",
        |text| text.replace(" = ", "\t=\t").into(),
        "",
    ),
    (
        "Latin-1",
        |text| {
            text.chars()
                .map(|c| u8::try_from(u32::from(c)).unwrap())
                .collect()
        },
        "the byte 0xF6",
    ),
    (
        "half of UTF-16",
        |text| utf_16(&format!("\u{feff}{text}"), u16::to_le_bytes)[..31].into(),
        "half a character",
    ),
    ("an empty file", |_| Vec::new(), "the file is empty"),
    (
        "no-break spaces",
        |text| text.replacen(" = ", "\u{a0}=\u{a0}", 1).into(),
        "a no-break space",
    ),
    (
        "a no-break space before a line",
        |text| text.replacen("\n[", "\n\u{a0}[", 1).into(),
        "a no-break space",
    ),
    (
        "curly quotes",
        |text| {
            text.replacen('"', "\u{201c}", 1)
                .replacen('"', "\u{201d}", 1)
                .into()
        },
        "a curly quote",
    ),
    (
        "one curly quote",
        |text| text.replacen("\"\n", "\u{201d}\n", 1).into(),
        "a curly quote",
    ),
    (
        "full-width signs",
        |text| text.replacen('=', "\u{ff1d}", 1).into(),
        "a full-width character",
    ),
    (
        "a Markdown code fence",
        |text| format!("```toml\n{text}```\n").into(),
        "a Markdown code fence",
    ),
    (
        "a second mark",
        |text| text.replacen('\n', "\n\u{feff}", 1).into(),
        "an invisible character",
    ),
];

/// Variants of the number in `schema = 1`, which a secrets file does not have.
const NUMBERS: [(&str, &str, &str); 8] = [
    ("a sign", "+1", ""),
    ("blanks around it", "  1\t", ""),
    ("a hexadecimal number", "0x1", ""),
    ("quotes", "\"1\"", "\"1\""),
    ("a fraction", "1.0", "1.0"),
    ("a comma", "1,0", "the value has no quotes"),
    ("a leading zero", "01", "the number begins with 0"),
    ("a full-width digit", "\u{ff11}", "a full-width character"),
];

fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Loads these files; the first is the site file.
fn load_files(files: &[(&str, Vec<u8>)]) -> Result<LoadedSite, Vec<Finding>> {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }
    cias_site::validate_site(&dir.path().join(files[0].0)).unwrap()
}

/// All values of a site, including its secrets.
fn all_values(loaded: &LoadedSite) -> String {
    let secrets = &loaded.site.secrets;
    let general = &loaded.site.site;
    let keys = [
        &secrets.key,
        &secrets.join_key,
        &secrets.enrol_host_key,
        &general.root_password_hash,
    ];
    format!("{} {keys:?}", serde_json::to_string(&loaded.site).unwrap())
}

fn fixture(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/site")
        .join(name);
    COMMENT.to_owned() + &fs::read_to_string(path).unwrap()
}

#[test]
fn a_site_is_the_same_however_it_was_saved_or_the_cause_is_named() {
    let least = fixture("good/least.toml");
    let servers =
        (0..SERVERS).map(|number| format!("\n[[nodes.machine]]\nserial = \"LARGE{number}\"\n"));
    let large = fixture("good/everything.toml")
        .replace("\n[role]", &(servers.collect::<String>() + "\n[role]"));
    let single_file = fixture("good/one-file-rsa.toml");
    let secrets = fixture("secrets.toml");

    // Each file of a sample is saved in each variant, while the others stay unchanged.
    for (sample, files) in [
        ("one file", vec![("site.toml", &single_file)]),
        (
            "the least",
            vec![("site.toml", &least), ("secrets.toml", &secrets)],
        ),
        (
            "every key and many servers",
            vec![("site.toml", &large), ("secrets.toml", &secrets)],
        ),
    ] {
        let clean: Vec<_> = files
            .iter()
            .map(|(name, text)| (*name, text.as_bytes().to_vec()))
            .collect();
        let wanted = all_values(&load_files(&clean).unwrap());
        for (at, (name, text)) in files.iter().enumerate() {
            let numbers =
                NUMBERS
                    .iter()
                    .filter(|_| *name == "site.toml")
                    .map(|(variant, number, cause)| {
                        (
                            *variant,
                            text.replacen("schema = 1", &format!("schema = {number}"), 1)
                                .into_bytes(),
                            *cause,
                        )
                    });
            let variants = VARIANTS
                .iter()
                .map(|(variant, save, cause)| (*variant, save(text), *cause));
            for (variant, bytes, cause) in variants.chain(numbers) {
                let mut saved = clean.clone();
                saved[at].1 = bytes;
                assert_ne!(saved[at].1, clean[at].1, "{variant}");
                let what = format!("{sample}, {name} with {variant}");
                match load_files(&saved) {
                    Ok(loaded) => {
                        assert_eq!(
                            (all_values(&loaded).as_str(), cause),
                            (wanted.as_str(), ""),
                            "{what}"
                        );
                    }
                    Err(findings) => {
                        let names_the_cause = |finding: &Finding| {
                            finding.found.contains(cause)
                                && finding.file.ends_with(name)
                                && !cause.is_empty()
                        };
                        assert!(
                            findings.iter().any(names_the_cause),
                            "{what}: {findings:#?}"
                        );
                    }
                }
            }
        }
    }
}
