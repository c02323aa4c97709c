//! Turns the lines of standard input into records.

mod json;
mod lines;
mod source;

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::builder::NonEmptyStringValueParser;
use rivven_cluster::types::HEADER_BYTES;
use rivven_kafka_client::{Data, Header, Record};

use self::json::Objects;
use self::lines::Lines;
use self::source::Source;
use crate::failure::Failure;

/// A line may be this many times as long as the largest record. JSON needs up to six bytes for one.
const LINE_FACTOR: usize = 8;
/// A line may always have this many bytes.
const MIN_LINE_LIMIT: usize = 1 << 20;
/// A chunk ends once its records have this many bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that wait to be sent.
pub(super) const MAX_QUEUED_CHUNKS: usize = 16;

/// How a line becomes a record.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct Syntax {
    /// The key of every record that has no other
    #[arg(short, long)]
    key: Option<String>,
    /// Split each line into key and value at the first occurrence of this text; \t is a tab
    #[arg(short = 'K', long, value_name = "TEXT", conflicts_with_all = ["key", "from_json"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Add a header to every record
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// Send an empty value as null, which makes the record a tombstone
    #[arg(short = 'Z', long, alias = "tombstone")]
    tombstones: bool,
    /// Read records as `consume --json` or `kcat -J` prints them, one after another or in an array
    ///
    /// Only `value` is needed, and `topic`, `partition` and `offset` are ignored. A record may span several
    /// lines. A key or a value may be any JSON, which is sent as written, without the spaces between its
    /// parts. `headers` may also be an object that maps names to values.
    #[arg(long)]
    from_json: bool,
    /// Split the input at each LF, and keep all other bytes: a CR, a byte order mark, UTF-16
    #[arg(long, conflicts_with = "from_json")]
    raw: bool,
}

fn header(text: &str) -> Result<Header, &'static str> {
    let split = text.split_once('=').or_else(|| text.split_once(':'));
    let split = split.filter(|(key, _)| !key.is_empty());
    let (key, value) = split.ok_or("expected KEY=VALUE")?;
    Ok(Header::new(key, value))
}

impl Syntax {
    /// Whether the line is blank, in a syntax in which that is not a value.
    fn has_no_record(&self, line: &[u8]) -> bool {
        let separator = self.key_separator.as_ref().map(String::as_bytes);
        // White space may be the separator, between an empty key and an empty value.
        let is_pair = separator.is_some_and(|s| line.windows(s.len().max(1)).any(|part| part == s));
        (self.from_json || separator.is_some()) && line.trim_ascii().is_empty() && !is_pair
    }

    fn parse(&self, line: &[u8]) -> Result<Record, String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let mut record = Record::new(
            now.map_or(0, |now| i64::try_from(now.as_millis()).unwrap_or(0)),
            None,
            None,
        );
        if self.from_json {
            json::parse(line, &mut record)?;
        } else if let Some(separator) = &self.key_separator {
            let bytes = match separator.as_str() {
                "\\t" => b"\t",
                other => other.as_bytes(),
            };
            let at = line.windows(bytes.len()).position(|part| part == bytes);
            let at = at.ok_or_else(|| format!("it lacks the key separator '{separator}'"))?;
            record.key = Some(Data::copy(&line[..at]));
            record.value = Some(Data::copy(&line[at + bytes.len()..]));
        } else {
            record.value = Some(Data::copy(line));
        }
        record.key = record.key.or_else(|| self.key.as_ref().map(Data::copy));
        record.value.take_if(|v| self.tombstones && v.0.is_empty());
        record.headers.extend_from_slice(&self.headers);
        Ok(record)
    }
}

fn too_large(max_batch_bytes: usize) -> String {
    format!("the record exceeds the limit of {max_batch_bytes} bytes (max.message.bytes)")
}

/// The next line or JSON object in the input that has not been consumed yet.
#[derive(Debug)]
struct Piece {
    /// The bytes of the record, without what separates it from its neighbours.
    content: std::ops::Range<usize>,
    /// How many bytes to consume, including those separators.
    consumed: usize,
}

