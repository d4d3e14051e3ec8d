//! One SQLite database for each partition, with the notes of one tenant.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate::store::{CheckpointJob, Entry, PartitionState};
use rusqlite::Connection;

/// The store keeps everything durable, so the database needs no syncs.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = OFF;
    CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, written_at INTEGER, text TEXT)";

pub struct Notes {
    database: Connection,
    /// The database file, for checkpoints. Closing any descriptor of a file cancels all of the
    /// process's locks on it, including SQLite's. So the file is opened once, and dropped after
    /// the connection.
    file: Arc<File>,
    path: PathBuf,
}

impl PartitionState for Notes {
    fn restore(scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Notes> {
        let path = scratch.join("notes.db");
        let mut file = File::create_new(&path)?;
        if let Some(reader) = checkpoint {
            io::copy(reader, &mut file)?;
        }

        let database = Connection::open(&path).map_err(io::Error::other)?;
        database.execute_batch(SETUP).map_err(io::Error::other)?;
        Ok(Notes { database, file: Arc::new(file), path })
    }

    /// A command is the text of a note, and the reply is its id. Clients send no SQL, because
    /// `random()` or `date('now')` would differ between the replicas.
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        let text = str::from_utf8(&command.data).map_err(io::Error::other)?;
        let insert = "INSERT INTO notes (written_at, text) VALUES (?1, ?2)";
        self.database.execute(insert, (command.time.0, text)).map_err(io::Error::other)?;
        Ok(self.database.last_insert_rowid().to_string().into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        let reader = self.freeze_file().map_err(io::Error::other)?;
        let mut file = self.file.clone();
        Ok(move |writer: &mut dyn Write| {
            file.rewind()?;
            io::copy(&mut file, writer)?;
            drop(reader);
            Ok(())
        })
    }
}

impl Notes {
    /// Moves all changes from SQLite's write-ahead log into the database file. Later changes stay
    /// in that log for as long as the returned connection reads.
    fn freeze_file(&self) -> anyhow::Result<Connection> {
        let flush = "PRAGMA wal_checkpoint(TRUNCATE)";
        let is_busy: bool = self.database.query_row(flush, (), |row| row.get(0))?;
        anyhow::ensure!(!is_busy, "a reader holds up the write-ahead log");

        let reader = Connection::open(&self.path)?;
        reader.execute_batch("BEGIN")?;
        reader.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))?;
        Ok(reader)
    }

    pub fn search(&self, word: &str) -> rusqlite::Result<Vec<String>> {
        let query = "SELECT text FROM notes WHERE instr(text, ?1) ORDER BY id";
        self.database.prepare(query)?.query_map([word], |row| row.get(0))?.collect()
    }
}

#[test]
fn the_notes_pass_the_suite() {
    // These are enough pages that SQLite would move them into the file during a checkpoint.
    let commands = (0..30).map(|number| format!("note {number} {}", ".".repeat(200_000)));
    let view =
        |notes: &Notes| Vec::from_iter(notes.search("note").unwrap().iter().map(String::len));

    let directory = tempfile::tempdir().unwrap();
    quorate::store::PartitionStateSuite::new(directory.path(), commands, view).run().unwrap();
}

#[test]
fn a_query_of_another_process_does_not_change_a_checkpoint() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut notes = Notes::restore(first.path(), None).unwrap();
    let add_five = |notes: &Notes| {
        for _ in 0..5 {
            notes.database.execute("INSERT INTO notes (text) VALUES ('note')", ()).unwrap();
        }
    };

    add_five(&notes);
    notes.checkpoint().unwrap()(&mut io::sink()).unwrap();
    let job = notes.checkpoint().unwrap();
    add_five(&notes);

    let mut query = std::process::Command::new("sqlite3");
    query.arg(&notes.path).arg("SELECT count(*) FROM notes");
    assert_eq!(query.output().expect("this test needs sqlite3").stdout, b"10\n");

    let mut checkpoint = Vec::new();
    job(&mut checkpoint).unwrap();
    let restored = Notes::restore(second.path(), Some(&mut &checkpoint[..])).unwrap();
    assert_eq!(restored.search("note").unwrap().len(), 5);
}
