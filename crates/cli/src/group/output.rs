//! Formats output as tables or JSON.

use serde::Serialize;

pub(super) use crate::console::or_dash;
use crate::console::table;
use crate::kafka_client::{ClientError, Result};

/// One line of a table.
pub(super) trait Row {
    /// The names of the columns.
    const HEAD: &'static [&'static str];

    /// The cells of this row.
    fn cells(&self) -> Vec<String>;
}

/// A table with columns as wide as their widest cell.
pub(super) fn render<R: Row>(rows: &[R]) -> String {
    table(R::HEAD, rows.iter().map(Row::cells))
}

pub(super) fn json<T: Serialize>(value: &T) -> Result<String> {
    let text = serde_json::to_string(value);
    let text = text.map_err(|e| ClientError::Failed(e.to_string()))?;
    Ok(text + "\n")
}

pub(crate) fn number<N: ToString>(number: Option<N>) -> String {
    number.map_or_else(|| "-".to_owned(), |n| n.to_string())
}

/// A lag, followed by the records that offsets outside the log skip.
pub(super) fn lag(lag: String, skipped: i64) -> String {
    match skipped {
        0 => lag,
        _ => format!("{lag} (skips {skipped})"),
    }
}

/// Formats milliseconds in a readable unit.
pub(crate) fn duration(millis: Option<i64>) -> String {
    let Some(millis) = millis else {
        return "-".to_owned();
    };
    let seconds = millis / 1_000;
    match seconds {
        ..1 => format!("{millis} ms"),
        1..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Pair(&'static str, &'static str);

    impl Row for Pair {
        const HEAD: &'static [&'static str] = &["A", "LONGER"];
        fn cells(&self) -> Vec<String> {
            vec![or_dash(self.0), or_dash(self.1)]
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_and_lines_stay_lines() {
        let text = render(&[Pair("wide one", ""), Pair("é\n", "x")]);
        assert_eq!(text, "A         LONGER\nwide one  -\né\\n       x\n");
    }

    #[test]
    fn durations_have_the_unit_that_fits() {
        let shown = [
            None,
            Some(7),
            Some(61_000),
            Some(600_000),
            Some(8_000_000),
            Some(1 << 40),
        ];
        let want = ["-", "7 ms", "61 s", "10 min", "2 h", "12725 d"];
        assert_eq!(shown.map(duration), want);
    }
}
