//! Prints the topics in a log directory: `read-metadata DIRECTORY`.

use std::path::Path;

use quorate_metadata::directory::{OsVfs, StoredMetadata};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args().nth(1).ok_or("usage: read-metadata DIRECTORY")?;
    let found = StoredMetadata::read(&OsVfs, Path::new(&directory))?;
    for topic in found.image.topics().iter() {
        println!("{}: {} partitions", topic.name(), topic.partition_count());
    }
    println!("{} topics at offset {}", found.image.topics().len(), found.end.offset);
    Ok(())
}
