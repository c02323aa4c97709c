//! Quotes a client's input in an error message.

use std::fmt;

use rivven_core_types::text::quoted;

/// Maximum number of input bytes that a message quotes.
const MAX_QUOTED_BYTES: usize = 200;

/// Displays the text in quotes, shortened if it is long.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = shorten(self.0);
        f.write_str(&quoted(shown))?;
        if shown.len() < self.0.len() {
            write!(f, "... ({} bytes)", self.0.len())?;
        }
        Ok(())
    }
}

/// The first [`MAX_QUOTED_BYTES`] of `text`, in whole characters.
pub(crate) fn shorten(text: &str) -> &str {
    let mut prefixes = (0..=MAX_QUOTED_BYTES)
        .rev()
        .filter_map(|end| text.get(..end));
    prefixes.next().unwrap_or_default()
}
