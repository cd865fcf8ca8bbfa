//! Redacts secrets. Every text of a support bundle or a report goes through this filter exactly once.
//!
//! Any 16 consecutive bytes of a known secret are hidden, as text, base64 or hexadecimal, so that a
//! part of it that was wrapped or cut off is hidden, too.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::ops::Range;

use aho_corasick::AhoCorasick;
use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};

use super::{PEM_BEGIN, PemScanner, REDACTED, heuristics};

/// This many consecutive bytes of a secret are hidden wherever they appear.
const WINDOW_SIZE: usize = 16;
/// Every window contains a half window that begins at a multiple of this length in the line.
const HALF_WINDOW_SIZE: usize = WINDOW_SIZE / 2;
/// Shorter secrets are ignored, because they would hide half of every text.
pub(super) const MIN_SECRET_LENGTH: usize = 6;
/// Longer lines are left out as a whole, so that memory stays bounded.
const MAX_LINE_LENGTH: usize = 256 << 10;
/// A line with more keywords is hidden as a whole: checking the value after each could take very
/// long.
const MAX_KEYWORDS_PER_LINE: usize = 64;

/// What every line is searched for, in a single pass.
enum SearchPattern {
    /// A known secret that is shorter than a window.
    Secret(Vec<u8>),
    /// A keyword, in upper or lower case, that a secret may follow.
    Keyword(&'static str),
    /// The `://` before the host of a URL.
    Url,
    /// The beginning of a private key or another PEM block.
    Pem,
}

pub struct SecretFilter {
    windows: HashSet<[u8; WINDOW_SIZE]>,
    /// Most lines contain no half of any window, and that is quick to check.
    half_windows: HashSet<[u8; HALF_WINDOW_SIZE]>,
    patterns: Vec<SearchPattern>,
    searcher: AhoCorasick,
}

impl SecretFilter {
    /// Hides `secrets` in all their forms. Each line of a secret counts as a secret, too.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> Result<Self> {
        let mut spellings = HashSet::new();
        for secret in secrets {
            // The whole is needed as well, because a binary key has no meaningful lines.
            spellings.extend(spellings_of(secret));
            for line in secret.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
                // A PEM mark is no secret, and the block that it begins is hidden anyway.
                if !line.starts_with(b"-----") {
                    spellings.extend(spellings_of(line));
                }
            }
        }

        let (short, long): (Vec<_>, Vec<_>) = spellings
            .into_iter()
            .partition(|form| form.len() < WINDOW_SIZE);
        let mut patterns: Vec<SearchPattern> = heuristics::SECRET_KEYWORDS
            .into_iter()
            .map(SearchPattern::Keyword)
            .collect();
        patterns.extend([SearchPattern::Url, SearchPattern::Pem]);
        patterns.extend(short.into_iter().map(SearchPattern::Secret));

