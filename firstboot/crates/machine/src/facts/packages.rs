//! The packages that dpkg knows, from its status file.

/// Where dpkg keeps it.
pub const FILE: &str = "/var/lib/dpkg/status";

/// One package. What the file does not say is `unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Package<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its version.
    pub version: &'a str,
    /// What is wanted and what is installed, in dpkg's three words.
    pub state: &'a str,
}

impl Package<'_> {
    /// Is it completely installed?
    pub fn is_installed(&self) -> bool {
        self.state == "install ok installed"
    }
}

/// All packages of a status file.
pub fn packages(status: &str) -> impl Iterator<Item = Package<'_>> {
    status
        .split("\n\n")
        .filter(|paragraph| !paragraph.trim().is_empty())
        .map(|paragraph| {
            let field = |key: &str| {
                let value = paragraph
                    .lines()
                    .find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
                value.unwrap_or("unknown")
            };
            Package {
                name: field("Package"),
                version: field("Version"),
                state: field("Status"),
            }
        })
}
