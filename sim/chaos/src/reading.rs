//! A client that reads a topic from a position, at one node after the other.

use std::{sync::Arc, time::Duration};

use bruit_fetch::escaped;
use bruit_plans::json::{list, text};
use http::Method;
use tokio::time::{sleep, timeout};

use crate::{board::Board, ledger::fingerprint, observer::Observer, plan::TIMEOUT};

const INTERVAL: Duration = Duration::from_millis(700);

pub(crate) async fn read(board: Arc<Board>, topic: String) {
    let (observer, mut position) = (Observer::new(&board), "first".to_owned());
    for turn in 0.. {
        sleep(INTERVAL).await;
        let running = Vec::from_iter(board.now.lock().running.values().copied());
        let Some(node) = running.get(turn % running.len().max(1)) else { continue };
        // Some answers have to end in the middle of what there is.
        let (count, asked) = ([3, 1000][turn % 2], board.clock());
        let target = format!("/read?topic={}&n={count}&wait=0&from={position}", escaped(&topic));
        let Ok(Ok(page)) = timeout(TIMEOUT, observer.ask(Method::POST, node.http, &target)).await else {
            continue;
        };
        text(&page["position"]).clone_into(&mut position);

        let mut ledger = board.ledger.lock();
        let Some(evidence) = &mut ledger.evidence else { return };
        let (read, messages) = (evidence.read.entry(topic.clone()).or_default(), list(&page["messages"]));
        read.messages.extend(
            messages
                .iter()
                .map(|it| (asked, text(&it["id"]).to_owned(), fingerprint(text(&it["body"]).as_bytes()))),
        );
        read.has_heard_of_gone |= !list(&page["gone"]).is_empty();
        if messages.len() < count && list(&page["missing"]).is_empty() {
            read.caught_up.push(asked);
        }
    }
}
