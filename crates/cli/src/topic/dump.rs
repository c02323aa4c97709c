//! `debug log dump`: prints the records in segment files, as `topic consume` prints those of a topic.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rivven_cluster::coordinator::segment_log;
use rivven_cluster::types::RecordBatch;
use rivven_cluster::types::transaction::{Marker, Outcome};
use rivven_kafka_client::{Position, next_batch};

use super::output::{Consumed, Format, Template};
use crate::codecs;
use crate::console::Console;
use crate::failure::Failure;

/// The base offset and the length, with which every batch starts.
const PREFIX_BYTES: usize = 12;

#[derive(Debug, clap::Args)]
pub(crate) struct DumpArgs {
    /// A segment file, or a directory of them
    path: PathBuf,
    /// Leave out the records before this offset
    #[arg(short, long, value_name = "N", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    offset: i64,
    /// Leave out the transactions that are aborted, or that do not end in these files
    #[arg(long)]
    committed: bool,
    /// Print each record by a template, such as '%o %k %v\n': %o offset, %d timestamp, %k key,
    /// %v value, %h headers
    #[arg(short, long, value_name = "TEMPLATE", value_parser = Template::parse)]
    format: Option<Template>,
}

pub(crate) fn run(args: DumpArgs, console: Console) -> Result<(), Failure> {
    let format = Format::choose(console, args.format)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let segments = segments(&args.path)?;
    let mut transactions = args.committed.then(|| Transactions::of(&segments));
    let mut is_shown = |batch: &RecordBatch| transactions.as_mut().is_none_or(|it| it.shows(batch));
    for segment in &segments {
        match print(segment, args.offset, &mut is_shown, &format, &mut out)
            .and_then(|()| out.flush())
        {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => {
                let message = format!("cannot dump {}: {error}", segment.display());
                return Err(Failure::Failed(message));
            }
            Ok(()) => {}
        }
    }
    if let Some(offset) = transactions.and_then(|it| it.first_open) {
        console.note(&format!("warning: left out the transactions that do not end in these files, the first at offset {offset}"));
    }
    segments.last().map_or(Ok(()), |last| check_journal(last))
}

/// How the transactions in a log's files end.
#[derive(Default)]
struct Transactions {
    /// The markers, by producer id and offset.
    outcomes: BTreeMap<(i64, i64), Outcome>,
    /// The first batch that was left out for want of a marker.
    first_open: Option<i64>,
}

impl Transactions {
    /// It stops at damage, which may hide a marker.
    fn of(segments: &[PathBuf]) -> Self {
        let mut found = Self::default();
        let _printing_reports_the_damage =
            segments.iter().try_for_each(|segment| found.read(segment));
        found
    }

    fn read(&mut self, segment: &Path) -> io::Result<()> {
        let mut file = BufReader::new(File::open(segment)?);
        while let Some(batch) = read_batch(&mut file)? {
            if let Some(marker) = Marker::from_batch(&batch).map_err(io::Error::other)? {
                let header = batch.header();
                self.outcomes
                    .insert((header.producer_id, header.base_offset), marker.outcome);
            }
        }
        Ok(())
    }

    fn shows(&mut self, batch: &RecordBatch) -> bool {
        let header = batch.header();
        if !header.is_transactional() || header.is_control() || header.record_count == 0 {
            return true;
        }
        let later = (header.producer_id, header.base_offset)..=(header.producer_id, i64::MAX);
        let Some((_, outcome)) = self.outcomes.range(later).next() else {
            self.first_open.get_or_insert(header.base_offset);
            return false;
        };
        outcome.is_commit()
    }
}

/// Fails if `segment` is the last of its log, and the node's journal has further records.
fn check_journal(segment: &Path) -> Result<(), Failure> {
    let segment = segment
        .canonicalize()
        .unwrap_or_else(|_| segment.to_owned());
    let is_last = |log: &&Path| segments(log).is_ok_and(|all| all.last() == Some(&segment));
    let Some(log) = segment.parent().filter(is_last) else {
        return Ok(());
    };
    match segment_log::awaits_replay(&segment_log::OsVfs, log) {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::Failed(
            "the newest records are only in the node's journal; start the node if it is down, \
             stop it cleanly, and dump again"
                .to_owned(),
        )),
        Err(error) => Err(Failure::Failed(format!(
            "the newest records may be missing, because the node's journal cannot be read: {error}"
        ))),
    }
}

/// The segment files at `path`, in the order of their offsets.
fn segments(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let refuse = |why: String| Failure::BadInput(format!("cannot read {}: {why}", path.display()));
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let list = || path.read_dir()?.map(|entry| Ok(entry?.path())).collect();
    let found: io::Result<Vec<PathBuf>> = list();
    let mut found = found.map_err(|error| refuse(error.to_string()))?;
    found.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
    found.sort_unstable();
    if found.is_empty() {
        let why = "it has no segment files; name the directory of one partition";
        return Err(refuse(why.to_owned()));
    }
    Ok(found)
}

