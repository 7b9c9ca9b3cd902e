//! `bruit backup` and `bruit restore`.

use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    thread,
};

use bruit_tests::{Node, Options, backup::run, command::Ended, wait};

fn assert_fails(ended: &Ended, why: &str) {
    assert!(ended.code == Some(1) && ended.stderr.contains(why), "{ended:?}");
}

#[test]
fn a_backup_has_every_acknowledged_message_while_segments_are_cleaned_and_reused() {
    let directory = tempfile::tempdir().unwrap();
    let node = Options::new().arg("--segment-size=64KiB").start();
    let (mut producer, mut consumer) = (node.client(), node.consumer("brief", "c", 1));
    let (acknowledged, data) = (AtomicUsize::new(0), node.data_path());
    let back_up = |round: usize| {
        wait::until("more is published", || acknowledged.load(SeqCst) > 20 * round);
        let (backup, count) = (directory.path().join(round.to_string()), acknowledged.load(SeqCst));
        let ended = run("backup", &backup, data);
        assert!(ended.code == Some(0) && ended.stdout.contains("\nwhole: "), "{ended:?}");
        (backup, count)
    };
    let backups = thread::scope(|scope| {
        let backups = scope.spawn(|| [1, 2, 3, 4, 5].map(back_up));
        // Each segment is left with a few live messages, which the node moves forward.
        while !backups.is_finished() {
            producer.publish("kept", acknowledged.load(SeqCst).to_string());
            acknowledged.fetch_add(1, SeqCst);
            producer.publish("brief", [b'x'; 10_000]);
            consumer.finish_messages(1);
        }
        backups.join().unwrap()
    });
    for (backup, count) in backups {
        let data = backup.with_extension("restored");
        fs::create_dir_all(data.join("lost+found")).unwrap();
        assert_eq!(run("restore", &backup, &data).code, Some(0));
        let restored = Options::new().data_path(data).start();
        assert_eq!(restored.id(), node.id());
        let messages = restored.consumer("kept", "c", 100).finish_messages(count);
        assert!(
            messages.iter().map(|message| message.text()).eq((0..count).map(|number| number.to_string()))
        );
        assert!(!restored.log().contains("damaged"), "{}", restored.log());
    }
}

#[test]
fn nothing_is_overwritten_and_no_node_starts_from_a_bad_backup() {
    let directory = tempfile::tempdir().unwrap();
    let (backup, data) = (directory.path().join("backup"), directory.path().join("data"));
    let node = Node::start();
    node.client().publish("t", "one");
    assert_fails(&run("backup", &backup, &data), "cannot find a node's data");
    assert_eq!(run("backup", &backup, node.data_path()).code, Some(0));
    assert_fails(&run("backup", &backup, node.data_path()), "is not empty");
    assert_fails(&run("restore", &backup, node.data_path()), "is not empty");

    fs::write(backup.join("00000000000000000001.segment"), "cut").unwrap();
    assert_fails(&run("restore", &backup, &data), "has changed since the backup");
    assert!(!Options::new().data_path(&data).start_refused().0.success());
    fs::write(backup.join("backup.json"), r#"{"files":{"../x":{"bytes":0,"crc32":0}}}"#).unwrap();
    assert_fails(&run("restore", &backup, &data), "outside the backup");
    fs::remove_file(backup.join("backup.json")).unwrap();
    assert_fails(&run("restore", &backup, &data), "is not a complete backup");
}

#[test]
fn a_restore_that_fails_takes_back_what_it_has_copied_and_can_be_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let (backup, data) = (directory.path().join("backup"), directory.path().join("data"));
    let node = Node::start();
    node.client().publish("t", "one");
    assert_eq!(run("backup", &backup, node.data_path()).code, Some(0));
    // It is copied last.
    let identity = fs::read(backup.join("node")).unwrap();
    fs::write(backup.join("node"), "changed").unwrap();
    assert_fails(&run("restore", &backup, &data), "has changed since the backup");
    let mut left: Vec<_> = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["lock", "node"]);

    fs::write(backup.join("node"), identity).unwrap();
    assert_eq!(run("restore", &backup, &data).code, Some(0));
    Options::new().data_path(data).start().consumer("t", "c", 1).collect(["one"]);
}
