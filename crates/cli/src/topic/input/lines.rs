//! Splits the input into lines.

use std::ops::Range;

use rivven_cluster::types::text::{BYTE_ORDER_MARK, Encoding};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineEnd {
    /// The first line is not complete.
    Unknown,
    /// LF or CRLF. A CR elsewhere belongs to the record.
    Lf,
    /// CR, LF or CRLF, because the first lines had no LF.
    Any,
    /// LF, and no other byte has a meaning.
    Raw,
}

#[derive(Debug)]
pub(super) struct Lines {
    end: LineEnd,
    /// The bytes of the current line that are known to have no line end.
    scanned: usize,
    has_warned: bool,
}

impl Lines {
    pub(super) const fn new(is_raw: bool) -> Self {
        Self {
            end: if is_raw {
                LineEnd::Raw
            } else {
                LineEnd::Unknown
            },
            scanned: 0,
            has_warned: is_raw,
        }
    }

    /// Finds the first line of `text`, and how many bytes to consume with it. `is_full` says that a
    /// line cannot be longer than `text`.
    pub(super) fn split(
        &mut self,
        text: &[u8],
        has_ended: bool,
        is_full: bool,
    ) -> Option<(Range<usize>, usize)> {
        let is_end = |byte: &u8| *byte == b'\n' || *byte == b'\r' && self.end == LineEnd::Any;
        let found = text[self.scanned..].iter().position(is_end);
        let (mut end, used) = match found.map(|at| self.scanned + at) {
            None if self.end == LineEnd::Unknown && (has_ended || is_full) && is_cr_text(text) => {
                (self.end, self.scanned) = (LineEnd::Any, 0);
                return self.split(text, has_ended, is_full);
            }
            None if has_ended => (text.len(), text.len()),
            None => {
                self.scanned = text.len();
                return None;
            }
            // An LF may follow.
            Some(at) if text[at..] == *b"\r" && !has_ended => return None,
            Some(at) => (at, at + 1 + usize::from(text[at..].starts_with(b"\r\n"))),
        };
        self.scanned = 0;
        let mut start = 0;
        if self.end != LineEnd::Raw {
            end -= usize::from(text[..used].ends_with(b"\r\n") && self.end != LineEnd::Any);
            while text[start..end].starts_with(BYTE_ORDER_MARK) {
                start += BYTE_ORDER_MARK.len();
            }
        }
        if self.end == LineEnd::Unknown {
            self.end = LineEnd::Lf;
        }
        (start < used).then_some((start..end, used))
    }

    /// Says once that a line looks like text that was saved in another form.
    pub(super) fn warning(&mut self, line: &[u8]) -> Option<&'static str> {
        let warning = if self.has_warned {
            return None;
        } else if Encoding::guess(line) != Encoding::Utf8 {
            "looks like UTF-16 without a byte order mark"
        } else if line.contains(&b'\r') {
            "has a carriage return (CR) that ends no line"
        } else if str::from_utf8(line).is_err() {
            "is not UTF-8"
        } else {
            return None;
        };
        self.has_warned = true;
        Some(warning)
    }
}

/// Whether bytes without an LF are lines that end in CR, and not one binary record.
fn is_cr_text(text: &[u8]) -> bool {
    let is_binary = |byte: &u8| byte.is_ascii_control() && !b"\t\r".contains(byte);
    text.contains(&b'\r') && !text.iter().any(is_binary)
}
