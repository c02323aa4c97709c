//! Reads text as editors, spreadsheets and shells save it.
//!
//! The result is the same with or without a byte order mark, in UTF-8 or UTF-16, and with lines that
//! end in LF, CRLF or CR. Error messages name the cause and never quote the text, which may be a secret.

mod names;

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

pub use names::{is_unprintable, name_pattern, quoted};

/// The byte order mark in UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Why an input is not usable as text. The message does not name the file.
#[derive(Debug)]
#[non_exhaustive]
pub enum TextError {
    /// The file cannot be opened or read.
    Io(io::Error),
    /// The file exceeds the caller's limit.
    TooLong {
        /// Its size in bytes, or the bytes read if it is a pipe.
        length: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The text is in an encoding such as Windows-1252, or is binary.
    NotUtf8 {
        /// The first such line, from 1.
        line: usize,
    },
    /// The text begins as UTF-16, but has half a character.
    BrokenUtf16,
    /// The text is in UTF-32.
    Utf32,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::TooLong { length, max } => write!(f, "{length} bytes; at most {max} are read"),
            Self::NotUtf8 { line } => write!(f, "line {line} is not UTF-8 text; save it as UTF-8"),
            Self::BrokenUtf16 => {
                f.write_str("it begins as UTF-16, but does not go on so; save it as UTF-8")
            }
            Self::Utf32 => f.write_str("it is UTF-32 text; save it as UTF-8"),
        }
    }
}

impl std::error::Error for TextError {}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        match error {
            TextError::Io(error) => error,
            other => Self::new(io::ErrorKind::InvalidData, other),
        }
    }
}

/// The encoding of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// UTF-8, or any other bytes.
    Utf8,
    /// Little-endian UTF-16, which Windows PowerShell writes.
    Utf16Le,
    /// Big-endian UTF-16.
    Utf16Be,
}

impl Encoding {
    /// The encoding that a byte order mark at the start of `bytes` declares.
    ///
    /// # Errors
    /// It declares UTF-32.
    pub fn declared(bytes: &[u8]) -> Result<Option<Self>, TextError> {
        Ok(match bytes {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(TextError::Utf32),
            [0xff, 0xfe, ..] => Some(Self::Utf16Le),
            [0xfe, 0xff, ..] => Some(Self::Utf16Be),
            _ => bytes.starts_with(BYTE_ORDER_MARK).then_some(Self::Utf8),
        })
    }

    /// The likely encoding of a text without a byte order mark: UTF-16 if it begins with two ASCII
    /// characters in that encoding.
    pub fn guess(bytes: &[u8]) -> Self {
        match bytes {
            [b'\t'..=b'~', 0, b'\t'..=b'~', 0, ..] => Self::Utf16Le,
            [0, b'\t'..=b'~', 0, b'\t'..=b'~', ..] => Self::Utf16Be,
            _ => Self::Utf8,
        }
    }

    /// Appends the whole characters of `bytes` to `utf8`, and returns how many bytes they had. The
    /// rest is the start of a character, which a stream may complete later.
    ///
    /// # Errors
    /// UTF-16 has a surrogate without its partner. UTF-8 is not checked.
    pub fn transcode(self, bytes: &[u8], utf8: &mut Vec<u8>) -> Result<usize, TextError> {
        let unit = match self {
            Self::Utf8 => {
                utf8.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            Self::Utf16Le => u16::from_le_bytes,
            Self::Utf16Be => u16::from_be_bytes,
        };
        let pairs = match bytes.as_chunks::<2>().0 {
            [whole @ .., last] if (0xd800..0xdc00).contains(&unit(*last)) => whole,
            whole => whole,
        };
        for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
            let character = character.map_err(|_| TextError::BrokenUtf16)?;
            utf8.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        Ok(2 * pairs.len())
    }
}

/// Reads a file or pipe of at most `max_bytes` as text. See [`decode`].
///
/// # Errors
/// It cannot be read, is too long or is not text.
pub fn read(path: &Path, max_bytes: u64) -> Result<String, TextError> {
    let mut bytes = read_bytes(path, max_bytes)?;
    let text = decode(&bytes);
    wipe(&mut bytes);
    text
}

/// Reads a file or pipe of at most `max_bytes` unchanged, for a caller that also takes binary forms.
///
/// # Errors
/// It cannot be read or is too long.
pub fn read_bytes(path: &Path, max_bytes: u64) -> Result<Vec<u8>, TextError> {
    let file = File::open(path).map_err(TextError::Io)?;
    let size = file.metadata().map_err(TextError::Io)?.len();
    // A buffer that grows would leave copies of a secret behind.
    let mut bytes = Vec::with_capacity(usize::try_from(size.min(max_bytes)).unwrap_or(0));
    let mut limited = file.take(max_bytes.saturating_add(1));
    let length = limited.read_to_end(&mut bytes).map_err(TextError::Io)? as u64;
    if length > max_bytes {
        let (length, max) = (length.max(size), max_bytes);
        return Err(TextError::TooLong { length, max });
    }
    Ok(bytes)
}

/// Like [`normalize`], for text that must be Unicode throughout.
///
/// # Errors
/// It is neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    String::from_utf8(normalize(bytes)?).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        let mut bytes = error.into_bytes();
        let line = bytes[..valid].split(|byte| *byte == b'\n').count();
        wipe(&mut bytes);
        TextError::NotUtf8 { line }
    })
}

