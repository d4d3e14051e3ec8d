//! `quorate dump`: prints segments, snapshots and `bootstrap.checkpoint` in the format of Kafka's
//! dump tool, or as JSON.

mod print_records;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate::protocol::batch::BatchView;
use quorate::storage::vfs::OsVfs;
use quorate::storage::{BatchReader, file_names};
use serde::Serialize;

use crate::json;
use crate::output::{self, error_with_causes, escape_invisible, escape_path};

/// Print the records of segments and snapshots.
///
/// Reads the files of a metadata log: segments (`….log`), snapshots (`….checkpoint`) and
/// `bootstrap.checkpoint`. You can read the files while a node is using them. The output is the
/// same as that of `kafka-dump-log --cluster-metadata-decoder`.
#[derive(Debug, clap::Args)]
pub struct Dump {
    /// The segment or snapshot files to print.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print JSON: a line for each batch, followed by a line for each of its records.
    #[arg(long)]
    json: bool,
}

impl Dump {
    /// Prints the files. Returns false if one of them cannot be read completely.
    pub fn run(&self) -> anyhow::Result<bool> {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let mut all_complete = true;
        for path in &self.files {
            let dumped = dump_file(path, self.json, &mut out).and_then(|is_complete| {
                out.flush()?;
                Ok(is_complete)
            });
            match dumped {
                Ok(is_complete) => all_complete &= is_complete,
                Err(error) if is_broken_pipe(&error) => return Ok(all_complete),
                // Continue with the others, as for `dump DIR/*`.
                Err(error) => {
                    output::print_error(error_with_causes(&error));
                    all_complete = false;
                }
            }
        }
        Ok(all_complete)
    }
}

/// Whether the reader of the output has closed it.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<io::Error>();
    io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Prints one file. Returns false if it cannot be read completely.
fn dump_file(path: &Path, as_json: bool, out: &mut impl Write) -> anyhow::Result<bool> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if !name.ends_with(".log") && !name.ends_with(".checkpoint") {
        anyhow::bail!("{}: neither a segment (.log) nor a snapshot (.checkpoint)", path.display());
    }

    if !as_json {
        writeln!(out, "Dumping {}", escape_path(path))?;
        if let Some(line) = offsets_headline(&name) {
            writeln!(out, "{line}")?;
        }
    }

    let mut batches = BatchReader::open(&OsVfs, path)?;
    let mut is_complete = true;
    while let Some((position, batch)) = batches.next_batch()? {
        is_complete &= batch.verify_crc().is_ok();
        if as_json {
            writeln!(out, "{}", batch_json(&name, position, &batch))?;
        } else {
            writeln!(out, "{}", batch_text(position, &batch))?;
        }
        is_complete &= print_records::write_records(&name, &batch, as_json, out)?;
    }

    let (trailing, error) = batches.trailing_bytes()?;
    if trailing > 0 {
        if !as_json {
            writeln!(
                out,
                "Found {trailing} invalid bytes at the end of {}",
                escape_invisible(&name)
            )?;
        }
        out.flush()?;
        let reason = error.map(|error| format!(" ({error})")).unwrap_or_default();
        output::print_error(format_args!(
            "{}: the last {trailing} bytes are not a valid batch{reason}",
            path.display()
        ));
    }
    Ok(is_complete && trailing == 0)
}

/// The offsets in a file's name.
fn offsets_headline(name: &str) -> Option<String> {
    if name == file_names::BOOTSTRAP_CHECKPOINT {
        return Some("KRaft bootstrap snapshot".into());
    }
    let (stem, extension) = name.rsplit_once('.')?;
    if extension == "log" {
        let start: i64 = stem.parse().ok()?;
        return Some(format!("Log starting offset: {start}"));
    }
    let (end, epoch) = stem.split_once('-')?;
    let (end, epoch): (i64, i32) = (end.parse().ok()?, epoch.parse().ok()?);
    Some(format!("Snapshot end offset: {end}, epoch: {epoch}"))
}

/// Fields of a batch header that only a dump shows.
struct DumpedBatchHeader {
    last_offset: i64,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    last_sequence: i32,
    is_transactional: bool,
    delete_horizon_ms: Option<i64>,
    timestamp_type: &'static str,
    max_timestamp: i64,
    compression: &'static str,
    is_valid: bool,
}

impl DumpedBatchHeader {
    fn of(batch: &BatchView) -> DumpedBatchHeader {
        let bytes = batch.bytes();
        let i32_at = |at: usize| i32::from_be_bytes(batch_header_bytes(bytes, at));
        let i64_at = |at: usize| i64::from_be_bytes(batch_header_bytes(bytes, at));
        let attributes = batch.header().attributes;
        let count = batch.header().count;
        let base_sequence = i32_at(53);

        DumpedBatchHeader {
            last_offset: batch.end_offset().0 - 1,
            producer_id: i64_at(43),
            producer_epoch: i16::from_be_bytes(batch_header_bytes(bytes, 51)),
            base_sequence,
            last_sequence: match base_sequence {
                -1 => -1,
                // Sequence numbers wrap around.
                base => base.wrapping_add(count - 1) & i32::MAX,
            },
            is_transactional: attributes & 0x10 != 0,
            delete_horizon_ms: (attributes & 0x40 != 0).then(|| i64_at(27)),
            timestamp_type: print_records::timestamp_type(batch),
            max_timestamp: i64_at(35),
            compression: match attributes & 7 {
                0 => "none",
                1 => "gzip",
                2 => "snappy",
                3 => "lz4",
                4 => "zstd",
                _ => "unknown",
            },
            is_valid: batch.verify_crc().is_ok(),
        }
    }
}

/// `N` bytes of a batch's header.
fn batch_header_bytes<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes.get(at + index).copied().unwrap_or(0))
}

fn batch_text(position: u64, batch: &BatchView) -> String {
    let header = DumpedBatchHeader::of(batch);
    let horizon = match header.delete_horizon_ms {
        Some(at) => format!("OptionalLong[{at}]"),
        None => "OptionalLong.empty".into(),
    };

    format!(
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {} lastSequence: {} \
         producerId: {} producerEpoch: {} partitionLeaderEpoch: {} isTransactional: {} \
         isControl: {} deleteHorizonMs: {horizon} position: {position} {}: {} size: {} magic: 2 \
         compresscodec: {} crc: {} isvalid: {}",
        batch.base_offset(),
        header.last_offset,
        batch.record_count(),
        header.base_sequence,
        header.last_sequence,
        header.producer_id,
        header.producer_epoch,
        batch.epoch(),
        header.is_transactional,
        batch.is_control(),
        header.timestamp_type,
        header.max_timestamp,
        batch.size(),
        header.compression,
        batch.header().crc,
        header.is_valid,
    )
}

/// The line of a batch in JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BatchJson<'a> {
    file: &'a str,
    kind: &'static str,
    base_offset: i64,
    last_offset: i64,
    count: usize,
    epoch: i32,
    is_control: bool,
    timestamp: i64,
    position: u64,
    size: usize,
    compression: &'static str,
    crc: u32,
    is_valid: bool,
}

fn batch_json(file: &str, position: u64, batch: &BatchView) -> String {
    let header = DumpedBatchHeader::of(batch);
    json::to_json(&BatchJson {
        file,
        kind: "batch",
        base_offset: batch.base_offset().0,
        last_offset: header.last_offset,
        count: batch.record_count(),
        epoch: batch.epoch().0,
        is_control: batch.is_control(),
        timestamp: header.max_timestamp,
        position,
        size: batch.size(),
        compression: header.compression,
        crc: batch.header().crc,
        is_valid: header.is_valid,
    })
}
