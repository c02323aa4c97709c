//! The records of the demo: the flights that left New York City in January 2013.

mod spreadsheet;

use std::io::Read as _;
use std::path::Path;

use ruzstd::decoding::StreamingDecoder;

use self::spreadsheet::records as csv;
use crate::failure::{Doing, Failure};

/// The column by which the flights are keyed.
pub const FLIGHTS_KEY: &str = "carrier";
/// Longest input, in bytes.
const MAX_INPUT_BYTES: u64 = 1 << 30;

/// One record to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputRecord {
    /// Its key, if the input has one.
    pub key: Option<String>,
    /// Its value: the line, or the row of a CSV file.
    pub value: String,
}

/// The flights of January 2013, one record per line, keyed by carrier.
pub fn flights() -> Result<Vec<InputRecord>, Failure> {
    let compressed = include_bytes!("../flights-2013-01.csv.zst");
    let what = || "the flights".to_owned();
    let decoder = StreamingDecoder::new(compressed.as_slice()).doing(what)?;
    let text = std::io::read_to_string(decoder).doing(what)?;
    csv(&text, FLIGHTS_KEY)
}

/// The flights of another file of the same form: CSV, compressed by zstd, keyed by carrier.
pub fn flights_from(path: &Path) -> Result<Vec<InputRecord>, Failure> {
    let what = || path.display().to_string();
    let file = std::io::BufReader::new(std::fs::File::open(path).doing(what)?);
    let decoder = StreamingDecoder::new(file).doing(what)?;
    let mut text = String::new();
    decoder
        .take(MAX_INPUT_BYTES)
        .read_to_string(&mut text)
        .doing(what)?;
    csv(&text, FLIGHTS_KEY)
}

/// The records of a user's file. With `key` it is a CSV file with a header that names this column.
/// Otherwise each line is a record without a key.
pub fn from_file(path: &Path, key: Option<&str>) -> Result<Vec<InputRecord>, Failure> {
    let what = || path.display().to_string();
    let length = std::fs::metadata(path).doing(what)?.len();
    if length > MAX_INPUT_BYTES {
        let text = format!(
            "{}: {length} bytes; at most {MAX_INPUT_BYTES}",
            path.display()
        );
        return Err(Failure::new(text));
    }
    let bytes = std::fs::read(path).doing(what)?;
    let text = spreadsheet::decode(&bytes);
    let records = match key {
        Some(key) => csv(&text, key).doing(what)?,
        None => {
            let lines = text.lines().filter(|line| !line.is_empty());
            lines
                .map(|line| InputRecord {
                    key: None,
                    value: line.to_owned(),
                })
                .collect()
        }
    };
    if records.is_empty() {
        return Err(Failure::new(format!("{}: no records", path.display())));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_flights_are_all_there_and_keyed_by_carrier() {
        let flights = flights().unwrap();
        assert_eq!(flights.len(), 27_004);
        let mut carriers: BTreeMap<&str, usize> = BTreeMap::new();
        for flight in &flights {
            *carriers.entry(flight.key.as_deref().unwrap()).or_default() += 1;
        }
        assert_eq!(carriers.len(), 16);
        assert_eq!(carriers["UA"], 4_637);
        assert_eq!(carriers["OO"], 1);
    }

    #[test]
    fn a_key_column_is_found_by_name_and_quotes_are_understood() {
        let records = csv("id,name\n1,\"a, \"\"b\"\"\"\n\n2,c\n", "name").unwrap();
        let keys: Vec<_> = records.iter().map(|r| r.key.as_deref().unwrap()).collect();
        assert_eq!(keys, ["a, \"b\"", "c"]);
        assert_eq!(records[1].value, "2,c");
        let error = csv("id,name\n", "nmae").unwrap_err().to_string();
        assert!(
            error.contains("nmae") && error.contains("id, name"),
            "{error}"
        );
        let error = csv("id,name\n1\n", "name").unwrap_err().to_string();
        assert!(error.contains("line 2"), "{error}");
    }
}
