//! The program of the page "Use Raft with your own transport", which `run` extracts from it.

fn main() -> Result<(), quorate_raft::RaftStorageError> {
    include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/page.rs"))
}
