//! Dates and durations as people write them on a command line.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::{self, Time};
use jiff::fmt::rfc2822;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

const DATE_FORMS: &str = "write the year first, as in 2026-11-23, '2026-11-23 10:00' or \
                          2026-11-23T10:00:00+01:00; without an offset the time is UTC";
/// The number of fractional digits in a nanosecond.
const MAX_FRACTION_DIGITS: usize = 9;
/// The numbers of ten digits, which as seconds are the years 2001 to 2286.
const SECONDS_FROM: i64 = 1_000_000_000;
const SECONDS_TO: i64 = 10 * SECONDS_FROM;
const MILLIS_OF_1973: i64 = 100_000_000_000;
const MILLIS_OF_2286: i64 = 1_000 * SECONDS_TO;

/// Parses a date with an optional time and zone into Unix milliseconds. The default zone is UTC, as
/// in Kafka's tools, so that a command means the same on every machine.
pub(super) fn datetime(text: &str) -> Result<i64, String> {
    let text = text.trim();
    let since_epoch = match Pieces::parse(&iso(text)) {
        Ok(pieces) => since_epoch(&pieces)?,
        // Zone abbreviations are ambiguous, and RFC 2822 reads unknown ones as UTC.
        Err(error) => match rfc2822::parse(text).ok().filter(|_| has_plain_zone(text)) {
            Some(zoned) => zoned.timestamp().as_duration(),
            None if is_year_first(text) => return Err(format!("{error}; {DATE_FORMS}")),
            None => return Err(format!("not an unambiguous date; {DATE_FORMS}")),
        },
    };
    match i64::try_from(since_epoch.as_millis()) {
        Ok(millis) if !since_epoch.is_negative() => Ok(millis),
        _ => Err("it is before 1970".to_owned()),
    }
}

/// A point in time that bounds a range of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Moment {
    /// In Unix milliseconds.
    pub(super) millis: i64,
    is_bare_number: bool,
}

impl Moment {
    /// A note on a number that is more likely a duration without its unit.
    pub(super) fn doubt(&self) -> Option<String> {
        let millis = self.millis;
        (self.is_bare_number && (1..MILLIS_OF_1973).contains(&millis)).then(|| {
            format!("note: {millis} counts milliseconds since 1970; a duration has a unit, as in {millis}s")
        })
    }
}

/// Parses a [`datetime`], `now`, a [`duration`] before now, or Unix milliseconds.
pub(super) fn moment(text: &str) -> Result<Moment, String> {
    moment_at(text, jiff::Timestamp::now().as_millisecond())
}

fn moment_at(text: &str, now: i64) -> Result<Moment, String> {
    let text = text.trim();
    let span = text.trim_start_matches('-').trim_end_matches("ago").trim();
    let mut is_bare_number = false;
    let millis = match (datetime(text), text.parse::<i64>(), duration(span)) {
        (Ok(millis), ..) => millis,
        _ if text.eq_ignore_ascii_case("now") => now,
        (_, Ok(SECONDS_FROM..SECONDS_TO), _) => {
            return Err(format!(
                "it looks like seconds; write {text}000 for milliseconds"
            ));
        }
        (_, Ok(MILLIS_OF_2286..), _) => return Err("it is too large for milliseconds".to_owned()),
        (_, Ok(millis @ 0..), _) => {
            is_bare_number = true;
            millis
        }
        (_, _, Ok(span)) => (now - i64::try_from(span.as_millis()).unwrap_or(now)).max(0),
        (Err(error), ..) if is_year_first(text) => return Err(error),
        (.., Err(error)) if span.ends_with('M') => return Err(error),
        (Err(error), ..) => {
            return Err(format!(
                "{error}. A duration such as 1h, and Unix milliseconds, work too"
            ));
        }
    };
    Ok(Moment {
        millis,
        is_bare_number,
    })
}

fn is_year_first(text: &str) -> bool {
    let year = text.split(['-', '/']).next().unwrap_or_default();
    year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit())
}

fn has_plain_zone(text: &str) -> bool {
    let zone = text.rsplit(' ').next().unwrap_or_default();
    zone.starts_with(['+', '-']) || is_utc(zone)
}

fn is_utc(word: &str) -> bool {
    ["UTC", "GMT", "Z"]
        .iter()
        .any(|z| z.eq_ignore_ascii_case(word))
}

/// Rewrites the common departures from ISO 8601: slashes, an hour of one digit, a space before the
/// zone, `UTC`, and more precision than nanoseconds.
fn iso(text: &str) -> String {
    let mut words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    if let Some(date) = words.first_mut().filter(|date| !date.contains('[')) {
        *date = date.replace('/', "-");
    }
    if let Some(time) = words.get_mut(1).filter(|time| time.find(':') == Some(1)) {
        time.insert(0, '0');
    }
    let zone = match words.as_slice() {
        [_, .., last] if is_utc(last) => words.pop().map(|_| "Z".to_owned()),
        [_, .., last] if last.starts_with(['+', '-']) => words.pop(),
        _ => None,
    };
    let mut text = words.join(" ");
    if let Some(zone) = zone {
        text += if text.contains(':') { "" } else { "T00:00" };
        text += &zone;
    }
    if let Some(point) = text.find('.') {
        let digits = text[point + 1..].bytes().take_while(u8::is_ascii_digit);
        let end = point + 1 + digits.count();
        text.replace_range(end.min(point + 1 + MAX_FRACTION_DIGITS)..end, "");
    }
    text
}

