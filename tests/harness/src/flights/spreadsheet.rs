//! Reads CSV as spreadsheets save it.

use std::borrow::Cow;
use std::cmp::Reverse;

use csv::{Reader, ReaderBuilder, StringRecord};

use super::InputRecord;
use crate::failure::{Doing, Failure};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header is searched for in this many rows.
const MAX_HEADER_ROW: usize = 20;

/// Decodes by the byte order mark. Without one, the text is UTF-8, or else Windows-1252, in which
/// Excel saves "CSV" in western locales.
pub(super) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let encoding = match std::str::from_utf8(bytes) {
        Ok(_) => encoding_rs::UTF_8,
        Err(_) => encoding_rs::WINDOWS_1252,
    };
    encoding.decode(bytes).0
}

/// One record per row below the header, keyed by the column `key`. Its value is the text of the row.
/// Rows without any value are skipped.
pub(super) fn records(text: &str, key: &str) -> Result<Vec<InputRecord>, Failure> {
    let header = find_header(text, key)?;
    let mut reader = reader(text, header.delimiter);
    let (mut row, mut records) = (StringRecord::new(), Vec::new());
    for number in 0.. {
        let start = offset(&reader);
        if !reader
            .read_record(&mut row)
            .doing(|| "reading CSV".to_owned())?
        {
            break;
        }
        if number <= header.row || filled(&row) == 0 {
            continue;
        }
        let value = text[start..offset(&reader)].trim_start_matches(['\r', '\n']);
        let line = || text[..offset(&reader) - value.len()].matches('\n').count() + 1;
        let value = value.trim_end_matches(['\r', '\n']);
        // The reader takes the rest of the file for the field.
        if offset(&reader) == text.len()
            && value.contains('\n')
            && value.matches('"').count() % 2 == 1
        {
            return Err(Failure::new(format!(
                "line {} has a quote that is never closed",
                line()
            )));
        }
        let missing = || Failure::new(format!("line {} has no column {key:?}: {value:?}", line()));
        records.push(InputRecord {
            key: Some(row.get(header.column).ok_or_else(missing)?.to_owned()),
            value: value.to_owned(),
        });
    }
    Ok(records)
}

struct Header {
    delimiter: u8,
    row: usize,
    column: usize,
    width: usize,
}

/// Finds the first row that names the column. Only narrower rows, such as a title, may precede it,
/// so that a value is not mistaken for a name.
fn find_header(text: &str, key: &str) -> Result<Header, Failure> {
    let (mut found, mut widest) = (Vec::new(), StringRecord::new());
    for delimiter in DELIMITERS {
        let rows = reader(text, delimiter).into_records().take(MAX_HEADER_ROW);
        let mut above = 0;
        for (row, names) in rows.map_while(Result::ok).enumerate() {
            let width = filled(&names);
            if width <= above {
                continue;
            }
            above = width;
            let exact = names.iter().position(|name| name == key);
            let is_alike = |name: &str| name.trim().to_lowercase() == key.trim().to_lowercase();
            let column = exact.or_else(|| names.iter().position(is_alike));
            found.extend(column.map(|column| Header {
                delimiter,
                row,
                column,
                width,
            }));
            if width > filled(&widest) {
                widest = names;
            }
        }
    }
    // A title may be the name of the column, so a row with one value comes last.
    let best = found
        .into_iter()
        .min_by_key(|h| (h.width == 1, h.row, Reverse(h.width)));
    best.ok_or_else(|| {
        let names = widest.iter().collect::<Vec<_>>().join(", ");
        Failure::new(format!("no column {key:?}; the columns are {names}"))
    })
}

fn reader(text: &str, delimiter: u8) -> Reader<&[u8]> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true);
    builder.from_reader(text.as_bytes())
}

fn offset(reader: &Reader<&[u8]>) -> usize {
    usize::try_from(reader.position().byte()).unwrap_or(usize::MAX)
}

fn filled(row: &StringRecord) -> usize {
    row.iter().filter(|field| !field.trim().is_empty()).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_spreadsheets_give_their_rows() {
        let utf16 = "\u{feff}id\tn\r\n1\tü\r\n2\tb\r\n".encode_utf16();
        let utf16: Vec<u8> = utf16.flat_map(u16::to_le_bytes).collect();
        for (bytes, first) in [
            (&b"id,n\r\n1,\"a\r\nb\"\r\n2,b"[..], "1,\"a\r\nb\""),
            (b"id,n\n1,a\n,\n\n2,b\n,\n", "1,a"),
            (b"\xef\xbb\xbfid,n\n1,a\n2,b\n", "1,a"),
            (b"sep=;\nn;id\n1,5;1\n2,5;2\n", "1,5;1"),
            (b"id,\n,\nid,n\n1,a\n2,b\n", "1,a"),
            (b"n, ID\ra,1\rb,2\r", "a,1"),
            (b"ID,id\na,1\nb,2\n", "a,1"),
            (b"id\n1\n2\n", "1"),
            (b"id,n\n1,\x80 \xfc\n2,b\n", "1,€ ü"),
            (&utf16, "1\tü"),
        ] {
            let found = records(&decode(bytes), "id").unwrap();
            let keys: Vec<_> = found.iter().map(|r| r.key.as_deref().unwrap()).collect();
            assert_eq!((keys, found[0].value.as_str()), (vec!["1", "2"], first));
        }
    }

    #[test]
    fn a_value_is_no_column_and_an_open_quote_is_refused() {
        let error = |text, key| records(text, key).unwrap_err().to_string();
        assert!(error("Title;\nid;n\n1;a\n2;b\n", "a").ends_with("the columns are id, n"));
        assert!(error("id,n\r\n1,a\r\n2,\"b\r\n3,c\r\n", "id").contains("line 3 has a quote"));
    }
}
