//! A bucket that returns from its backup.

use std::io::{Read, Write};
use std::process::Stdio;

use super::*;

fn spawn(processes: &Processes, arguments: &str) -> ChildGuard {
    let mut command = Command::new(program("blob_store"));
    command.args(arguments.split(' ')).args(["--bootstrap-controller", &processes.controllers]);
    ChildGuard(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn slow_each_offset_finds_its_blob_in_a_restored_bucket_although_nodes_are_killed_halfway() {
    let (mut processes, mut clients) = start_nodes(Processes::new(), &[11, 12, 13]).await;
    processes.run("--controllers @ create t");
    for number in 0..24 {
        clients.put_in(number % 4, vec![number as u8; 500_000]).await;
    }
    (0..4).for_each(|partition| clients.start_writer("t", partition));
    clients.wait_for_writes().await;
    let acknowledged = clients.acknowledged.lock().clone();

    // The pipe holds the backup up until a leader is dead.
    let leader = clients.routes.owner("t", 0).await.unwrap().node.0;
    let mut backup = spawn(&processes, "topics backup t -");
    let (mut file, mut pipe) = (vec![0; 1000], backup.0.stdout.take().unwrap());
    pipe.read_exact(&mut file).unwrap();
    processes.running.remove(&leader);
    pipe.read_to_end(&mut file).unwrap();
    assert!(backup.0.wait().unwrap().success());
    processes.start(leader);
    clients.wait_for_full_isrs().await;

    let mut restore = spawn(&processes, "topics restore - --name copy");
    restore.0.stdin.as_mut().unwrap().write_all(&file[..file.len() / 2]).unwrap();
    processes.running.remove(&leader);
    drop(restore);
    processes.start(leader);
    let path = processes.directory.path().join("backup");
    fs::write(&path, &file).unwrap();
    let path = path.display();
    processes.run(&format!("topics restore {path} --name copy --bootstrap-controller @"));
    clients.stop_writers().await;

    let contents = processes.run(&format!("topics backup --verify {path} --json"));
    let contents: serde_json::Value = serde_json::from_str(&contents).unwrap();
    for index in 0..4 {
        let end = Offset(contents["partitions"][index as usize]["end"].as_i64().unwrap());
        let read = async |topic| {
            let id = clients.routes.owner(topic, index).await.unwrap().partition();
            let entries = clients.read_latest(id).await.into_iter();
            Vec::from_iter(entries.map(|entry| (entry.offset, entry.id, entry.time, entry.data)))
        };
        let mut source = read("t").await;
        source.retain(|(offset, ..)| *offset < end);
        assert!(read("copy").await == source, "partition {index} differs");

        let mut earlier = acknowledged.iter().filter(|(id, ..)| id.index == index);
        assert!(earlier.all(|(_, offset, _)| *offset < end));
    }
}