fn since_epoch(pieces: &Pieces<'_>) -> Result<SignedDuration, String> {
    let time = pieces.time().unwrap_or(Time::MIN);
    let local = pieces.date().to_datetime(time);
    let zone = pieces.to_time_zone().map_err(|e| e.to_string())?;
    let offset = match (pieces.to_numeric_offset(), zone) {
        (Some(offset), _) => offset,
        (None, None) => Offset::UTC,
        (None, Some(zone)) => {
            let instant = zone.to_ambiguous_timestamp(local).unambiguous();
            let changes = |_| "the clocks change at that time; give an offset".to_owned();
            zone.to_offset(instant.map_err(changes)?)
        }
    };
    let epoch = civil::date(1970, 1, 1).to_datetime(Time::MIN);
    Ok(local.duration_since(epoch) - SignedDuration::from_secs(offset.seconds().into()))
}

/// Parses a duration such as `90s`, `1h30m` or, as Kafka's tools take it, `PT1H30M`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let parsed = if text.starts_with(['P', 'p']) {
        let days = jiff::SpanRelativeTo::days_are_24_hours();
        let span = text.parse::<jiff::Span>();
        let span = span.and_then(|span| span.to_duration(days));
        span.and_then(Duration::try_from).map_err(|e| e.to_string())
    } else if text.ends_with('M') || text.contains("M ") {
        Err("M could be minutes or months".to_owned())
    } else {
        humantime::parse_duration(text).map_err(|e| e.to_string())
    };
    parsed.map_err(|reason| format!("{reason}; write a duration such as 90s, 1h30m or 2d"))
}

/// The time that lies `age` before now, in Unix milliseconds.
pub(super) fn ago(age: Duration) -> i64 {
    let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    let now = jiff::Timestamp::now().as_millisecond();
    now.saturating_sub(age).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-23T00:00:00Z.
    const DAY: i64 = 1_795_392_000_000;
    const TEN: i64 = DAY + 10 * 3_600_000;

    #[test]
    fn the_ordinary_spellings_of_a_date_are_read() {
        for (text, millis) in [
            ("2026-11-23", DAY),
            ("2026/11/23", DAY),
            ("2026-11-23 UTC", DAY),
            ("2026-11-23 10:00", TEN),
            ("2026-11-23 9:30", TEN - 1_800_000),
            ("2026-11-23T10:00", TEN),
            ("2026-11-23t10:00:00z", TEN),
            ("2026-11-23T10:00Z", TEN),
            ("2026-11-23T10:00:00.250", TEN + 250),
            ("2026-11-23 10:00:00,250", TEN + 250),
            ("2026-11-23T10:00:00.250999999999Z", TEN + 250),
            ("2026-11-23T11:00:00.000+01:00", TEN),
            ("2026-11-23T11:00:00.000+0100", TEN),
            ("2026-11-23T05:00-05", TEN),
            (" 2026-11-23 11:00:00 +0100 ", TEN),
            ("2026-11-23 10:00:00 UTC", TEN),
            ("Mon, 23 Nov 2026 11:00:00 +0100", TEN),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000),
        ] {
            assert_eq!(datetime(text), Ok(millis), "{text}");
        }
    }

    #[test]
    fn a_date_that_could_mean_two_things_or_nothing_is_refused() {
        for text in [
            "",
            "03/04/2026",
            "03-04-26",
            "10:00",
            "1795392000",
            "1795392000000",
            "2026-11",
            "2026-02-30",
            "2026-11-23 25:00",
            "2026-11-23 10:00 PM",
            "2026-11-23 10:00 IST",
            "Mon, 23 Nov 2026 11:00:00 IST",
            "2026-10-25T02:30[Europe/Berlin]",
            "1969-12-31T23:59:59.9999Z",
        ] {
            assert!(datetime(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_moment_is_a_date_a_duration_before_now_or_milliseconds() {
        let at = |text| moment_at(text, TEN).map(|at| (at.millis, at.doubt().is_some()));
        for text in [
            "2026-11-23",
            "20261123",
            "10h",
            "-10h",
            "10h ago",
            "1795392000000",
        ] {
            assert_eq!(at(text), Ok((DAY, false)), "{text}");
        }
        let edges = ["now", "999y", "60"].map(at);
        assert_eq!(edges, [(TEN, false), (0, false), (60, true)].map(Ok));
        for (text, hint) in [
            ("1795392000", "write 1795392000000"),
            ("1795392000000000", "too large"),
            ("5M", "minutes or months"),
            ("yesterday", "such as 1h"),
        ] {
            assert!(at(text).unwrap_err().contains(hint), "{text}");
        }
    }

    #[test]
    fn durations_need_a_clear_unit() {
        for text in ["1h30m", "1h 30m", "90min", "5400s", "PT1H30M", "P0DT1H30M"] {
            assert_eq!(duration(text), Ok(Duration::from_secs(5_400)), "{text}");
        }
        for text in ["", "90", "-1h", "1h30M", "P1M", "soon"] {
            assert!(duration(text).unwrap_err().contains("1h30m"), "{text}");
        }
    }
}
