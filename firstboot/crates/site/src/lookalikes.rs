//! Names the lookalike and invisible characters that editors and web pages insert, and says what to
//! type instead.

/// The name of such a character, and what to type instead.
fn describe(c: char) -> Option<(&'static str, String)> {
    let plain = |c: char| format!("a plain {c}");
    let (name, instead) = match c {
        '\u{2018}'..='\u{201f}' => ("a curly quote", plain('"')),
        '\u{ab}' | '\u{bb}' | '\u{b4}' | '\u{2032}' | '\u{2033}' | '\u{2039}' | '\u{203a}' => {
            ("a quote of another kind", plain('"'))
        }
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "a plain blank".into()),
        '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => {
            ("a wide space", "a plain blank".into())
        }
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a dash", plain('-')),
        '\u{2026}' => ("an ellipsis", "plain dots".into()),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}' | '\u{2029}' | '\u{2060}' | '\u{feff}' => {
            ("an invisible character", "nothing in its place".into())
        }
        '\u{ff01}'..='\u{ff5e}' => {
            let narrow = char::from_u32(c as u32 - 0xfee0).filter(char::is_ascii_punctuation);
            // Letters and digits are not shown: they may be a password's.
            let instead = narrow.map_or("the plain letter or digit".into(), plain);
            ("a full-width character", instead)
        }
        _ => return None,
    };
    Some((name, instead))
}

/// The first lookalike in `text`: its offset, its name, and what to type instead.
pub(super) fn find_first(text: &str) -> Option<(usize, &'static str, String)> {
    text.char_indices()
        .find_map(|(at, c)| describe(c).map(|(name, instead)| (at, name, instead)))
}

/// Appends a hint about the first lookalike in `text` to the description `shown`.
pub(super) fn with_hint(shown: String, text: &str) -> String {
    match find_first(text) {
        Some((_, name, instead)) => format!("{shown}, with {name} in it (type {instead})"),
        None => shown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_looks_like_another_character_is_named() {
        for (text, wanted) in [
            (
                "\u{201c}a\u{201d}",
                Some((0, "a curly quote", "a plain \"")),
            ),
            (
                "\u{ab}a\u{bb}",
                Some((0, "a quote of another kind", "a plain \"")),
            ),
            ("a\u{a0}b", Some((1, "a no-break space", "a plain blank"))),
            (
                "a \u{ff1d} 1",
                Some((2, "a full-width character", "a plain =")),
            ),
            (
                "\u{ff11}0.0.0.1",
                Some((0, "a full-width character", "the plain letter or digit")),
            ),
            ("1\u{2013}7", Some((1, "a dash", "a plain -"))),
            (
                "a\u{200b}",
                Some((1, "an invisible character", "nothing in its place")),
            ),
            ("K\u{f6}ln \u{5317}\u{4eac}", None),
            ("\"plain\" - 'text'\t", None),
        ] {
            let found = find_first(text);
            assert_eq!(
                found
                    .as_ref()
                    .map(|(at, name, instead)| (*at, *name, instead.as_str())),
                wanted,
                "{text}"
            );
        }
    }
}
