//! The form for the WAN addresses, the access lists, HTTPS and the error page.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_gateway::load::{self, TLS_MODES};
use cias_gateway::{edit, entries};

use super::field::Control::{Lines, Number, Paragraph, Text};
use super::field::{Field, StoredKeys};
use super::sections::Section;
use super::{FormInputs, RejectedForm, write};
use crate::visit::PostedFields;

const GUEST_ADDRESS_PREFIX: &str = "external.vm.";

/// These two fields are no keys of the file. Together they add a key to `external.vm`.
const NEW_INDEX_FIELD: &str = "new_index";
const NEW_ADDRESS_FIELD: &str = "new_address";

pub(crate) struct SettingsForm {
    pub(crate) inputs: FormInputs,
}

impl SettingsForm {
    /// The form for the file `text`, filled in with whatever was `posted`.
    pub(crate) fn new(text: &str, posted: &PostedFields) -> Result<Self> {
        let keys = entries::settings(text)?;
        let index_of =
            |key: &String| load::guest_index(key.strip_prefix(GUEST_ADDRESS_PREFIX)?).ok();
        let indexes = keys
            .keys()
            .chain(posted.keys())
            .filter_map(index_of)
            .collect();

        let sections = vec![
            addresses(&indexes),
            new_address(),
            access_lists(),
            https(),
            acme(),
            error_page(),
        ];
        Ok(Self {
            inputs: FormInputs::new(sections, Some(&keys), posted),
        })
    }

    /// Returns `text` with the user's changes, or fails with a [`RejectedForm`].
    pub(crate) fn apply_to(&mut self, text: &str) -> Result<String> {
        let keys = entries::settings(text)?;
        self.inputs.merge(Some(&keys))?;
        let new_key = self.key_of_new_address(&keys).map_err(|(field, message)| {
            self.inputs.add_error(field, message);
            RejectedForm::Invalid
        })?;

        let mut document = edit::parse(text)?;
        for field in self.inputs.fields() {
            let key = match field.key.as_str() {
                NEW_INDEX_FIELD => None,
                NEW_ADDRESS_FIELD => new_key.as_deref(),
                key => Some(key),
            };
            if let Some(key) = key {
                write::write_field(document.as_table_mut(), key, field)?;
            }
        }
        let edited = document.to_string();

        // The working copy has a header line. Add one, so that findings have its line numbers.
        let Err(findings) = load::validate_text("", &format!("\n{edited}")) else {
            return Ok(edited);
        };
        for finding in &findings {
            let field_key = if new_key.as_ref() == Some(&finding.key) {
                Some(NEW_ADDRESS_FIELD)
            } else {
                self.inputs.field(&finding.key).map(|_| &*finding.key)
            };
            self.inputs.add_finding(field_key, finding);
        }
        Err(RejectedForm::Invalid.into())
    }

    /// The key that the user wants to add, if any. The error is a field with its message.
    fn key_of_new_address(
        &self,
        keys: &StoredKeys,
    ) -> Result<Option<String>, (&'static str, String)> {
        let index = self.inputs.typed(NEW_INDEX_FIELD);
        let address = self.inputs.typed(NEW_ADDRESS_FIELD);
        if index.is_empty() && address.is_empty() {
            return Ok(None);
        }

        let index = load::guest_index(index)
            .map_err(|wanted| (NEW_INDEX_FIELD, format!("Type {wanted}.")))?;
        let key = format!("{GUEST_ADDRESS_PREFIX}{index}");
        if keys.contains_key(&key) {
            let message = "This index already has an address. Change it above.";
            return Err((NEW_INDEX_FIELD, message.to_owned()));
        }
        if address.is_empty() {
            let message = "Type the address for this index.";
            return Err((NEW_ADDRESS_FIELD, message.to_owned()));
        }
        Ok(Some(key))
    }
}

fn addresses(indexes: &BTreeSet<u8>) -> Section {
    let mut fields = vec![Field::new("external.nas", "NAS", Text)];
    for index in indexes {
        let thousands = u32::from(*index) * 1000;
        let label = format!("VMs {}–{}", thousands + 101, thousands + 599);
        let key = format!("{GUEST_ADDRESS_PREFIX}{index}");
        fields.push(Field::new(key, &label, Text));
    }
    let hint = "Clear an address to remove it.";
    Section::new("addresses", "WAN addresses", hint, fields)
}

fn new_address() -> Section {
    let fields = vec![
        Field::new(NEW_INDEX_FIELD, "Index", Number)
            .with_hint("The thousands of the VMIDs: 1 for 1101–1599."),
        Field::new(NEW_ADDRESS_FIELD, "WAN address", Text)
            .with_hint("A free address in the WAN subnet."),
    ];
    let hint = "One address serves 495 VMs.";
    Section::new("new-address", "Add an address for VMs", hint, fields)
}

fn access_lists() -> Section {
    let fields = vec![
        Field::new("lists.admin", "Administrators", Lines)
            .with_hint("They reach everything. Empty means the whole WAN subnet."),
        Field::new("lists.workplace", "Workplace", Lines)
            .with_hint("They reach the levels workplace and public."),
        Field::new("lists.blacklist", "Blocked", Lines)
            .with_hint("They reach nothing, even if another list has them."),
    ];
    let hint = "One address or network on each line, such as 192.0.2.0/24.";
    Section::new("lists", "Access lists", hint, fields)
}

fn https() -> Section {
    let fields = vec![
        Field::choice("proxy.tls", "Certificates", TLS_MODES)
            .with_default("off")
            .with_hint("With dir, those that you add. With acme, the gateway obtains the others."),
        Field::checkbox("proxy.redirect_to_https", "Redirect to HTTPS", false)
            .with_hint("The default for all entries."),
    ];
    let hint = "For the names that the proxy serves.";
    Section::new("https", "HTTPS", hint, fields)
}

fn acme() -> Section {
    let fields = vec![
        Field::new("acme.email", "Contact's mail address", Text),
        Field::new("acme.directory", "Directory URL", Text).with_default("Let's Encrypt"),
        Field::checkbox(
            "acme.agree_to_terms",
            "I agree to the authority's terms",
            false,
        ),
        Field::new(
            "acme.ca_certificate",
            "Certificate of a private ACME server",
            Paragraph,
        )
        .with_hint("As PEM, without a key."),
    ];
    let hint = "The authority must reach each name at port 80.";
    Section::new("acme", "ACME", hint, fields)
}

fn error_page() -> Section {
    let fields = vec![
        Field::new("error_page.title", "Title", Text),
        Field::new("error_page.message", "Message", Paragraph),
        Field::new("error_page.home", "Link “Home”", Text).with_domain_names(),
        Field::new("error_page.about", "Link “About”", Text).with_domain_names(),
        Field::new("error_page.contact", "Link “Contact”", Text)
            .with_hint("A URL or a mail address."),
        Field::checkbox("error_page.html", "The message is HTML", false),
    ];
    let hint = "For unknown names, and machines that do not answer.";
    Section::new("error-page", "Error page", hint, fields)
}
