//! `router.toml`, and what the gateway renders from it.

use cias_gateway::load;
use cias_gateway::render::RenderedFiles;

/// A file that passes validation must render. Each finding is one line without control characters.
/// Returns whether the file is valid.
pub fn feed(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return false;
    };

    match load::validate_text("router.toml", text) {
        Ok(loaded) => {
            RenderedFiles::of(&loaded.router).expect("a valid file renders");
            true
        }
        Err(findings) => {
            for finding in findings {
                assert!(
                    !finding.to_string().contains(char::is_control),
                    "{finding:?}"
                );
            }
            false
        }
    }
}