fn read_batch(file: &mut BufReader<File>) -> io::Result<Option<RecordBatch>> {
    let mut bytes = Vec::new();
    file.by_ref()
        .take(PREFIX_BYTES as u64)
        .read_to_end(&mut bytes)?;
    if bytes.is_empty() {
        return Ok(None);
    }
    let length = bytes.last_chunk().copied().map_or(0, u32::from_be_bytes);
    file.by_ref().take(length.into()).read_to_end(&mut bytes)?;
    let batch = next_batch(&mut Bytes::from(bytes)).map_err(io::Error::other)?;
    batch
        .map(Some)
        .ok_or_else(|| io::Error::other("it ends within a batch"))
}

fn print(
    segment: &Path,
    from: i64,
    is_shown: &mut impl FnMut(&RecordBatch) -> bool,
    format: &Format,
    out: &mut impl Write,
) -> io::Result<()> {
    // A directory is named TOPIC_ID-PARTITION, and a kept one may have a time after a dot.
    let name = segment.parent().and_then(Path::file_stem);
    let name = name.and_then(|name| name.to_str()?.rsplit_once('-'));
    let name = name.and_then(|(topic, index)| Some((topic, index.parse().ok()?)));
    let (topic, partition) = name.unwrap_or(("", -1));
    let mut file = BufReader::new(File::open(segment)?);
    while let Some(fetched) = read_batch(&mut file)? {
        if !is_shown(&fetched) {
            continue;
        }
        let records = Position::new(from, i64::MAX).read(&fetched, codecs::decompress);
        for (offset, record) in &records.map_err(io::Error::other)? {
            let consumed = Consumed {
                topic,
                partition,
                offset: *offset,
                record,
            };
            format.write(out, &consumed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::transaction::{Producer, TransactionNumber};
    use rivven_cluster::types::{
        BatchBuilder, LeaderEpoch, Offset, ProducerEpoch, ProducerId, UnixMillis,
    };

    use super::*;

    fn batch(base: i64, records: usize) -> Vec<u8> {
        let builder = (0..records).fold(BatchBuilder::new(0), |b, _| b.record(0, None, None));
        let base = Offset::new(base).unwrap();
        builder
            .build()
            .unwrap()
            .restamped(base, LeaderEpoch::new(0))
            .bytes()
            .to_vec()
    }

    #[test]
    fn only_committed_transactions_and_plain_records_count_as_committed() {
        let producer = |id| Producer::new(ProducerId::new(id), ProducerEpoch::new(0));
        let plain = || BatchBuilder::new(0).record(0, None, None);
        let data = |it: Producer| plain().producer(it.id, it.epoch, 0).transactional().build();
        let end = |it, outcome| {
            Marker::new(it, TransactionNumber::new(1), outcome).to_batch(UnixMillis(0))
        };
        let batches = [
            data(producer(1)),
            data(producer(2)),
            end(producer(1), Outcome::Abort),
            data(producer(1)),
            end(producer(1), Outcome::Commit),
            data(producer(1)),
            end(producer(2), Outcome::Commit),
            plain().build(),
        ];
        let dir = tempfile::tempdir().unwrap();
        for (base, batch) in (0..).zip(batches) {
            let batch = batch
                .unwrap()
                .restamped(Offset::new(base).unwrap(), LeaderEpoch::new(0));
            std::fs::write(dir.path().join(format!("{base}.log")), batch.bytes()).unwrap();
        }
        let format = Format::Text {
            template: Template::parse("%o ").unwrap(),
            escapes: false,
        };
        let files = segments(dir.path()).unwrap();
        let mut transactions = Transactions::of(&files);
        let mut out = Vec::new();
        for file in &files {
            print(
                file,
                0,
                &mut |batch| transactions.shows(batch),
                &format,
                &mut out,
            )
            .unwrap();
        }
        assert_eq!(out, b"1 3 7 ");
        assert_eq!(transactions.first_open, Some(5));
    }

    #[test]
    fn the_records_of_a_directory_are_printed_in_order_and_a_torn_batch_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("id-3.17");
        std::fs::create_dir(&dir).unwrap();
        assert!(matches!(segments(&dir), Err(Failure::BadInput(_))));
        let later = [batch(10, 2), batch(15, 1)].concat();
        std::fs::write(dir.join("10.log"), &later[..later.len() - 1]).unwrap();
        std::fs::write(dir.join("07.log"), batch(7, 2)).unwrap();
        std::fs::write(dir.join("meta"), "").unwrap();
        let format = Format::Text {
            template: Template::parse("%t-%p@%o ").unwrap(),
            escapes: false,
        };
        let (files, mut out) = (segments(&dir).unwrap(), Vec::new());
        print(&files[0], 8, &mut |_| true, &format, &mut out).unwrap();
        print(&files[1], 8, &mut |_| true, &format, &mut out).unwrap_err();
        assert_eq!(out, b"id-3@8 id-3@10 id-3@11 ");
    }
}
