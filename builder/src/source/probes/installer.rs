//! Checks the stock installer: it must be a known one, or use only those parts of Gtk3 that our
//! front end has.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use super::{ProbeLevel, Verdict};
use crate::formats::iso9660::{EntryKind, IsoImage};
use crate::io::copy::hash_bytes;
use crate::io::output::list_or;

/// The installer, and what starts it.
const PROXINSTALL: &str = "/usr/bin/proxinstall";
const INSTALLER_STARTER: &str = "/sbin/unconfigured.sh";
const MAX_SCRIPT_BYTES: u64 = 4 << 20;

/// Known installers by SHA-256, named by version and commit of proxmox/pve-installer.
const KNOWN_INSTALLERS: [(&str, &str); 8] = [
    (
        "2ee293dc8ad8da86e364402dcf4ee4208bbd79f80c7d08242ab54973b928746f",
        "3.0 (848894f)",
    ),
    (
        "c1c838f791a22bd6a01b93a755b31b6b8250fb7cd2159a0e29f07280469c031d",
        "3.1-1 early (77d3fd3)",
    ),
    (
        "b0cd0290da3299ee4ad445305c3d230522f538d80c05aad2f1c70a9e07cf28d5",
        "3.1 (f91c161), expected in 3.2",
    ),
    (
        "09fc29def1dd370a95c70528e0e4fc94548cef0b58651bcad88231297ae83739",
        "3.3-1 (cd0cff3)",
    ),
    (
        "8917112a183c3017173e60de2f2690450f923c45e833cbb0b8c752bccb3d7422",
        "3.3 (21eb060)",
    ),
    (
        "497e867395eb9069dbefbffb0bc4647c94c7777d6786d4df70d745706987a2a0",
        "3.3-2 (84761f9)",
    ),
    (
        "c3e822271efc98b108e01f0c2dd12fb2fbc86654da1abc497d5dfde2568053b7",
        "3.3 (4a5dbe6)",
    ),
    (
        "b046da4d2522ca3fed2628da1bf6d77b4a753ad59068c48cb989bb4556400f64",
        "3.4 (0bdc3d3)",
    ),
];

/// What our front end offers, one item a line. The tests of the front end read the same list.
const FRONT_END_API: &str = include_str!("../../../../preseed/surface.txt");
/// Methods of Perl's own file and select objects, which the installers use besides Gtk3's.
const PERL_METHODS: [&str; 18] = [
    "autoflush",
    "binmode",
    "blocking",
    "can_read",
    "can_write",
    "close",
    "count",
    "eof",
    "fileno",
    "flush",
    "getline",
    "getlines",
    "handles",
    "new",
    "opened",
    "print",
    "printf",
    "read",
];

/// The installer's name, if it is a known one, and the verdict.
pub(crate) fn probe(image: &IsoImage) -> Result<(Option<&'static str>, Verdict)> {
    let entry = image
        .resolve(PROXINSTALL)
        .with_context(|| format!("{PROXINSTALL} is not on the image"))?;
    let script = image.read(entry, MAX_SCRIPT_BYTES)?;
    let starter = image
        .resolve(INSTALLER_STARTER)
        .with_context(|| format!("{INSTALLER_STARTER} is not on the image"))?;
    ensure!(starter.size() > 0, "{INSTALLER_STARTER} is empty");
    ensure!(!script.is_empty(), "{PROXINSTALL} is empty");

    let sha256 = hash_bytes(&script);
    let known = KNOWN_INSTALLERS
        .iter()
        .find(|(known, _)| *known == sha256)
        .map(|(_, name)| *name);
    if let Some(name) = known {
        return Ok((known, (ProbeLevel::Ok, format!("known: {name}"))));
    }

    let script = String::from_utf8_lossy(&script);
    ensure!(
        script.contains("Gtk3"),
        "{PROXINSTALL} is no installer of Proxmox's: it does not use Gtk3"
    );
    let unknown = unsupported_usages(&script);
    let not_known = format!("not a known one (SHA-256 {sha256})");
    let verdict = if unknown.is_empty() {
        let text = format!("{not_known}, but it uses only what the front end offers");
        (ProbeLevel::Note, text)
    } else {
        let list = Vec::from_iter(unknown).join(", ");
        let text = format!("{not_known}, and it uses what the front end has not: {list}");
        (ProbeLevel::Fatal, text)
    };
    Ok((None, verdict))
}