        let searcher = AhoCorasick::builder()
            .ascii_case_insensitive(true)
            .build(patterns.iter().map(SearchPattern::bytes))
            .context("preparing the search for secrets")?;
        Ok(Self {
            windows: all_windows(&long),
            half_windows: all_windows(&long),
            patterns,
            searcher,
        })
    }

    /// Redacts one line. `pem` carries over whether the lines before it have left a PEM block open.
    pub fn redact_line(&self, line: &[u8], pem: &mut PemScanner) -> Vec<u8> {
        let (text, newline) = line
            .strip_suffix(b"\n")
            .map_or((line, &b""[..]), |line| (line, b"\n"));
        let ranges = self.secret_ranges(text, pem);
        if ranges.is_empty() {
            return line.to_vec();
        }

        let mut hidden = vec![false; text.len()];
        for range in ranges {
            hidden[range].fill(true);
        }

        let mut clean = Vec::with_capacity(line.len());
        for (index, byte) in text.iter().enumerate() {
            if !hidden[index] {
                clean.push(*byte);
            } else if index == 0 || !hidden[index - 1] {
                clean.extend(REDACTED.as_bytes());
            }
        }
        clean.extend(newline);
        clean
    }

    fn secret_ranges(&self, line: &[u8], pem: &mut PemScanner) -> Vec<Range<usize>> {
        let mut hidden: Vec<Range<usize>> = self.known_secret_ranges(line).collect();
        hidden.extend(heuristics::password_hashes(line));

        let mut keyword_count = 0;
        let mut in_pem = pem.is_open();
        for found in self.searcher.find_overlapping_iter(line) {
            match &self.patterns[found.pattern().as_usize()] {
                SearchPattern::Secret(secret) if line[found.range()] == **secret => {
                    hidden.push(found.range());
                }
                // The search ignores case, but a secret does not.
                SearchPattern::Secret(_) => {}
                SearchPattern::Keyword(keyword) => {
                    keyword_count += 1;
                    if keyword_count <= MAX_KEYWORDS_PER_LINE {
                        hidden.extend(heuristics::value_after_keyword(line, found.end(), keyword));
                    }
                }
                SearchPattern::Url => hidden.extend(heuristics::url_credentials(line, found.end())),
                SearchPattern::Pem => in_pem = true,
            }
        }

        if keyword_count > MAX_KEYWORDS_PER_LINE {
            hidden.push(0..line.len());
        }
        if in_pem {
            hidden.extend(pem.scan_line(line));
        }
        hidden
    }

    /// The windows of a line that are part of a secret.
    fn known_secret_ranges(&self, line: &[u8]) -> impl Iterator<Item = Range<usize>> {
        let halves = line
            .as_chunks::<HALF_WINDOW_SIZE>()
            .0
            .iter()
            .enumerate()
            .filter(|(_, half)| self.half_windows.contains(*half));
        // The windows in which this is the first aligned half window.
        let starts = halves.flat_map(|(index, _)| {
            (index * HALF_WINDOW_SIZE).saturating_sub(HALF_WINDOW_SIZE - 1)
                ..=index * HALF_WINDOW_SIZE
        });
        let windows = starts.map(|start| start..start + WINDOW_SIZE);
        windows.filter(|window| {
            line.get(window.clone())
                .is_some_and(|bytes| self.windows.contains(bytes))
        })
    }

    /// Copies a text line by line, and redacts it. The first `skip` bytes are read, to keep track
    /// of PEM blocks, but they are not copied, nor is the line in which they end, or one that
    /// `keeps` refuses.
    pub fn copy(
        &self,
        from: impl Read,
        mut to: impl Write,
        skip: u64,
        mut keeps: impl FnMut(&[u8]) -> bool,
    ) -> Result<()> {
        let mut from = BufReader::with_capacity(MAX_LINE_LENGTH, from);
        let mut pem = PemScanner::default();
        let mut offset = 0;
        let mut line = Vec::new();

        loop {
            line.clear();
            let count = (&mut from)
                .take(MAX_LINE_LENGTH as u64)
                .read_until(b'\n', &mut line)
                .context("reading it")?;
            if count == 0 {
                return Ok(());
            }

            let line_start = offset;
            offset += count as u64;
            let clean = if line.last() != Some(&b'\n') && count == MAX_LINE_LENGTH {
                pem.scan_line(&line);
                offset += from.skip_until(b'\n').context("reading it")? as u64;
                format!("{REDACTED}, a line of more than {MAX_LINE_LENGTH} bytes\n").into_bytes()
            } else {
                self.redact_line(&line, &mut pem)
            };

            if line_start >= skip && keeps(&line) {
                to.write_all(&clean).context("writing its copy")?;
            }
        }
    }

    pub fn redact_text(&self, text: &str) -> String {
        let mut pem = PemScanner::default();
        let lines = text
            .split_inclusive('\n')
            .map(|line| self.redact_line(line.as_bytes(), &mut pem));
        String::from_utf8_lossy(&lines.collect::<Vec<_>>().concat()).into_owned()
    }
}

impl SearchPattern {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Secret(secret) => secret,
            Self::Keyword(word) => word.as_bytes(),
            Self::Url => heuristics::URL_SEPARATOR,
            Self::Pem => PEM_BEGIN,
        }
    }
}

/// All runs of `SIZE` bytes in `forms`.
fn all_windows<const SIZE: usize>(forms: &[Vec<u8>]) -> HashSet<[u8; SIZE]> {
    let pieces = forms.iter().flat_map(|form| form.windows(SIZE));
    pieces.filter_map(|piece| piece.try_into().ok()).collect()
}

/// The ways to write a secret; none if it is too short.
fn spellings_of(secret: &[u8]) -> Vec<Vec<u8>> {
    if secret.len() < MIN_SECRET_LENGTH || secret.starts_with(b"-----") {
        return Vec::new();
    }
    let mut forms = vec![secret.to_vec()];
    forms.extend(encodings_of(secret));
    if let Some(bytes) = from_hex(secret) {
        forms.extend(encodings_of(&bytes));
        forms.push(bytes);
    }
    let slashes = String::from_utf8_lossy(secret).replace('/', "\\/");
    forms.push(slashes.into_bytes());
    forms
}