/// Lines that were available together.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// Each record, after the number of its line.
    pub(super) lines: Vec<(u64, Record)>,
    /// A warning about the encoding of one of these lines.
    pub(super) warning: Option<String>,
    /// What is wrong with the line after these. Nothing follows it.
    pub(super) error: Option<String>,
}

struct Records<'a, R> {
    source: Source<R>,
    lines: Lines,
    objects: Objects,
    syntax: &'a Syntax,
    max_batch_bytes: usize,
    /// The number of lines that `lines` has returned.
    count: u64,
}

impl<'a, R: Read> Records<'a, R> {
    fn new(input: R, syntax: &'a Syntax, max_batch_bytes: usize) -> Self {
        Self {
            source: Source::new(input, syntax.raw, syntax.from_json),
            lines: Lines::new(syntax.raw),
            objects: Objects::default(),
            syntax,
            max_batch_bytes,
            count: 0,
        }
    }

    /// The line on which the current record begins.
    const fn line(&self) -> u64 {
        if self.syntax.from_json {
            self.objects.line()
        } else {
            self.count + 1
        }
    }

    /// Waits for a record, and adds those that follow without waiting. `None` at the end of the input.
    fn chunk(&mut self) -> Option<Chunk> {
        let mut chunk = Chunk::default();
        let filled = self.fill(&mut chunk).err();
        chunk.error = filled.map(|reason| format!("line {}: {reason}", self.line()));
        (!chunk.lines.is_empty() || chunk.error.is_some()).then_some(chunk)
    }

    fn fill(&mut self, chunk: &mut Chunk) -> Result<(), String> {
        let (max, mut bytes) = (self.max_batch_bytes, 0);
        let limit = MIN_LINE_LIMIT.max(LINE_FACTOR * max);
        while bytes < CHUNK_BYTES {
            let (text, has_ended) = (self.source.pending(), self.source.has_ended());
            let is_full = text.len() >= limit;
            let found = match self.syntax.from_json {
                true => self.objects.split(text, has_ended)?,
                false => self.lines.split(text, has_ended, is_full),
            };
            let Some(Piece { content, consumed }) = found else {
                if has_ended || !chunk.lines.is_empty() {
                    break;
                } else if is_full {
                    return Err(too_large(max));
                }
                self.source.fill()?;
                continue;
            };
            let (line, number) = (&text[content], self.line());
            if !self.syntax.has_no_record(line) {
                let record = self.syntax.parse(line)?;
                if HEADER_BYTES + record.size() > max {
                    return Err(too_large(max));
                }
                if !self.syntax.from_json
                    && let Some(warning) = self.lines.warning(line)
                {
                    chunk.warning = Some(format!(
                        "warning: line {number} {warning}. It is sent as it is; pass --raw if that is meant"
                    ));
                }
                bytes += record.size();
                chunk.lines.push((number, record));
            }
            self.count += 1;
            self.source.consume(consumed);
        }
        Ok(())
    }
}

