//! The limit of `consume`: the same client, against servers that do nothing but call `sendfile`.

use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use crate::connection::Connector;
use crate::producer::Plan;
use crate::tally::Tally;
use crate::wire::{self, Reader, Writer};
use crate::{Result, consumer};

const SERVERS: usize = 3;

/// One file for each partition. All have the same number of equal batches.
struct Logs {
    files: Vec<File>,
    batches: usize,
    batch_bytes: usize,
    batch_records: usize,
}

/// Writes the plan's records into temporary files in `folder`, and consumes them.
pub(crate) fn run(folder: &Path, plan: &Plan<'_>, partitions: usize) -> Result<Tally> {
    if plan.max_records == u64::MAX {
        return Err("sendfile needs `max_records`".into());
    }
    let logs = Arc::new(Logs::write(folder, plan, partitions)?);
    let mut servers = Vec::new();
    for _ in 0..SERVERS {
        let (listener, logs) = (
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?,
            Arc::clone(&logs),
        );
        servers.push(listener.local_addr()?);
        // A server ends with its connection. If it fails, the client reports the closed connection.
        std::thread::spawn(move || logs.serve(&listener.accept()?.0));
    }
    let leaders: Vec<_> = servers.into_iter().cycle().take(partitions).collect();
    let ends = vec![i64::try_from(logs.batches * logs.batch_records)?; partitions];
    let plain = Connector {
        tls: None,
        login: None,
    };
    consumer::consume_from(&plain, plan.topic, &leaders, &ends, plan.time)
}

impl Logs {
    fn write(folder: &Path, plan: &Plan<'_>, partitions: usize) -> Result<Self> {
        let mut batch = wire::batch(plan.batch_records, plan.value_bytes)?;
        let batches = usize::try_from(plan.max_records)?.div_ceil(plan.batch_records * partitions);
        let mut files = Vec::new();
        for _ in 0..partitions {
            let mut file = tempfile::tempfile_in(folder)?;
            for index in 0..batches {
                let base_offset = i64::try_from(index * plan.batch_records)?;
                batch[..8].copy_from_slice(&base_offset.to_be_bytes());
                file.write_all(&batch)?;
            }
            file.sync_data()?;
            files.push(file);
        }
        Ok(Self {
            files,
            batches,
            batch_bytes: batch.len(),
            batch_records: plan.batch_records,
        })
    }

    fn serve(&self, socket: &TcpStream) -> Result<()> {
        socket.set_nodelay(true)?;
        let (mut input, mut length, mut request) = (BufReader::new(socket), [0; 4], Vec::new());
        loop {
            input.read_exact(&mut length)?;
            request.resize(Reader(&length).size()?, 0);
            input.read_exact(&mut request)?;
            self.answer(Reader(&request), socket)?;
        }
    }

    /// Answers a request of [`consumer::fetch`] with as many whole batches as it allows.
    fn answer(&self, mut request: Reader<'_>, mut socket: &TcpStream) -> Result<()> {
        let (_api, correlation, _client) = (request.i32()?, request.i32()?, request.string()?);
        // The replica id, the wait, the two limits and the isolation level.
        request.take(4 * 4 + 1)?;
        request.only_topic()?;
        let (count, mut head, mut parts) = (request.size()?, Vec::new(), Vec::new());
        Writer(&mut head)
            .i32(0)
            .i32(correlation)
            .i32(0)
            .size(1)
            .string("")
            .size(count);
        for _ in 0..count {
            let (index, offset, most) = (request.size()?, request.i64()?, request.size()?);
            let first = usize::try_from(offset)? / self.batch_records;
            let bytes =
                (most / self.batch_bytes).max(1).min(self.batches - first) * self.batch_bytes;
            Writer(&mut head)
                .size(index)
                .i16(0)
                .i64(0)
                .i64(0)
                .size(0)
                .size(bytes);
            parts.push((
                std::mem::take(&mut head),
                index,
                first * self.batch_bytes,
                bytes,
            ));
        }
        let total: usize = parts
            .iter()
            .map(|(head, .., bytes)| head.len() + bytes)
            .sum();
        parts[0].0[..4].copy_from_slice(&i32::try_from(total - 4)?.to_be_bytes());
        for (head, index, position, mut left) in parts {
            socket.write_all(&head)?;
            let mut position = position as u64;
            while left > 0 {
                left -=
                    rustix::fs::sendfile(socket, &self.files[index], Some(&mut position), left)?;
            }
        }
        Ok(())
    }
}
