//! Tests of `bruit pub`.

use bruit_wire::nsq::OK_FRAME;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::fake_node::FakeNode;

fn args(node: &FakeNode, file: &tempfile::NamedTempFile, flags: &[&str]) -> PublishArgs {
    parsed(node, &[&["--file", file.path().to_str().unwrap()], flags].concat())
}

fn parsed(node: &FakeNode, flags: &[&str]) -> PublishArgs {
    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: PublishArgs,
    }
    let address = node.address.to_string();
    let fixed = ["pub", "t", "--nsqd-tcp-address", &address];
    let line: Line = clap::Parser::try_parse_from(fixed.iter().chain(flags)).unwrap();
    line.args
}

fn file(content: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    file
}

#[tokio::test]
async fn many_lines_travel_as_batches_and_few_by_themselves() {
    let node = FakeNode::start().await;
    let file = file("a\n\nb\nc\n");
    let args = args(&node, &file, &["--batch", "2"]);
    let served = async {
        let mut stream = node.accept().await;
        let expected = b"MPUB t\n\0\0\0\x0e\0\0\0\x02\0\0\0\x01a\0\0\0\x01bPUB t\n\0\0\0\x01c";
        let mut received = vec![0; expected.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected);
        stream.write_all(&[OK_FRAME, OK_FRAME].concat()).await.unwrap();
        stream
    };
    let (code, _) = tokio::join!(run(&args), served);
    assert_eq!(code.unwrap(), ExitCode::SUCCESS);
}

#[tokio::test]
async fn arguments_are_messages_as_they_are() {
    let node = FakeNode::start().await;
    let args = parsed(&node, &["one\r\n", "-"]);
    let served = async {
        let mut stream = node.accept().await;
        let expected = b"MPUB t\n\0\0\0\x12\0\0\0\x02\0\0\0\x05one\r\n\0\0\0\x01-";
        let mut received = vec![0; expected.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected);
        let mut refusal = Vec::new();
        nsq::put_frame(&mut refusal, nsq::FrameType::Error, b"E_BAD_TOPIC no");
        stream.write_all(&refusal).await.unwrap();
        stream
    };
    let (outcome, _) = tokio::join!(run(&args), served);
    let error = outcome.unwrap_err().to_string();
    assert_eq!(error, "the node refuses a message up to message 2: E_BAD_TOPIC no");
    let empty = run(&parsed(&node, &["a", ""])).await.unwrap_err().to_string();
    assert!(empty.starts_with("message 2 is empty"), "{empty}");
}

#[tokio::test]
async fn a_node_that_stays_away_ends_it_with_the_line_to_go_on_from() {
    let node = FakeNode::start().await;
    let file = file("a\n\nb\nc\nd\n");
    let args = args(&node, &file, &["--batch=1", "--skip=1"]);
    let served = async {
        let mut stream = node.accept().await;
        let mut received = vec![0; 3 * b"PUB t\n\0\0\0\x01b".len()];
        stream.read_exact(&mut received).await.unwrap();
        assert!(received.starts_with(b"PUB t\n\0\0\0\x01b"), "line 1 is skipped");
        stream.write_all(&OK_FRAME).await.unwrap();
        drop(stream);
        // The next connection shows that the answer was read.
        let stream = node.accept().await;
        drop((node, stream));
        tokio::time::pause();
    };
    let (outcome, ()) = tokio::join!(run(&args), served);
    let error = outcome.unwrap_err().to_string();
    assert!(error.starts_with("gave up after 60 s: "), "{error}");
    assert!(error.contains("line 4 is the first that was not acknowledged"), "{error}");
    assert!(error.contains("--skip 3"), "{error}");
}

#[tokio::test]
async fn only_what_has_no_answer_is_sent_again_after_a_stop_or_a_lost_connection() {
    let node = FakeNode::start().await;
    let file = file("a\nb\nc\n");
    let args = args(&node, &file, &["--batch=1"]);
    let served = async {
        let mut exiting = Vec::new();
        nsq::put_frame(&mut exiting, nsq::FrameType::Error, b"E_PUB_FAILED PUB failed exiting");
        for (lines, last) in [("abc", &exiting[..]), ("bc", b""), ("c", b"")] {
            let mut stream = node.accept().await;
            let expected = String::from_iter(lines.chars().map(|line| format!("PUB t\n\0\0\0\x01{line}")));
            let mut received = vec![0; expected.len()];
            stream.read_exact(&mut received).await.unwrap();
            assert_eq!(received, expected.as_bytes());
            stream.write_all(&[&OK_FRAME[..], last].concat()).await.unwrap();
        }
    };
    let (code, ()) = tokio::join!(run(&args), served);
    assert_eq!(code.unwrap(), ExitCode::SUCCESS);
}

#[tokio::test]
async fn a_refusal_names_the_line_and_the_reason_and_where_to_go_on() {
    let file = file("a\nb\n");
    // The node would refuse the same message again, but not any message.
    for (refusal, skip) in [("E_PUB_FAILED disk full", 1), ("E_BAD_MESSAGE PUB message too big 1 > 0", 2)] {
        let node = FakeNode::start().await;
        let args = args(&node, &file, &["--batch=1"]);
        let served = async {
            let mut stream = node.accept().await;
            let mut received = vec![0; 2 * b"PUB t\n\0\0\0\x01a".len()];
            stream.read_exact(&mut received).await.unwrap();
            let mut answers = OK_FRAME.to_vec();
            nsq::put_frame(&mut answers, nsq::FrameType::Error, refusal.as_bytes());
            stream.write_all(&answers).await.unwrap();
            stream
        };
        let (outcome, _) = tokio::join!(run(&args), served);
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(&format!("the node refuses line 2: {refusal}")), "{error}");
        assert!(error.contains(&format!("go on with --skip {skip}")), "{error}");
    }
}

#[test]
fn the_pace_is_even_and_catches_up_on_little() {
    let start = Instant::now();
    let mut pace = Pace::new(100.0, start);
    assert_eq!(pace.allows(start), 1);
    pace.spend(1);
    assert_eq!(pace.allows(start), 0);
    assert_eq!(pace.allows(start + Duration::from_millis(9)), 0);
    assert_eq!(pace.allows(start + Duration::from_millis(35)), 3);
    pace.spend(3);
    assert_eq!(pace.allows(start + Duration::from_millis(39)), 0);
    assert_eq!(pace.allows(start + Duration::from_secs(60)), 11, "a pause is not made up for");
}

#[test]
fn rates_are_numbers_that_time_allows() {
    assert_eq!((rate("2.5"), rate("0")), (Ok(2.5), Ok(0.0)));
    for text in ["-1", "inf", "NaN", "x"] {
        assert!(rate(text).is_err(), "{text}");
    }
}