/// `bytes` in hexadecimal and in base64. Base64 depends on the position in a longer text, so there
/// is one form for each of the three, without the characters that depend on neighbouring bytes.
fn encodings_of(bytes: &[u8]) -> Vec<Vec<u8>> {
    let hex = cias_host::hex::encode(bytes);
    let mut forms = vec![hex.to_ascii_uppercase().into_bytes(), hex.into_bytes()];

    for offset in 0..3 {
        let padded = [vec![0; offset], bytes.to_vec()].concat();
        let first = (offset * 8).div_ceil(6);
        let last = padded.len() * 8 / 6;
        for engine in [&STANDARD, &URL_SAFE] {
            let text = engine.encode(&padded).into_bytes();
            forms.push(text[first..last].to_vec());
        }
    }
    forms
}

/// The bytes that a text stands for, if it has only hexadecimal digits.
fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(text)
        .ok()
        .filter(|text| text.len().is_multiple_of(2) && text.is_ascii())?;
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn clean(secrets: &[&str], text: &str) -> String {
        SecretFilter::new(secrets.iter().map(|secret| secret.as_bytes()))
            .unwrap()
            .redact_text(text)
    }

    #[test]
    fn a_known_secret_is_hidden_in_every_form_and_part() {
        let bytes = from_hex(KEY.as_bytes()).unwrap();
        for form in [
            KEY.to_owned(),
            KEY.to_ascii_uppercase(),
            KEY[20..40].to_owned(),
            STANDARD.encode(&bytes),
            STANDARD.encode(KEY),
            URL_SAFE.encode(&bytes),
            String::from_utf8(encodings_of(KEY.as_bytes())[0].clone()).unwrap(),
        ] {
            // The last character of base64 encodes less than a byte.
            let shown = clean(&[KEY], &format!("a {form} b\n"));
            let rest = shown
                .strip_prefix("a [redacted]")
                .and_then(|rest| rest.strip_suffix(" b\n"));
            assert!(rest.is_some_and(|rest| rest.len() <= 3), "{form}: {shown}");
        }
        for before in ["", "x", "xy"] {
            let text = STANDARD.encode(format!("{before}{KEY} and more"));
            let shown = clean(&[KEY], &text);
            assert!(shown.contains(REDACTED) && shown.len() < 35, "{shown}");
            let text = STANDARD.encode(format!("{before}abcd1234 and more"));
            assert!(clean(&["abcd1234"], &text).contains(REDACTED), "{text}");
        }
        assert_eq!(
            clean(&[KEY], "0123456789 is a number\n"),
            "0123456789 is a number\n"
        );
    }

    #[test]
    fn values_after_keywords_are_hidden() {
        for (line, wanted) in [
            ("auth_pass abcd1234", "auth_pass [redacted]"),
            (
                "<fence passwd=\"p w\" x=\"1\"/>",
                "<fence passwd=[redacted]\" x=\"1\"/>",
            ),
            (
                "{\"Secret_key\": \"ab\", \"b\": 1}",
                "{\"Secret_key\": [redacted]\", \"b\": 1}",
            ),
            ("PassWord=hunter2&user=me", "PassWord=[redacted]&user=me"),
            ("password=passwd=\"p w\" x", "password=[redacted]\" x"),
            (
                "https://me:pw@example.com/x",
                "https://[redacted]@example.com/x",
            ),
            (
                "vrrp_password: found nothing",
                "vrrp_password: found nothing",
            ),
            ("Failed password for root", "Failed password for root"),
            ("password=", "password="),
        ] {
            assert_eq!(clean(&[], line), wanted);
        }
        assert_eq!(
            clean(
                &[],
                &format!("a{}\nb", "password=".repeat(MAX_KEYWORDS_PER_LINE + 1))
            ),
            "[redacted]\nb"
        );
    }

    #[test]
    fn a_cut_begins_after_a_whole_line_and_knows_what_came_before_it() {
        let text = "one\n-----BEGIN RSA PRIVATE KEY-----\nMHcCAQEE\nQQ==\n-----END RSA PRIVATE KEY-----\ntwo\n";
        let mut out = Vec::new();
        SecretFilter::new([])
            .unwrap()
            .copy(text.as_bytes(), &mut out, 40, |_| true)
            .unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "[redacted]\n[redacted]\ntwo\n"
        );
    }

    #[test]
    fn a_line_without_an_end_is_left_out() {
        let text = format!("one\n{}{KEY}\ntwo\n", "a ".repeat(MAX_LINE_LENGTH));
        let mut out = Vec::new();
        SecretFilter::new([])
            .unwrap()
            .copy(text.as_bytes(), &mut out, 0, |_| true)
            .unwrap();
        let wanted = format!("one\n{REDACTED}, a line of more than {MAX_LINE_LENGTH} bytes\ntwo\n");
        assert_eq!(String::from_utf8(out).unwrap(), wanted);
    }
}
