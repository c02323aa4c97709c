//! Reads the headers of a dead letter (KIP-1191).

use rivven_kafka_client::Record;

const PREFIX: &str = "__dlq.errors.";

/// A dead letter.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) topic: String,
    /// The id of that topic, if the letter has it.
    pub(super) topic_id: Option<String>,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// The timestamp of the record, if the letter has it.
    timestamp: Option<i64>,
    /// The record without the headers of the letter. `None` if the letter only points at it.
    pub(super) copy: Option<Record>,
}

impl Letter {
    /// `None` unless `record` is a dead letter of `group`.
    pub(super) fn of(record: &Record, group: &str) -> Option<Self> {
        let header = |name: &str| {
            let mut headers = record.headers.iter();
            let found = headers
                .rfind(|h| h.key.0.strip_prefix(PREFIX.as_bytes()) == Some(name.as_bytes()))?;
            str::from_utf8(&found.value.as_ref()?.0).ok()
        };
        header("group").filter(|of| *of == group)?;
        let mut copy = record.clone();
        (copy.headers).retain(|header| !header.key.0.starts_with(PREFIX.as_bytes()));
        let is_copy = copy.key.is_some() || copy.value.is_some() || !copy.headers.is_empty();
        Some(Self {
            topic: header("topic")?.to_owned(),
            topic_id: header("topic.id").map(str::to_owned),
            partition: header("partition")?.parse().ok()?,
            offset: header("offset")?.parse().ok()?,
            timestamp: header("timestamp").and_then(|text| text.parse().ok()),
            copy: is_copy.then_some(copy),
        })
    }

    /// Whether the original had a real timestamp, and not one of the values that stand for none.
    pub(super) fn has_timestamp(&self) -> bool {
        self.timestamp.is_some_and(|it| it > 0)
    }

    /// Whether the record that is now at the letter's offset can be its original. A log that has
    /// lost its tail uses the offsets again.
    pub(super) fn points_at(&self, record: &Record) -> bool {
        self.timestamp.is_none_or(|it| it == record.timestamp)
    }
}

#[cfg(test)]
mod tests {
    use rivven_kafka_client::Header;

    use super::*;

    #[test]
    fn a_letter_belongs_to_one_group_and_its_copy_keeps_only_the_records_own_headers() {
        let mut record = Record::default();
        for (name, value) in [
            ("topic", "t"),
            ("partition", "2"),
            ("offset", "7"),
            ("group", "g"),
        ] {
            record
                .headers
                .push(Header::new(&[PREFIX, name].concat(), value));
        }
        let letter = Letter::of(&record, "g").unwrap();
        assert_eq!(
            (&*letter.topic, letter.partition, letter.offset),
            ("t", 2, 7)
        );
        assert_eq!((letter.copy, Letter::of(&record, "other")), (None, None));
        record.headers.insert(0, Header::new("trace", "1"));
        let copy = Letter::of(&record, "g").unwrap().copy.unwrap();
        assert_eq!(copy.headers, [Header::new("trace", "1")]);
        assert_eq!(Letter::of(&Record::default(), "g"), None);
    }
}
