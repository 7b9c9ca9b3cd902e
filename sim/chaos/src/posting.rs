//! A producer of a plan that publishes over HTTP. Each message gets a header, which consumers over HTTP look for.

use std::sync::Arc;

use anyhow::{Result, ensure};
use bruit_env::Conn;
use bruit_fetch::escaped;
use http::Response;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::{
    board::Board,
    exchange::Exchange,
    fault_proxy::FaultProxy,
    leased::{CHECK_HEADER, check_value},
    ledger::fingerprint,
    outside::KEY_HEADER,
    plan::{Producer, publish_timeout},
    refusals::Refused,
};

/// Publish at a node, one message after the other.
pub(crate) async fn post_all(
    board: &Arc<Board>,
    producer: &Producer,
    node: usize,
    numbers: &[usize],
    bodies: &[Vec<u8>],
    key_prefix: Option<&str>,
) -> Result<()> {
    let mut conn = FaultProxy::connect_http(board, node, &producer.name)?;
    let patience = publish_timeout(&board.plan, &producer.topic);
    for (body, &number) in bodies.iter().zip(numbers) {
        // Another producer may publish the same line of a file without the header.
        if producer.bodies.is_empty() {
            board.ledger.lock().with_header.insert(fingerprint(body));
        }
        let due_s = (board.env.wall_ms() + producer.defer.as_millis() as u64).div_ceil(1000);
        let schedule = if producer.defer.is_zero() { String::new() } else { format!("&at={due_s}") };
        let mut keys =
            String::from_iter(producer.keys.iter().filter_map(|key| key.header_line(&producer.name, number)));
        keys.extend(key_prefix.map(|prefix| format!("{KEY_HEADER}: {prefix}{number}\r\n")));
        let head = format!(
            "POST /publish?topic={}{schedule} HTTP/1.1\r\nHost: localhost\r\n{keys}Bruit-Header-{CHECK_HEADER}: {}\r\nContent-Length: {}\r\n\r\n",
            escaped(&producer.via),
            check_value(body),
            body.len()
        );
        let publish = async {
            let answer = timeout(patience, ask(&mut conn, &[head.as_bytes(), body].concat())).await??;
            ensure!(answer.status().is_success(), Refused::of_response(answer, number));
            Ok(())
        };
        board.publishing(producer, std::slice::from_ref(body), publish).await?;
    }
    Ok(())
}

/// Send a request, and wait for its answer.
pub(crate) async fn ask(conn: &mut Conn, request: &[u8]) -> Result<Response<Vec<u8>>> {
    let mut exchange = Exchange::default();
    exchange.asked(request);
    conn.writer.write_all(request).await?;
    loop {
        let mut bytes = Vec::with_capacity(1024);
        ensure!(conn.reader.read_buf(&mut bytes).await? > 0, "the node has hung up");
        if let Some(answer) = exchange.answered(&bytes) {
            return Ok(answer);
        }
    }
}