/// Reads standard input on a thread of its own, so that lines collect while a request is under way.
/// If it is a file, this first checks all its lines.
pub(super) fn read_stdin(
    syntax: Syntax,
    max_batch_bytes: usize,
) -> Result<(Receiver<Chunk>, std::thread::JoinHandle<()>), Failure> {
    let unreadable = |e: io::Error| Failure::Failed(format!("cannot read standard input: {e}"));
    let stdin = io::stdin().as_fd().try_clone_to_owned();
    let mut stdin = File::from(stdin.map_err(unreadable)?);
    if stdin.metadata().is_ok_and(|metadata| metadata.is_file()) {
        let start = stdin.stream_position().map_err(unreadable)?;
        let mut lines = Records::new(&stdin, &syntax, max_batch_bytes);
        if let Some(error) = std::iter::from_fn(|| lines.chunk()).find_map(|chunk| chunk.error) {
            return Err(Failure::BadInput(format!("{error}; nothing was sent")));
        }
        stdin.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    }
    let (sender, receiver) = sync_channel(MAX_QUEUED_CHUNKS);
    let reader = std::thread::Builder::new().spawn(move || {
        let mut lines = Records::new(stdin, &syntax, max_batch_bytes);
        while let Some(chunk) = lines.chunk() {
            let is_last = chunk.error.is_some();
            if sender.send(chunk).is_err() || is_last {
                break;
            }
        }
    });
    Ok((receiver, reader.map_err(unreadable)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BATCH_BYTES: usize = 1_000;

    /// Delivers one byte at a time, as a slow pipe may.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    fn chunks(syntax: &Syntax, input: impl Read) -> Vec<Chunk> {
        let (mut records, mut chunks) = (Records::new(input, syntax, MAX_BATCH_BYTES), Vec::new());
        while chunks
            .last()
            .is_none_or(|last: &Chunk| last.error.is_none())
        {
            let Some(chunk) = records.chunk() else { break };
            chunks.push(chunk);
        }
        chunks
    }

    /// The key and value of each record as JSON, and then the error.
    fn read(syntax: &Syntax, input: &[u8]) -> Vec<String> {
        let show = |(_, r): (u64, Record)| serde_json::json!([r.key, r.value]).to_string();
        let all = |chunk: Chunk| chunk.lines.into_iter().map(show).chain(chunk.error);
        let [whole, slow] = [chunks(syntax, input), chunks(syntax, Trickle(input))]
            .map(|chunks| chunks.into_iter().flat_map(all).collect::<Vec<_>>());
        assert_eq!(whole, slow);
        whole
    }

    fn from_json() -> Syntax {
        Syntax {
            from_json: true,
            ..Syntax::default()
        }
    }

    #[test]
    fn every_way_to_save_the_input_gives_the_same_records() {
        let keyed = Syntax {
            key_separator: Some(",".to_owned()),
            ..Syntax::default()
        };
        let json = "{\"key\":\"a\",\n\"value\":\"𝄞\"}\n\n{\"key\":\"a\",\"value\":2}\nx\n";
        for (syntax, plain, bad) in [(keyed, "a,𝄞\n\na,2\nx\n", 4), (from_json(), json, 5)] {
            let expected = read(&syntax, plain.as_bytes());
            assert_eq!(expected[..2], [r#"["a","𝄞"]"#, r#"["a","2"]"#]);
            assert!(
                expected[2].starts_with(&format!("line {bad}: ")),
                "{expected:?}"
            );
            for line_end in ["\n", "\r\n", "\r"] {
                let text = format!("\u{feff}{}", plain.replace('\n', line_end));
                let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
                for bytes in [
                    wide(u16::to_le_bytes),
                    wide(u16::to_be_bytes),
                    text.clone().into_bytes(),
                ] {
                    assert_eq!(read(&syntax, &bytes), expected, "{bytes:?}");
                }
            }
        }
        assert!(read(&Syntax::default(), b"\xef\xbb\xbf").is_empty());
        let long = b"line\r".repeat(MIN_LINE_LIMIT / 4);
        let counted = chunks(&Syntax::default(), &long[..]).into_iter();
        assert_eq!(
            counted.map(|c| c.lines.len()).sum::<usize>(),
            MIN_LINE_LIMIT / 4
        );
    }

    #[test]
    fn doubtful_bytes_are_kept_and_named_and_raw_input_is_not_touched() {
        for (input, cause) in [
            (&b"a\rb\n"[..], "carriage return"),
            (b"\x01\r\x02", "carriage return"),
            (b"a\0b\0", "UTF-16"),
            (b"caf\xe9", "not UTF-8"),
        ] {
            let chunk = chunks(&Syntax::default(), input).remove(0);
            assert_eq!(
                chunk.lines[0].1.value,
                Some(Data::copy(input.trim_ascii_end()))
            );
            assert!(chunk.warning.unwrap().contains(cause), "{cause}");
        }
        assert!(read(&Syntax::default(), b"\xff\xfea")[0].contains("--raw"));
        let raw = Syntax {
            raw: true,
            ..Syntax::default()
        };
        assert_eq!(read(&raw, b"\xff\xfe\r\n"), [r#"[null,{"base64":"//4N"}]"#]);
    }

    #[test]
    fn json_may_be_an_array_have_json_as_the_value_or_come_from_kcat() {
        let array = br#"[ {"key": 7, "value": {"z": [1.10, "a }\" b"],
            "a": 12345678901234567890123}}, {"value": [{}]}, {"value": {"base64": "/w=="}} ] []"#;
        let expected = [
            r#"["7","{\"z\":[1.10,\"a }\\\" b\"],\"a\":12345678901234567890123}"]"#,
            r#"[null,"[{}]"]"#,
            r#"[null,{"base64":"/w=="}]"#,
        ];
        assert_eq!(read(&from_json(), array), expected);

        let kcat = b"{\"topic\":\"t\",\"partition\":0,\"offset\":4,\"tstype\":\"create\",\"ts\":17,\
            \"broker\":1,\"headers\":[\"h\",\"1\",\"h\",null],\"key\":null,\"payload\":\"\xff\\u0000\"}";
        let record = chunks(&from_json(), &kcat[..]).remove(0).lines.remove(0).1;
        let expected = r#"{"timestamp":17,"key":null,"value":{"base64":"/wA="},"headers":[{"key":"h","value":"1"},{"key":"h","value":null}]}"#;
        assert_eq!(serde_json::to_string(&record).unwrap(), expected);
    }

    #[test]
    fn a_line_of_white_space_is_blank_unless_it_has_the_separator() {
        let keyed = |separator: &str| Syntax {
            key_separator: Some(separator.to_owned()),
            ..Syntax::default()
        };
        assert_eq!(read(&keyed(":"), b"  \n\t\na:1\n"), [r#"["a","1"]"#]);
        assert_eq!(read(&keyed("\t"), b"  \n\t \n"), [r#"[""," "]"#]);
    }

    #[test]
    fn every_line_is_a_value_whatever_its_ending() {
        let expected = [
            r#"[null,"a"]"#,
            r#"[null,""]"#,
            r#"[null,{"base64":"/w=="}]"#,
            r#"[null,"last"]"#,
        ];
        assert_eq!(read(&Syntax::default(), b"a\r\n\n\xff\nlast"), expected);
        let long = read(&Syntax::default(), &[b'x'; MAX_BATCH_BYTES - HEADER_BYTES]);
        assert_eq!(long, [format!("line 1: {}", too_large(MAX_BATCH_BYTES))]);
    }

    #[test]
    fn keys_and_tombstones_are_split_off_and_a_bad_line_is_named() {
        let syntax = Syntax {
            key_separator: Some("\\t".to_owned()),
            tombstones: true,
            ..Syntax::default()
        };
        let expected = [
            r#"["k","a\tb"]"#,
            r#"["gone",null]"#,
            "line 4: it lacks the key separator '\\t'",
        ];
        assert_eq!(read(&syntax, b"k\ta\tb\n\ngone\t\nx\ny\tz\n"), expected);
    }

    #[test]
    fn json_without_a_value_is_not_taken_for_a_tombstone() {
        let syntax = from_json();
        let tombstone = br#"{"key":"k","value":null,"offset":3}"#;
        assert_eq!(read(&syntax, tombstone), [r#"["k",null]"#]);
        for (line, word) in [
            (r#"{"key":"k"}"#, "missing field `value`"),
            (r#"{"kye":"k","value":"v"}"#, "`kye`"),
            (r#"{"value":1,"payload":2}"#, "duplicate field `value`"),
            (r#"{"value":{"base64":"!"}}"#, "field `value`: Invalid"),
            (r#"{"value":1,"headers":["h"]}"#, "field `headers`"),
            ("{\"value\":\u{a0}1}", "line 1: it has a no-break space"),
            (
                "\n{\"value\":1\n{\"value\":2}\n",
                "line 2: expected `,` or `}`",
            ),
            ("[", "does not end"),
            ("[1]", "no JSON object"),
        ] {
            let error = &read(&syntax, line.as_bytes())[0];
            assert!(error.contains(word), "{error}");
        }
    }
}
