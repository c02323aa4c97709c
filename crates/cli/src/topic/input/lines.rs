//! Splits the input into lines.

use std::ops::Range;

use rivven_cluster::types::text::{BYTE_ORDER_MARK, Encoding};

use super::Piece;

/// Which bytes end a line. The first line decides that for the whole input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineEnd {
    /// The first line is not complete.
    Unknown,
    /// LF or CRLF. A CR elsewhere belongs to the record.
    Lf,
    /// CR, LF or CRLF, because the first lines had no LF.
    Any,
    /// Only LF, with `--raw`. A CR or a byte order mark belongs to the record.
    Raw,
}

#[derive(Debug)]
pub(super) struct Lines {
    end: LineEnd,
    /// How many bytes of the current line have been searched for a line end already.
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

    /// Finds the first line of `text`. Returns `None` if the line is not complete yet, or if nothing
    /// is left of the input.
    ///
    /// `has_ended` says that no input follows `text`. `is_full` says that `text` has the maximum
    /// length of a line.
    pub(super) fn split(&mut self, text: &[u8], has_ended: bool, is_full: bool) -> Option<Piece> {
        let mut found = self.find_line_end(text);
        // Only input without any LF has lines that end in CR, so that is decided as late as possible.
        let must_decide = self.end == LineEnd::Unknown && (has_ended || is_full);
        if found.is_none() && must_decide && is_cr_text(text) {
            (self.end, self.scanned) = (LineEnd::Any, 0);
            found = self.find_line_end(text);
        }
        let line_end = match found {
            // This CR may be the first half of a CRLF.
            Some(at) if text[at..] == *b"\r" && !has_ended => return None,
            Some(at) => self.whole_line_end(text, at),
            // The last line needs no line end.
            None if has_ended => text.len()..text.len(),
            None => {
                self.scanned = text.len();
                return None;
            }
        };
        self.scanned = 0;
        if self.end == LineEnd::Unknown {
            self.end = LineEnd::Lf;
        }
        let start = self.content_start(&text[..line_end.start]);
        (start < line_end.end).then_some(Piece {
            content: start..line_end.start,
            consumed: line_end.end,
        })
    }

    /// The position of the first LF, or of the first CR if that ends lines too.
    fn find_line_end(&self, text: &[u8]) -> Option<usize> {
        let is_end = |byte: &u8| *byte == b'\n' || *byte == b'\r' && self.end == LineEnd::Any;
        let found = text[self.scanned..].iter().position(is_end);
        found.map(|at| self.scanned + at)
    }

    /// The bytes of the line end that was found at `at`: both bytes of a CRLF, and otherwise one.
    fn whole_line_end(&self, text: &[u8], at: usize) -> Range<usize> {
        if text[at..].starts_with(b"\r\n") {
            at..at + 2
        } else if self.end != LineEnd::Raw && text[..=at].ends_with(b"\r\n") {
            at - 1..at + 1
        } else {
            at..at + 1
        }
    }

    /// Where the content of `line` begins, after any byte order marks. Files that were concatenated
    /// have such a mark in later lines too.
    fn content_start(&self, line: &[u8]) -> usize {
        let mut start = 0;
        while self.end != LineEnd::Raw && line[start..].starts_with(BYTE_ORDER_MARK) {
            start += BYTE_ORDER_MARK.len();
        }
        start
    }

    /// Returns a warning for the first line that seems to have another encoding or other line ends.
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
