//! The look that all pages share: base template, components, stylesheet and security headers.

use anyhow::{Context, Result};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use serde::Serialize;

/// Headers for every response. A page can load only what its own server serves, and neither inline
/// scripts nor inline styles take effect.
pub const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self' data:; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, a browser would send `Origin: null` with a form.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

const SHARED_TEMPLATES: [(&str, &str); 2] = [
    ("base.html", include_str!("../assets/base.html")),
    ("components.html", include_str!("../assets/components.html")),
];

/// A file that the base template refers to.
#[derive(Debug, Clone, Copy)]
pub struct Asset {
    pub content_type: &'static str,
    pub body: &'static str,
}

/// Returns the shared file with the URL path `path`.
pub fn asset(path: &str) -> Option<Asset> {
    let (content_type, body) = match path {
        "/assets/style.css" => (
            "text/css; charset=utf-8",
            include_str!("../assets/style.css"),
        ),
        "/assets/icon.svg" => ("image/svg+xml", include_str!("../assets/icon.svg")),
        _ => return None,
    };

    Some(Asset { content_type, body })
}

/// Compiled HTML templates. Every value is escaped, and an undefined one is an error.
#[derive(Debug)]
pub struct PageTemplates {
    environment: Environment<'static>,
}

impl PageTemplates {
    /// Compiles `pages`, given as name and source, beside `base.html` and `components.html`.
    pub fn new(pages: &[(&'static str, &'static str)]) -> Result<Self> {
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_syntax(
            SyntaxConfig::builder()
                .trim_blocks(true)
                .lstrip_blocks(true)
                .build()?,
        );
        // Without this filter, no template can turn a user's text into markup.
        environment.remove_filter("safe");

        for (name, source) in SHARED_TEMPLATES.iter().chain(pages) {
            environment
                .add_template(name, source)
                .with_context(|| format!("compiling the template {name}"))?;
        }

        Ok(Self { environment })
    }

    /// Gives access to the environment, to add filters and global values.
    pub fn environment_mut(&mut self) -> &mut Environment<'static> {
        &mut self.environment
    }

    pub fn render(&self, name: &str, values: impl Serialize) -> Result<String> {
        self.environment
            .get_template(name)
            .and_then(|template| template.render(Serde(values)))
            .with_context(|| format!("rendering {name}"))
    }
}

#[cfg(test)]
mod tests {
    use minijinja::context;

    use super::*;

    const PAGE: &str = r#"{% extends "base.html" %}{% import "components.html" as ui %}
        {% block title %}{{ text }}{% endblock %}
        {% block content %}
          {{ ui.badge("ok", text) }}{{ ui.bar(50, text) }}
          {{ ui.field("note", text, value=text, error=text, hint=text) }}
          {% call ui.notice("error") %}{{ text }}{% endcall %}
        {% endblock %}"#;

    #[test]
    fn a_users_text_stays_text_in_every_component() {
        let templates = PageTemplates::new(&[("page", PAGE)]).unwrap();

        let page = templates
            .render("page", context! { text => "\"><script>" })
            .unwrap();

        assert!(!page.contains("<script>"), "{page}");
        assert_eq!(page.matches("&quot;&gt;&lt;script&gt;").count(), 8);
    }

    #[test]
    fn a_missing_value_and_the_filter_safe_are_errors() {
        let templates = PageTemplates::new(&[("page", PAGE), ("raw", "{{ text|safe }}")]).unwrap();

        assert!(templates.render("page", context! {}).is_err());
        assert!(templates.render("raw", context! { text => "a" }).is_err());
    }

    #[test]
    fn the_base_template_refers_only_to_shared_assets() {
        let templates = PageTemplates::new(&[]).unwrap();
        let page = templates.render("base.html", context! {}).unwrap();

        let mut count = 0;
        for rest in page.split("href=\"/assets/").skip(1) {
            let (name, _) = rest.split_once('"').unwrap();
            assert!(asset(&format!("/assets/{name}")).is_some(), "{name}");
            count += 1;
        }

        assert_eq!(count, 2);
    }
}
