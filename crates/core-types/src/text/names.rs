//! Prints a name that a client chose, so that it can be copied into a command.

use std::fmt::Write as _;

/// Whether a character could start a line, control a terminal or reverse the text around it.
pub fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `name` with `*` in place of each number, so that the names which a program generates are equal.
///
/// ```
/// use rivven_core_types::text::name_pattern;
///
/// assert_eq!(name_pattern("sink2-0-17"), "sink*-*-*");
/// assert_eq!(name_pattern("feed.3fa85f64-beef"), "feed.*-*");
/// ```
pub fn name_pattern(name: &str) -> String {
    let (mut pattern, mut follows_number) = (String::new(), false);
    for part in name.split_inclusive(|c: char| !c.is_alphanumeric()) {
        let word = part.trim_end_matches(|c: char| !c.is_alphanumeric());
        // A hexadecimal word that follows a number also counts as one, because a part of a UUID may
        // have only letters.
        follows_number = !word.is_empty()
            && word.chars().all(|c| c.is_ascii_hexdigit())
            && (follows_number || word.contains(|c: char| c.is_ascii_digit()));
        for (at, character) in part.char_indices() {
            if !(character.is_ascii_digit() || follows_number && at < word.len()) {
                pattern.push(character);
            } else if !pattern.ends_with('*') {
                pattern.push('*');
            }
        }
    }
    pattern
}

/// `name` in quotes, such that a shell turns it into exactly `name` again.
///
/// It gets double quotes, or single quotes if a shell would change it between double ones. With an
/// [unprintable](is_unprintable) character, it has the form `$'a\x0ab'`. Unlike `{:?}`, this leaves
/// the backslash in `CN=Doe\, Jane` and the combining marks of many scripts as they are.
pub fn quoted(name: &str) -> String {
    if !name.contains(is_unprintable) {
        return match name.contains(['"', '\\', '$', '`', '!']) {
            true => format!("'{}'", name.replace('\'', r"'\''")),
            false => format!("\"{name}\""),
        };
    }
    let mut text = "$'".to_owned();
    for character in name.chars() {
        if is_unprintable(character) || matches!(character, '\'' | '\\') {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(text, "\\x{byte:02x}").unwrap_or_default();
            }
        } else {
            text.push(character);
        }
    }
    text + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_name_is_the_name_in_the_words_of_a_shell() {
        for (name, expected) in [
            ("orders", r#""orders""#),
            ("हिंदी o'clock", r#""हिंदी o'clock""#),
            (r"CN=Doe\, Jane", r"'CN=Doe\, Jane'"),
            ("a\" b=\"it's $x", r#"'a" b="it'\''s $x'"#),
            ("a\n'\\\u{202e}", r"$'a\x0a\x27\x5c\xe2\x80\xae'"),
        ] {
            assert_eq!(quoted(name), expected);
        }
    }
}
