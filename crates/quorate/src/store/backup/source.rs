//! Reads the backup of a topic from a file or a stream.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_store::{BackupHeader, BackupPart, TopicBackupReader};

use super::{BackupProgress, BackupStep, TopicBackup, TopicBackupError, with_file};

type Reader = TopicBackupReader<Box<dyn Read + Send>>;

pub(super) struct Source {
    path: PathBuf,
    /// `None` for a stream, which can be read only once.
    file: Option<Arc<File>>,
    reader: Arc<Mutex<Reader>>,
}

impl Source {
    pub(super) async fn open(path: &Path) -> Result<Source, TopicBackupError> {
        let owned = path.to_owned();
        with_file(path, move || {
            let file =
                (owned != Path::new("-")).then(|| File::open(&owned).map(Arc::new)).transpose()?;
            let input: Box<dyn Read + Send> = match file.clone() {
                Some(file) => Box::new(file),
                None if io::stdin().is_terminal() => {
                    return Err(io::Error::other("it is a terminal; name a file"));
                }
                None => Box::new(io::stdin()),
            };
            let file = file.filter(|file| file.metadata().is_ok_and(|metadata| metadata.is_file()));
            Ok(Source {
                path: owned,
                file,
                reader: Arc::new(Mutex::new(TopicBackupReader::new(input)?)),
            })
        })
        .await
    }

    pub(super) fn header(&self) -> BackupHeader {
        self.reader.lock().contents.header.clone()
    }

    pub(super) fn can_rewind(&self) -> bool {
        self.file.is_some()
    }

    pub(super) async fn rewind(&self) -> Result<(), TopicBackupError> {
        let (file, reader) = (self.file.clone(), self.reader.clone());
        with_file(&self.path, move || {
            let mut file = file.ok_or(io::ErrorKind::NotSeekable)?;
            file.rewind()?;
            *reader.lock() = TopicBackupReader::new(Box::new(file) as _)?;
            Ok(())
        })
        .await
    }

    /// The next part, or `None` after the last one of a complete backup.
    pub(super) async fn read(&self) -> Result<Option<BackupPart>, TopicBackupError> {
        let reader = self.reader.clone();
        with_file(&self.path, move || reader.lock().read()).await
    }

    pub(super) fn progress(&self, step: BackupStep) -> BackupProgress {
        BackupProgress::of(step, &self.reader.lock().contents)
    }

    /// Reads the rest.
    pub(super) async fn verify(
        &self,
        on_progress: &mut impl FnMut(BackupProgress),
    ) -> Result<TopicBackup, TopicBackupError> {
        while self.read().await?.is_some() {
            on_progress(self.progress(BackupStep::Verifying));
        }
        Ok(TopicBackup::of(&self.reader.lock().contents))
    }
}