/// Converts UTF-16 to UTF-8 and each line end to LF, and removes byte order marks from the start of
/// every line, where joining files leaves them. Other bytes stay, even if they are not UTF-8.
///
/// # Errors
/// It is UTF-32 or broken UTF-16.
pub fn normalize(bytes: &[u8]) -> Result<Vec<u8>, TextError> {
    let encoding = Encoding::declared(bytes)?.unwrap_or_else(|| Encoding::guess(bytes));
    // Two bytes of UTF-16 become at most three.
    let mut text = Vec::with_capacity(bytes.len() + bytes.len() / 2);
    if encoding.transcode(bytes, &mut text).ok() != Some(bytes.len()) {
        wipe(&mut text);
        return Err(TextError::BrokenUtf16);
    }
    let (mut from, mut to) = (0, 0);
    while let Some(&byte) = text.get(from) {
        let begins_line = to == 0 || text[to - 1] == b'\n';
        if begins_line && text[from..].starts_with(BYTE_ORDER_MARK) {
            from += BYTE_ORDER_MARK.len();
            continue;
        }
        from += 1 + usize::from(text[from..].starts_with(b"\r\n"));
        text[to] = if byte == b'\r' { b'\n' } else { byte };
        to += 1;
    }
    text.truncate(to);
    Ok(text)
}

/// Names a character that looks like a space or like nothing, such as `a no-break space (U+00A0)`.
/// Text that was copied from a web page or a chat has them. `None` for any other, and for a space,
/// a tab and a line end.
pub fn invisible(character: char) -> Option<String> {
    let name = match character {
        ' ' | '\t' | '\n' | '\r' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' => {
            "an invisible character"
        }
        other if other.is_control() => "a control character",
        other if other.is_whitespace() => "a Unicode space",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(character)))
}

/// Overwrites a buffer that may hold a secret.
fn wipe(bytes: &mut [u8]) {
    bytes.fill(0);
    std::hint::black_box(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_way_to_save_a_text_gives_the_same_text() {
        let plain = "a: ä \n\n  b\u{feff}𝄞\n";
        for line_end in ["\n", "\r\n", "\r", "\r\n\u{feff}"] {
            for mark in ["", "\u{feff}", "\u{feff}\u{feff}"] {
                let text = mark.to_owned() + &plain.replace('\n', line_end);
                let wide = [u16::to_le_bytes, u16::to_be_bytes].map(|unit| utf16(&text, unit));
                for bytes in [text.as_bytes(), &wide[0], &wide[1]] {
                    assert_eq!(decode(bytes).unwrap(), plain, "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn what_is_not_text_is_named_and_not_quoted() {
        for (bytes, cause) in [
            (&b"a\r\nsecr\xe9t"[..], "line 2 is not UTF-8"),
            (b"\xff\xfea\0b", "begins as UTF-16"),
            (b"\xff\xfea\0\0\xd8", "begins as UTF-16"),
            (b"\xff\xfe\0\xdca\0", "begins as UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        ] {
            let message = decode(bytes).unwrap_err().to_string();
            assert!(message.contains(cause) && !message.contains("secr"));
        }
        assert_eq!(normalize(b"\xe9\r").unwrap(), b"\xe9\n");
        assert_eq!(invisible('\u{a0}').unwrap(), "a no-break space (U+00A0)");
        assert_eq!([' ', 'ä'].map(invisible), [None, None]);
    }

    #[test]
    fn a_stream_may_be_cut_anywhere() {
        let bytes = utf16("a𝄞b", u16::to_le_bytes);
        for cut in 0..=bytes.len() {
            let mut text = Vec::new();
            let mut add = |part| Encoding::Utf16Le.transcode(part, &mut text).unwrap();
            let used = add(&bytes[..cut]);
            add(&bytes[used..]);
            assert_eq!(text, "a𝄞b".as_bytes());
        }
    }

    #[test]
    fn an_endless_file_ends_at_the_limit() {
        let error = read(Path::new("/dev/zero"), 8).unwrap_err();
        assert!(matches!(error, TextError::TooLong { length: 9, max: 8 }));
    }
}