/// Everything in the script that touches Gtk3 and is not in [`FRONT_END_API`].
fn unsupported_usages(script: &str) -> BTreeSet<String> {
    let offered: BTreeSet<&str> = FRONT_END_API
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::trim)
        .collect();
    let methods: BTreeSet<&str> = offered
        .iter()
        .filter_map(|line| line.strip_prefix("method ").or(line.strip_prefix("never ")))
        .filter_map(|line| line.split_whitespace().next_back())
        .chain(PERL_METHODS)
        .collect();
    let classes: BTreeSet<&str> = offered
        .iter()
        .filter_map(|line| line.strip_prefix("method ")?.split_whitespace().next())
        .collect();
    let offers_method =
        |class: &str, method: &str| offered.contains(format!("method {class} {method}").as_str());

    let mut unknown = BTreeSet::new();
    for line in script
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
    {
        for (at, _) in line.match_indices("Gtk3") {
            let name =
                prefix_while(&line[at..], |c| is_word_char(c) || c == ':').trim_end_matches(':');
            let rest = &line[at + name.len()..];
            let (is_offered, usage) = if let Some(constant) = name.strip_prefix("Gtk3::Gdk::") {
                let entry = format!("const {constant}");
                (offered.contains(entry.as_str()), name.to_owned())
            } else if let Some(rest) = rest.strip_prefix("->") {
                let method = prefix_while(rest, is_word_char);
                (offers_method(name, method), format!("{name}->{method}"))
            } else if rest.starts_with('(') {
                // Later installers call Gtk3::main_iteration() as a function.
                let call = name.rsplit_once("::");
                (
                    call.is_some_and(|(class, method)| offers_method(class, method)),
                    format!("{name}()"),
                )
            } else {
                (classes.contains(name), name.to_owned())
            };
            if !is_offered {
                unknown.insert(usage);
            }
        }

        for (at, _) in line.match_indices("->") {
            let method = prefix_while(&line[at + 2..], is_word_char);
            if !method.is_empty() && !methods.contains(method) {
                unknown.insert(format!("->{method}"));
            }
        }

        for (at, _) in line.match_indices(".htm") {
            let start = line[..at]
                .rfind(|c| !(is_word_char(c) || c == '-'))
                .map_or(0, |found| found + 1);
            if line[..start].ends_with('$') {
                // The name is built at run time, and the front end then reports a page that it does
                // not know.
                continue;
            }
            let page = format!("{}.htm", &line[start..at]);
            if start < at && !offered.contains(format!("page {page}").as_str()) {
                unknown.insert(page);
            }
        }
    }
    unknown
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn prefix_while(text: &str, accept: impl Fn(char) -> bool) -> &str {
    &text[..text.find(|c| !accept(c)).unwrap_or(text.len())]
}

/// Finds perl, and any real Gtk3 module, which ours must precede in the search path (probe 10).
pub(crate) fn probe_perl(image: &IsoImage) -> Result<Verdict> {
    let perl = image.resolve("/usr/bin/perl");
    ensure!(
        perl.is_some_and(|entry| entry.kind == EntryKind::File && entry.size() > 0),
        "/usr/bin/perl is not on the image, or it is empty"
    );

    let versions: BTreeSet<_> = image
        .children("/usr/share/perl")
        .chain(image.children("/usr/lib/perl"))
        .map(crate::formats::iso9660::IsoEntry::name)
        .filter(|name| name.starts_with(|c: char| c.is_ascii_digit()))
        .collect();
    let gtk: Vec<_> = image
        .entries()
        .filter(|entry| entry.path.ends_with("/Gtk3.pm"))
        .map(|entry| entry.path.as_str())
        .collect();
    let text = format!(
        "versions: {}; Gtk3.pm: {}; ours comes first by PERL5LIB",
        list_or(&Vec::from_iter(versions), "none"),
        list_or(&gtk, "none")
    );
    Ok((ProbeLevel::Ok, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_front_end_offers_is_covered() {
        let script = "use Gtk3 '-init';\nuse Gtk3::WebKit;\nmy $w = Gtk3::Window->new('toplevel');\n\
            #my $f = Gtk3::Frame->new();\n$w->show_all(); $fh->close();\nGtk3::main_iteration();\n\
            if ($k == Gtk3::Gdk::KEY_Tab) {}\ndisplay_html ('page1.htm'); \"$dir/html/$x.htm\"\n";
        assert_eq!(unsupported_usages(script), BTreeSet::new());
    }

    #[test]
    fn everything_else_is_named() {
        let script = "my $n = Gtk3::Notebook->new();\n$n->append_page($x);\nGtk3::Window->foo;\n\
            Gtk3::Gdk::KEY_F1;\ndisplay_html('summary.htm');\nGtk3::rest_in_peace();\nGtk3::Assistant;\n";
        let wanted = [
            "->append_page",
            "->foo",
            "Gtk3::Assistant",
            "Gtk3::Gdk::KEY_F1",
            "Gtk3::Notebook->new",
            "Gtk3::Window->foo",
            "Gtk3::rest_in_peace()",
            "summary.htm",
        ];
        assert_eq!(
            unsupported_usages(script)
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
            wanted
        );
    }
}
