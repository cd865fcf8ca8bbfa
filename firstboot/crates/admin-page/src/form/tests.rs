use super::*;
use crate::tables::{DNS_RECORDS, NAS, NODES, REDIRECTS, VMS};

const HEAD: &str = r#"schema = 1
site.domain = "example.com"
wan = { netmask = "255.255.255.0", gateway = "192.168.56.1" }
external = { pve = "192.168.56.102", vm = { 0 = "192.168.56.104" } }

[[vm]]
vmid = 101
"#;

/// The form of VM 101, opened when the entry had `keys`, after the user has typed `changes`.
fn typed(keys: &str, changes: &[(&str, &str)]) -> EntryForm {
    let all = entries::list(&format!("{HEAD}{keys}")).unwrap();
    let open =
        |posted: &PostedFields| EntryForm::new(&VMS, Some("101".into()), all.first(), posted);

    let nothing = PostedFields::new();
    let mut posted = PostedFields::new();
    for field in open(&nothing).inputs.fields() {
        let sent = field.value.replace('\n', "\r\n");
        posted.insert(format!("seen.{}", field.key), sent.clone());
        posted.insert(field.key.clone(), sent);
    }
    for (key, value) in changes {
        posted.insert((*key).to_owned(), (*value).to_owned());
    }
    open(&posted)
}

/// Saves `form` when the entry has `keys`, and returns its keys afterwards.
fn save(mut form: EntryForm, keys: &str) -> Result<String, RejectedForm> {
    match form.apply_to(&format!("{HEAD}{keys}")) {
        Ok(text) => Ok(text.strip_prefix(HEAD).unwrap().to_owned()),
        Err(error) => Err(error.downcast().unwrap()),
    }
}

fn edited(keys: &str, changes: &[(&str, &str)]) -> String {
    save(typed(keys, changes), keys).unwrap()
}

#[test]
fn an_untouched_form_changes_no_byte() {
    let keys = "level = 'ADMIN'\naliases = ['b.example.com','a.example.com']\n\
                meta = { contact = \"two\\nlines \", description = \"\\na\\r\\nb\" }\n";

    assert_eq!(edited(keys, &[]), keys);
}

#[test]
fn comments_in_a_list_stay_beside_their_items() {
    let keys = "aliases = [\n  \"a.example.com\", # first\n  \"b.example.com\",\n  \"c.example.com\", # third\n]\n";
    let names = "a.example.com c.example.com,d.example.com";

    assert_eq!(
        edited(keys, &[("aliases", names)]),
        "aliases = [\n  \"a.example.com\", # first\n  \"c.example.com\", # third\n  \"d.example.com\",\n]\n"
    );
}

#[test]
fn ports_are_changed_removed_and_added_in_both_spellings() {
    let changes = [
        ("ports.0.int", "7008"),
        ("ports.1.name", ""),
        ("ports.1.ext", ""),
        ("ports.1.int", ""),
        ("ports.3.name", "c"),
        ("ports.3.ext", "09"),
        ("ports.3.int", "9"),
    ];

    let inline = "ports = [\n  { name = \"a\", ext = 7, int = 7 }, # kept\n  { name = \"b\", ext = 8, int = 8 },\n]\n";
    assert_eq!(
        edited(inline, &changes),
        "ports = [\n  { name = \"a\", ext = 7, int = 7008 }, # kept\n  { name = \"c\", ext = 9, int = 9 },\n]\n"
    );

    let tables = "[[vm.ports]]\nname = \"a\"\next = 7\nint = 7 # kept\n[[vm.ports]]\nname = \"b\"\next = 8\nint = 8\n";
    assert_eq!(
        edited(tables, &changes),
        "[[vm.ports]]\nname = \"a\"\next = 7\nint = 7008 # kept\n\n[[vm.ports]]\nname = \"c\"\next = 9\nint = 9\n"
    );
}

#[test]
fn a_port_that_has_moved_meanwhile_is_not_mistaken_for_another() {
    let before = "ports = [{ name = 'a', ext = 7, int = 7 }, { name = 'b', ext = 8, int = 8 }]\n";
    let meanwhile = "ports = [{ name = 'b', ext = 8, int = 8 }]\n";

    let opening_a = typed(before, &[("ports.0.secure", "public")]);
    assert_eq!(save(opening_a, meanwhile), Err(RejectedForm::Conflict));

    let unrelated = typed(before, &[("port", "81")]);
    assert_eq!(
        save(unrelated, meanwhile).unwrap(),
        format!("{meanwhile}port = 81\n")
    );
}

