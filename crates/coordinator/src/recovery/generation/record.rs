//! The file `GENERATIONS`, which stores the generations of this node and of its peers. A generation
//! is a counter that only grows, so that an older copy of a data directory can be recognized.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{Incarnation, NodeName, OpenMode, UnixMillis, Vfs};

use super::messages::Generation;
use crate::sync::lock;

const FILE_NAME: &str = "GENERATIONS";
const FORMAT: u32 = 1;
const MAX_FILE_BYTES: usize = 1 << 20;

/// How far a node has recovered from starting on an older copy of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Condition {
    #[default]
    Current,
    /// The node's Raft logs or its registration do not yet account for the lost data.
    Stale,
    /// The node has registered its replicas as having lost records, but some of its partitions may
    /// still have no leader.
    Restored,
}

impl Condition {
    const fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Stale => "stale",
            Self::Restored => "restored",
        }
    }
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Record {
    pub(super) generation: u64,
    pub(super) condition: Condition,
    pub(super) peers: BTreeMap<NodeName, (Incarnation, Generation)>,
}

impl Record {
    /// The highest generation seen of the peer `name` with this data directory (`incarnation`).
    pub(super) fn seen(&self, name: &NodeName, incarnation: Incarnation) -> Option<Generation> {
        let (known, generation) = self.peers.get(name)?;
        (*known == incarnation).then_some(*generation)
    }

    /// Stores a peer's generation, unless the peer runs on an older copy of its data directory or
    /// has not advanced the generation since it started. Returns true if this is the first
    /// generation stored for the peer's current process.
    pub(super) fn observe(
        &mut self,
        name: &NodeName,
        incarnation: Incarnation,
        announced: Generation,
    ) -> bool {
        let seen = self.seen(name, incarnation);
        let is_new = |seen: Generation| {
            !announced.is_older_copy_than(seen) && announced.current > seen.current
        };
        if !announced.has_advanced() || !seen.is_none_or(is_new) {
            return false;
        }
        self.peers.insert(name.clone(), (incarnation, announced));
        seen.is_none_or(|seen| seen.process != announced.process)
    }

    fn encode(&self) -> String {
        let mut text = format!(
            "format = {FORMAT}\ngeneration = {}\ncondition = {}\n",
            self.generation,
            self.condition.name()
        );
        for (name, (incarnation, seen)) in &self.peers {
            let Generation {
                process,
                at_start,
                current,
            } = seen;
            writeln!(
                text,
                "peer = {name} {incarnation} {process} {at_start} {current}"
            )
            .unwrap_or_default();
        }
        format!("{text}crc32c = {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// `Ok(None)` if the text is corrupt; an error if a later release wrote it.
    fn decode(text: &str) -> io::Result<Option<Self>> {
        let checked = text.rsplit_once("crc32c = ").filter(|(body, crc)| {
            u32::from_str_radix(crc.trim_end(), 16) == Ok(crc32c::crc32c(body.as_bytes()))
        });
        let mut lines = checked.into_iter().flat_map(|(body, _)| body.lines());
        match lines.next().and_then(|line| line.strip_prefix("format = ")) {
            Some(format) if format != FORMAT.to_string() => {
                let text =
                    format!("{FILE_NAME} has format {format}; this build reads up to {FORMAT}");
                Err(io::Error::new(io::ErrorKind::Unsupported, text))
            }
            _ => Ok(Self::parse(lines)),
        }
    }

    fn parse<'a>(mut lines: impl Iterator<Item = &'a str>) -> Option<Self> {
        let generation = lines.next()?.strip_prefix("generation = ")?.parse().ok()?;
        let condition = lines.next()?.strip_prefix("condition = ")?;
        let conditions = [Condition::Current, Condition::Stale, Condition::Restored];
        let peer = |line: &str| {
            let mut words = line.strip_prefix("peer = ")?.split(' ');
            let (name, incarnation) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            let mut number = || words.next()?.parse().ok();
            let seen = Generation {
                process: number()?,
                at_start: number()?,
                current: number()?,
            };
            Some((name, (incarnation, seen)))
        };
        Some(Self {
            generation,
            condition: conditions.into_iter().find(|c| c.name() == condition)?,
            peers: lines.map(peer).collect::<Option<_>>()?,
        })
    }
}

/// The record in memory, and its file. `load` and `save` block.
pub(crate) struct RecordFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    record: Mutex<Record>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl RecordFile {
    /// Reads the file. A missing or corrupt file counts as generation 0, so the data directory
    /// counts as an older copy if any peer has stored a generation for this node.
    pub(crate) fn load(vfs: Arc<dyn Vfs>, data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE_NAME);
        let mut record = Record::default();
        if vfs.exists(&path)? {
            let bytes = vfs.read_file(&path, MAX_FILE_BYTES)?;
            match Record::decode(&String::from_utf8_lossy(&bytes))? {
                Some(stored) => record = stored,
                None => tracing::warn!(path = %path.display(), "ignoring a corrupt file"),
            }
        }
        Ok(Self {
            vfs,
            path,
            record: Mutex::new(record),
            writing: Mutex::default(),
        })
    }

