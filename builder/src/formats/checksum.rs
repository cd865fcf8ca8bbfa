//! Parses a SHA-256 as people paste it: the bare digits, or a line of output of a checksum program.

/// Other hash algorithms, by the number of their hexadecimal digits.
const OTHER_ALGORITHMS: [(usize, &str); 5] = [
    (32, "MD5"),
    (40, "SHA-1"),
    (56, "SHA-224"),
    (96, "SHA-384"),
    (128, "SHA-512"),
];
/// Hexadecimal digits of a SHA-256.
const SHA256_DIGITS: usize = 64;
/// How checksum programs spell SHA-256.
const SHA256_SPELLINGS: [&str; 3] = ["SHA256", "SHA-256", "SHA2-256"];

/// The digits in lower case; the error says what was found instead. Known lines: sha256sum(1) of
/// coreutils, without and with `--tag`; openssl-dgst(1); the `sha256:` of container registries.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    extract_digits(text.trim()).map_err(|found| {
        format!(
            "found {found}, wanted a SHA-256: {SHA256_DIGITS} hexadecimal digits, or the line that \
             `sha256sum` prints"
        )
    })
}

fn extract_digits(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("nothing, as of a variable that is not set".into());
    }
    let lines = text.lines().count();
    if lines > 1 {
        return Err(format!("{lines} lines"));
    }

    let checksum = match split_tagged(text) {
        Some((algorithm, checksum))
            if SHA256_SPELLINGS
                .iter()
                .any(|name| algorithm.eq_ignore_ascii_case(name)) =>
        {
            checksum
        }
        Some((algorithm, _)) => return Err(format!("a checksum of the kind {algorithm}")),
        // sha256sum puts a backslash in front if it had to escape the file's name.
        None => text
            .trim_start_matches('\\')
            .split_whitespace()
            .next()
            .unwrap_or_default(),
    };

    if !checksum.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("something else than hexadecimal digits".into());
    }
    if checksum.len() == SHA256_DIGITS {
        return Ok(checksum.to_ascii_lowercase());
    }

    match OTHER_ALGORITHMS
        .iter()
        .find(|(digits, _)| *digits == checksum.len())
    {
        Some((digits, name)) => Err(format!("{digits} digits, as of an {name}")),
        None => Err(format!("{} digits", checksum.len())),
    }
}

/// Splits `ALGORITHM (FILE) = CHECKSUM`, with or without the spaces, and `ALGORITHM:CHECKSUM`.
fn split_tagged(text: &str) -> Option<(&str, &str)> {
    if let Some((algorithm, checksum)) = text
        .split_once(':')
        .filter(|(algorithm, _)| algorithm.len() < SHA256_DIGITS && !algorithm.contains([' ', '(']))
    {
        return Some((algorithm, checksum.trim()));
    }
    let (name, checksum) = text.rsplit_once(')')?;
    Some((
        name.split_once('(')?.0.trim_end(),
        checksum.trim_start().strip_prefix('=')?.trim_start(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_checksum_programs_are_read() {
        let sum = "0123456789abcdef".repeat(4);
        for text in [
            sum.clone(),
            sum.to_uppercase(),
            format!("  {sum}\n"),
            format!("{sum}  proxmox-ve_3.2.iso"),
            format!("{sum} *proxmox-ve_3.2.iso\r\n"),
            format!("\\{sum}  a\\\\b.iso"),
            format!("{sum}  a (1).iso"),
            format!("SHA256 (a (1) = b.iso) = {sum}"),
            format!("SHA2-256(proxmox.iso)= {sum}"),
            format!("SHA256(/isos/pve:3.2.iso)= {sum}"),
            format!("SHA256 (C:\\a.iso) = {sum}"),
            format!("sha256:{sum}"),
        ] {
            assert_eq!(parse(&text).as_deref(), Ok(&*sum), "{text:?}");
        }
    }

    #[test]
    fn what_is_no_sha_256_is_named() {
        let digits = |count: usize| "a".repeat(count);
        for (text, wanted) in [
            (String::new(), "found nothing"),
            (" \n".into(), "found nothing"),
            (digits(32), "an MD5"),
            (format!("{}  proxmox.iso", digits(40)), "an SHA-1"),
            (digits(128), "an SHA-512"),
            (digits(63), "63 digits"),
            ("proxmox.iso".into(), "something else"),
            (
                format!("MD5 (proxmox.iso) = {}", digits(32)),
                "the kind MD5",
            ),
            (
                format!("SHA3-256(proxmox.iso)= {}", digits(64)),
                "the kind SHA3-256",
            ),
            (format!("md5:{}", digits(32)), "the kind md5"),
            (
                format!("SHA512/256 (proxmox.iso) = {}", digits(64)),
                "the kind SHA512/256",
            ),
            (format!("{}  a\n{}  b", digits(64), digits(64)), "2 lines"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(
                error.contains(wanted) && error.contains("64 hexadecimal digits"),
                "{text:?}: {error}"
            );
        }
    }
}