#[test]
fn an_error_is_shown_beside_the_field_that_caused_it() {
    let keys = "[[redirect]]\ndomain = 'old.example.com'\nurl = 'http://example.org'\n\
                [[vm]]\nvmid = 102\nenable = false\n";

    for (changes, key) in [
        (&[("port", "eighty")][..], "port"),
        (&[("vmid", "102")], "vmid"),
        (&[("vmid", "")], "vmid"),
        (&[("aliases", "old.example.com")], "aliases"),
        (&[("services.ssh.int", "0")], "services.ssh.int"),
        (&[("meta.expiry", "soon")], "meta.expiry"),
        (
            &[("ports.1.name", "a"), ("ports.1.ext", "7")],
            "ports.1.int",
        ),
    ] {
        let mut form = typed(keys, changes);
        form.apply_to(&format!("{HEAD}{keys}")).unwrap_err();

        let invalid: Vec<&str> = form
            .inputs
            .invalid_fields()
            .iter()
            .map(|(key, _)| *key)
            .collect();
        assert_eq!(invalid, [key], "{:?}", form.inputs.errors);
    }
}

/// The forms name their keys and defaults a second time, so they must agree with the reader.
#[test]
fn each_field_is_a_known_key_and_shows_its_real_default() {
    let entries = [
        (&VMS, "vmid = 102"),
        (&NODES, "node = 'a'\nip = '10.254.1.2'"),
        (&NAS, "node = 'a'\nip = '10.253.1.1'"),
        (
            &REDIRECTS,
            "domain = 'a.example.com'\nurl = 'http://example.org'",
        ),
        (&DNS_RECORDS, "domain = 'a.example.com'\ntxt = 'a'"),
    ];
    for (table, keys) in entries {
        let port = if table.has_ports {
            "ports = [{ name = 'a', ext = 7, int = 7 }]"
        } else {
            ""
        };
        let text = format!("{HEAD}[[{}]]\n{keys}\n{port}\n", table.name)
            .replace("external = {", "external = { nas = '192.168.56.103',");
        let index = usize::from(*table == VMS);
        let form = EntryForm::new(table, None, None, &PostedFields::new());
        for field in form.inputs.fields() {
            if field.port_position().is_some_and(|(port, _)| port > 0) {
                continue;
            }
            assert_agrees_with_reader(&text, field, |changed| {
                // A port whose fields are all empty would be removed.
                let mut name = form.inputs.field("ports.0.name").cloned();
                if let Some(name) = &mut name {
                    name.value = "a".into();
                }
                let fields: Vec<&Field> = name.iter().chain([changed]).collect();
                write::write_entry(&text, table.name, Some(index), &fields).unwrap()
            });
        }
    }

    let settings = SettingsForm::new(HEAD, &PostedFields::new()).unwrap();
    for field in settings.inputs.fields().filter(|it| it.key.contains('.')) {
        assert_agrees_with_reader(HEAD, field, |changed| {
            let mut document = cias_gateway::edit::parse(HEAD).unwrap();
            write::write_field(document.as_table_mut(), &changed.key, changed).unwrap();
            document.to_string()
        });
    }
}

/// `write` returns `text` with the value of a field.
fn assert_agrees_with_reader(text: &str, field: &Field, write: impl Fn(&Field) -> String) {
    let read_with = |value: &str| {
        let mut changed = field.clone();
        changed.value = value.to_owned();
        changed.seen.clear();
        load::validate_text("", &write(&changed))
    };

    for finding in read_with("x").err().unwrap_or_default() {
        assert_ne!(finding.found, "an unknown key", "{}", field.key);
    }

    // A default with a space, such as "80 or 443", is a description.
    if !field.default.is_empty() && !field.default.contains(' ') {
        let without = load::validate_text("", text).unwrap().router;
        let with = read_with(&field.default).unwrap().router;
        assert_eq!(format!("{with:?}"), format!("{without:?}"), "{}", field.key);
    }
}
