//! Renders the templates in `overlay/templates`, which are compiled into the binary.

use anyhow::{Context, Result};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior, escape_formatter};
use serde::Serialize;

use super::text::escape_invisible;

/// Renders `template`. An undefined variable is an error, and line ends in values are escaped.
/// `name` appears in errors.
pub fn render(name: &str, template: &str, values: impl Serialize) -> Result<String> {
    let mut environment = Environment::empty();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_syntax(
        SyntaxConfig::builder()
            .trim_blocks(true)
            .keep_trailing_newline(true)
            .build()?,
    );
    environment.set_formatter(|out, state, value| match value.as_str() {
        Some(text) => Ok(out.write_str(&escape_invisible(text))?),
        None => escape_formatter(out, state, value),
    });

    environment
        .render_named_str(name, template, Serde(values))
        .with_context(|| format!("rendering {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_on_its_line_and_a_missing_one_is_an_error() {
        let values = serde_json::json!({"driver": "a\nNAME=\"eth0\"", "count": 7});
        let text = render(
            "rules",
            "# driver {{ driver }}\n{{ count }}{{ 1 if count == 8 }}\n",
            &values,
        )
        .unwrap();
        assert_eq!(text, "# driver a\\nNAME=\"eth0\"\n7\n");
        assert!(render("rules", "{{ other }}", &values).is_err());
    }
}