    /// When the file was last written. That approximates the last contact with a peer, because a
    /// node advances its generation only while a peer responds, and when it stops.
    pub(crate) fn modified(&self) -> Option<UnixMillis> {
        self.vfs.open(&self.path, OpenMode::Read).ok()?.modified()
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.record().condition == Condition::Stale
    }

    /// Makes the data directory count as an older copy, as of the next [`Self::save`].
    pub(crate) fn set_stale(&self) {
        self.record().condition = Condition::Stale;
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    /// Writes the record durably and returns the generation that it holds.
    pub(crate) fn save(&self) -> io::Result<u64> {
        let _writing = lock(&self.writing);
        let record = self.record().clone();
        let text = record.encode();
        self.vfs
            .write_file_atomically(&self.path, text.as_bytes())?;
        Ok(record.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: Incarnation = Incarnation::from_bytes([1; 16]);
    const STORED: &str = "format = 1\ngeneration = 9\ncondition = stale\n\
        peer = node-2 01010101-0101-0101-0101-010101010101 7 3 5\n";

    fn peer() -> NodeName {
        NodeName::new("node-2").unwrap()
    }

    fn generation(process: u64, at_start: u64, current: u64) -> Generation {
        Generation {
            process,
            at_start,
            current,
        }
    }

    fn with_crc(body: &str) -> String {
        format!("{body}crc32c = {:08x}\n", crc32c::crc32c(body.as_bytes()))
    }

    #[test]
    fn the_format_is_stable_and_corruption_is_noticed() {
        let record = Record {
            generation: 9,
            condition: Condition::Stale,
            peers: [(peer(), (DISK, generation(7, 3, 5)))].into(),
        };
        let text = with_crc(STORED);
        assert_eq!(record.encode(), text);
        assert_eq!(Record::decode(&text).unwrap(), Some(record));
        for corrupt in [text.replace("= 9", "= 8").as_str(), STORED, ""] {
            assert_eq!(Record::decode(corrupt).unwrap(), None);
        }
        let later = Record::decode(&with_crc("format = 2\n")).unwrap_err();
        assert!(later.to_string().contains("has format 2"), "{later}");
    }

    #[test]
    fn a_stale_copy_does_not_replace_what_is_remembered() {
        let mut record = Record::default();
        let mut observe = |announced| {
            let is_first = record.observe(&peer(), DISK, announced);
            (
                is_first,
                record.seen(&peer(), DISK).map(|seen| seen.current),
            )
        };
        // The generation read at start-up may not be durable yet.
        assert_eq!(observe(generation(1, 3, 3)), (false, None));
        assert_eq!(observe(generation(1, 3, 4)), (true, Some(4)));
        assert_eq!(observe(generation(1, 3, 6)), (false, Some(6)));
        assert_eq!(observe(generation(1, 3, 5)), (false, Some(6)));
        assert_eq!(observe(generation(2, 5, 99)), (false, Some(6)));
        assert_eq!(observe(generation(3, 6, 7)), (true, Some(7)));
        // A replaced disk starts from the beginning.
        let other = Incarnation::from_bytes([2; 16]);
        assert_eq!(record.seen(&peer(), other), None);
        assert!(record.observe(&peer(), other, generation(4, 0, 1)));
    }
}
