//! Prints consumed records.

use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rivven_kafka_client::{Data, Record};
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::console::Console;
use crate::failure::Failure;

/// A record and its place.
#[derive(Debug, Serialize)]
pub(super) struct Consumed<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: i32,
    pub(super) offset: i64,
    #[serde(flatten)]
    pub(super) record: &'a Record,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Literal(char),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    Headers,
}

/// The template of `--format`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Template(Vec<Part>);

impl Default for Template {
    fn default() -> Self {
        Self(vec![Part::Value, Part::Literal('\n')])
    }
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut chars = text.chars();
        let mut parts = Vec::new();
        while let Some(first) = chars.next() {
            let second = matches!(first, '%' | '\\').then(|| chars.next());
            parts.push(match (first, second) {
                (_, None) | ('%', Some(Some('%'))) | ('\\', Some(Some('\\'))) => {
                    Part::Literal(first)
                }
                ('\\', Some(Some('n'))) => Part::Literal('\n'),
                ('\\', Some(Some('t'))) => Part::Literal('\t'),
                ('%', Some(Some('t'))) => Part::Topic,
                ('%', Some(Some('p'))) => Part::Partition,
                ('%', Some(Some('o'))) => Part::Offset,
                ('%', Some(Some('d' | 'T'))) => Part::Timestamp,
                ('%', Some(Some('k'))) => Part::Key,
                ('%', Some(Some('v' | 's'))) => Part::Value,
                ('%', Some(Some('h'))) => Part::Headers,
                (_, Some(second)) => {
                    return Err(format!(
                        "{first}{} is unknown; use %t %p %o %d %k %v %h %% \\n \\t \\\\",
                        second.map(String::from).unwrap_or_default()
                    ));
                }
            });
        }
        Ok(Self(parts))
    }
}

#[derive(Debug)]
pub(super) enum Format {
    Json,
    /// With `escapes`, a record cannot send control characters to the terminal.
    Text {
        template: Template,
        escapes: bool,
    },
}

impl Format {
    /// The format of standard output, from `--json` and `--format`.
    pub(super) fn choose(console: Console, template: Option<Template>) -> Result<Self, Failure> {
        match (console.is_json(), template) {
            (true, Some(_)) => {
                let message = "--format and --json exclude each other".to_owned();
                Err(Failure::BadInput(message))
            }
            (true, None) => Ok(Self::Json),
            (false, template) => Ok(Self::Text {
                template: template.unwrap_or_default(),
                escapes: io::stdout().is_terminal(),
            }),
        }
    }

    pub(super) fn write(&self, out: &mut impl Write, consumed: &Consumed<'_>) -> io::Result<()> {
        let Self::Text { template, escapes } = self else {
            serde_json::to_writer(&mut *out, consumed)?;
            return writeln!(out);
        };
        let record = consumed.record;
        template.0.iter().try_for_each(|part| match part {
            Part::Literal(literal) => write!(out, "{literal}"),
            Part::Topic => write!(out, "{}", consumed.topic),
            Part::Partition => write!(out, "{}", consumed.partition),
            Part::Offset => write!(out, "{}", consumed.offset),
            Part::Timestamp => write!(out, "{}", record.timestamp),
            Part::Key => write_data(out, record.key.as_ref(), *escapes),
            Part::Value => write_data(out, record.value.as_ref(), *escapes),
            Part::Headers => record.headers.iter().enumerate().try_for_each(|(i, h)| {
                out.write_all(if i == 0 { b"" } else { b"," })?;
                write_data(out, Some(&h.key), *escapes)?;
                out.write_all(b"=")?;
                write_data(out, h.value.as_ref(), *escapes)
            }),
        })
    }
}

fn write_data(out: &mut impl Write, data: Option<&Data>, escapes: bool) -> io::Result<()> {
    let bytes = data.map_or(&[][..], |data| &data.0);
    if !escapes {
        return out.write_all(bytes);
    }
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() && !matches!(c, '\n' | '\t') {
                write!(out, "\\x{:02x}", u32::from(c))?;
            } else {
                write!(out, "{c}")?;
            }
        }
        write!(out, "{}", chunk.invalid().escape_ascii())?;
    }
    Ok(())
}

/// Returns a flag that is set once the reader of standard output has gone. Without it,
/// `consume | head` would run until the next record arrives.
pub(super) fn watch_stdout() -> Arc<AtomicBool> {
    let is_closed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_closed);
    let watch = move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_io().build()?.block_on(async {
            // `unchecked` leaves the descriptor blocking. It fails for a file, which has no reader.
            let stdout = io::stdout().as_fd().try_clone_to_owned()?;
            let stdout = pipe::Sender::from_owned_fd_unchecked(stdout)?;
            stdout.ready(Interest::ERROR).await?;
            flag.store(true, Ordering::Relaxed);
            io::Result::Ok(())
        })
    };
    drop(std::thread::Builder::new().spawn(watch));
    is_closed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_no_control_characters_and_a_pipe_gets_every_byte() {
        let record = Record::new(0, None, Some(Data::copy(b"\x1b[2J\xff")));
        let consumed = Consumed {
            topic: "t",
            partition: 1,
            offset: 2,
            record: &record,
        };
        let printed = |escapes| {
            let template = Template::parse("%t-%p@%o %k%%%v\\n").unwrap();
            let (format, mut out) = (Format::Text { template, escapes }, Vec::new());
            format.write(&mut out, &consumed).unwrap();
            out
        };
        assert_eq!(printed(true), b"t-1@2 %\\x1b[2J\\xff\n");
        assert_eq!(printed(false), b"t-1@2 %\x1b[2J\xff\n");
        assert!(Template::parse("%x").unwrap_err().starts_with("%x is"));
        assert!(Template::parse("50%").is_err());
    }
}
