//! A service whose requests can fail after they have changed the state, or be fenced.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_service::prelude::*;
use tempfile::TempDir;

/// A list of notes. `apply` panics on [`INVALID`] if it `IS_STRICT`, after it has added it.
pub struct Notes<const IS_STRICT: bool = true>;

pub const INVALID: &str = "invalid";

#[derive(Default)]
pub struct NoteList {
    pub notes: Vec<String>,
    /// How often the state of this node was cloned.
    pub clone_count: Arc<AtomicUsize>,
}

impl Clone for NoteList {
    fn clone(&self) -> NoteList {
        self.clone_count.fetch_add(1, Ordering::Relaxed);
        NoteList { notes: self.notes.clone(), clone_count: Arc::clone(&self.clone_count) }
    }
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    Add(Vec<String>),
    AddAndPanic(String),
    AddAsLeader { epoch: i32, note: String },
}

pub fn add(note: &str) -> Request {
    Request::Add(vec![note.to_owned()])
}

impl<const IS_STRICT: bool> StateMachine for Notes<IS_STRICT> {
    type State = NoteList;
    type Record = String;
    type Request = Request;
    /// The number of notes afterwards. `None` if the request was fenced.
    type Response = Option<usize>;

    fn apply(list: &mut NoteList, note: &String) {
        list.notes.push(note.clone());
        assert!(!IS_STRICT || note != INVALID, "as requested");
    }

    fn snapshot(list: NoteList) -> impl Iterator<Item = String> + Send + 'static {
        list.notes.into_iter()
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Request,
    ) -> Result<Option<usize>, EarlyReturn> {
        match request {
            Request::Add(notes) => notes.iter().try_for_each(|note| changes.push(note.clone()))?,
            Request::AddAndPanic(note) => {
                changes.push(note.clone())?;
                panic!("as requested");
            }
            Request::AddAsLeader { epoch, .. } if Epoch(*epoch) != changes.epoch() => {
                return Ok(None);
            }
            Request::AddAsLeader { note, .. } => changes.push(note.clone())?,
        }
        Ok(Some(changes.state().notes.len()))
    }
}

pub async fn start_notes(directory: &TempDir, id: i32, peers: &Peers) -> RunningService<Notes> {
    ServiceSpec::new(Notes, NodeId(id), directory.path().join(id.to_string()), peers)
        .start()
        .await
        .unwrap()
}

pub async fn start_three(directory: &TempDir, peers: &Peers) -> Vec<RunningService<Notes>> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_notes(directory, id, peers).await);
    }
    nodes
}
