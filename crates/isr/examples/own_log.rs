//! Implements `SimpleLog` on plain files, runs the conformance test, and replicates with it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rivven_isr::{
    BatchError, BrokerId, Bytes, FollowerFetcher, Offset, PartitionId, RecordBatch,
    ReplicationManager, SimpleLog, SimpleLogStore, TopicId, conformance, split_batches,
};
use rivven_transport::Listener;

/// One directory per partition.
struct FileStore(PathBuf);

/// The batches in one file, back to back, and the state value in another.
struct FileLog {
    dir: PathBuf,
    file: File,
    /// For each batch, the offset after its last record and the file position after its last byte.
    index: Vec<(Offset, u64)>,
}

impl FileLog {
    /// The file position of batch number `n`.
    fn position(&self, n: usize) -> u64 {
        self.index[..n].last().map_or(0, |(_, position)| *position)
    }

    /// The number of the first batch that has a record at or after `offset`.
    fn find(&self, offset: Offset) -> usize {
        self.index.partition_point(|(end, _)| *end <= offset)
    }

    fn add_to_index(&mut self, batch: &RecordBatch) -> io::Result<()> {
        let end = batch.header().end_offset().ok_or(ErrorKind::InvalidData)?;
        let position = self.position(self.index.len()) + batch.bytes().len() as u64;
        self.index.push((end, position));
        Ok(())
    }
}

impl SimpleLog for FileLog {
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> io::Result<()> {
        self.file.seek(SeekFrom::End(0))?;
        self.file.write_all(batch.bytes())?;
        self.add_to_index(batch)
    }

    fn read(&mut self, from: Offset, max_bytes: usize) -> io::Result<Vec<RecordBatch>> {
        let first = self.find(from);
        let start = self.position(first);
        let mut length = 0;
        for (_, end) in &self.index[first..] {
            length = end - start;
            if length >= max_bytes as u64 {
                break;
            }
        }
        let mut bytes = Vec::new();
        self.file.seek(SeekFrom::Start(start))?;
        (&self.file).take(length).read_to_end(&mut bytes)?;
        split_batches(bytes.into()).map_err(corrupt)
    }

    fn truncate(&mut self, from: Offset) -> io::Result<()> {
        self.index.truncate(self.find(from));
        self.file.set_len(self.position(self.index.len()))?;
        self.file.sync_all()
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn save_state(&mut self, state: &[u8]) -> io::Result<()> {
        let temporary = self.dir.join("state.tmp");
        let mut file = File::create(&temporary)?;
        file.write_all(state)?;
        file.sync_all()?;
        fs::rename(temporary, self.dir.join("state"))?;
        sync_dir(&self.dir)
    }

    fn load_state(&mut self) -> io::Result<Option<Vec<u8>>> {
        let path = self.dir.join("state");
        path.try_exists()?.then(|| fs::read(path)).transpose()
    }
}

impl SimpleLogStore for FileStore {
    type Log = FileLog;

    fn open(&self, partition: PartitionId) -> io::Result<FileLog> {
        let dir = self.0.join(partition.to_string());
        fs::create_dir_all(&dir)?;
        let path = dir.join("batches");
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).open(&path)?;
        sync_dir(&dir)?;
        sync_dir(&self.0)?;
        let index = Vec::new();
        let mut log = FileLog { dir, file, index };
        let mut bytes = Bytes::from(fs::read(path)?);
        loop {
            match RecordBatch::split_from(&mut bytes) {
                Ok(batch) => log.add_to_index(&batch)?,
                // The end of the file, or a batch that a crash left incomplete.
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => return Err(corrupt(error)),
            }
        }
        log.file.set_len(log.position(log.index.len()))?;
        Ok(log)
    }

    fn list(&self) -> io::Result<Vec<PartitionId>> {
        let parse = |name: &str| {
            let (topic, index) = name.rsplit_once('-')?;
            Some(PartitionId::new(topic.parse().ok()?, index.parse().ok()?))
        };
        let mut partitions = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            partitions.extend(entry?.file_name().to_str().and_then(parse));
        }
        Ok(partitions)
    }

    fn remove(&self, partition: PartitionId) -> io::Result<()> {
        let dir = self.0.join(partition.to_string());
        if dir.try_exists()? {
            fs::remove_dir_all(dir)?;
        }
        sync_dir(&self.0)
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn corrupt(error: BatchError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let empty = tempfile::tempdir()?;
    conformance::check(|| Ok(FileStore(empty.path().to_owned())))?;
    println!("the log passes the conformance test");

    let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    let secret = "one shared secret of at least 32 bytes";
    let (mut nodes, mut dirs) = (Vec::new(), Vec::new());
    for id in [1, 2, 3].map(BrokerId::new) {
        let dir = tempfile::tempdir()?;
        let node = ReplicationManager::builder(id)
            .simple_log_store(FileStore(dir.path().to_owned()))
            .listen(Listener::with_secret("127.0.0.1:0", secret)?);
        nodes.push(node.start().await?);
        dirs.push(dir);
    }

    // There is no controller here: broker 1 is the fixed leader.
    let leader = &nodes[0];
    leader.get_or_create(partition, true);
    let address = leader.local_addr().ok_or("the leader has no network")?;
    for follower in &nodes[1..] {
        let fetcher = FollowerFetcher::new(follower, partition, leader.node_id());
        tokio::spawn(fetcher.leader_address(address).run());
    }

    let offset = leader.append(partition, "on my own log").await?;
    let wait = Duration::from_secs(30);
    for node in &nodes {
        let records = node.read(partition, offset, wait).await?;
        assert_eq!(records[0].value, "on my own log");
        println!("broker {} has {:?}", node.node_id(), records[0].value);
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
