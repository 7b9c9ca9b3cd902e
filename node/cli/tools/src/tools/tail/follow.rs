//! Shows messages beside the channels: nothing is taken, and no topic or channel is created.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    process::ExitCode,
};

use anyhow::{Context, anyhow, bail};
use bruit_cluster::ask::{Missing, NodeName};
use bruit_env::Backoff;
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_policy::{AND, Conditions};
use bruit_queues::messages::{message::Message, tail::Page};
use bruit_wire::TopicName;
use tokio::time::sleep;

use super::TailArgs;
use crate::{
    client::{http::Http, queue_name::QueueName, queues},
    terminal::{exit::exit_code, table},
};

/// Time between two questions, at first and after a while without messages.
const POLL_INTERVAL: Backoff = Backoff::millis(250, 1_000);
/// Most older messages that a node shows.
const LAST_MAX: u64 = 1000;

/// A topic, and how much of it has been shown.
struct View<'a> {
    topic: &'a TopicName,
    only: Option<&'a Conditions>,
    /// Where the last answer ended.
    after: Option<String>,
    /// How many older messages the first answer should have.
    last: u64,
    shown: u64,
}

/// Print the last messages of the topics, or new ones, or both.
///
/// # Errors
/// The node at `http` does not answer, or cannot show messages.
pub(super) async fn follow(
    http: &Http,
    args: &TailArgs,
    output: &mut impl Write,
) -> anyhow::Result<ExitCode> {
    if args.count > LAST_MAX {
        bail!("-n {} is too much: a node shows at most the last {LAST_MAX} messages", args.count);
    }
    let ends = args.count > 0 && !args.follow;
    let only = (!args.only.is_empty()).then(|| Conditions::typed(&args.only.join(AND)));
    let only = only.transpose().map_err(anyhow::Error::msg)?;
    if let Some(hint) = only.as_ref().and_then(Conditions::hint) {
        remark!("bruit: {hint}");
    }
    let mut views: Vec<View<'_>> = args
        .topics()
        .map(|topic| View { topic, only: only.as_ref(), after: None, last: args.count, shown: 0 })
        .collect();
    let mut absences = Absences::default();
    let (mut missing, mut pause) = (BTreeSet::new(), POLL_INTERVAL.first);
    loop {
        let mut page = Vec::new();
        for view in views.iter_mut().filter(|view| !ends || view.shown < args.count) {
            let Some(answer) = view.ask(http).await? else {
                if !args.wait {
                    return queues::known(http, &QueueName::new(view.topic, None), None).await;
                }
                // Everything that the topic will have is new.
                (view.after, view.last) = (None, if ends { args.count } else { LAST_MAX });
                continue;
            };
            if answer.skipped > 0 {
                remark!("bruit: {} messages of {} came too fast to be shown", answer.skipped, view.topic);
            }
            for change in absences.update(view.topic.as_str(), &answer.missing) {
                remark!("bruit: {change}");
            }
            missing.extend(answer.missing.iter().map(|it| it.at.node));

            let room = if ends { args.count - view.shown } else { u64::MAX };
            let messages = answer.messages.into_iter().take(usize::try_from(room).unwrap_or(usize::MAX));
            let before = page.len();
            page.extend(messages.map(|message| (view.topic, message.value)));
            view.shown += (page.len() - before) as u64;
        }
        page.sort_by_key(|(_, message)| message.timestamp);
        if !table::write(output, text(&page, args.print_topic)?).context("cannot write to standard output")? {
            return Ok(ExitCode::SUCCESS);
        }
        if ends && ((page.is_empty() && !args.wait) || views.iter().all(|view| view.shown == args.count)) {
            return Ok(exit_code(&missing));
        }
        // Large messages take several answers, which need no pause.
        if !ends || args.wait {
            pause = if page.is_empty() { pause } else { POLL_INTERVAL.first };
            sleep(pause).await;
            pause = POLL_INTERVAL.after(pause);
        }
    }
}

impl View<'_> {
    /// Ask for what is new since the last answer. `None` if no node knows the topic.
    async fn ask(&mut self, http: &Http) -> anyhow::Result<Option<Page>> {
        let since = match &self.after {
            Some(after) => format!("after={}", escaped(after)),
            None => format!("last={}", self.last),
        };
        let filter =
            self.only.map(|only| format!("&filter={}", escaped(only.to_string()))).unwrap_or_default();
        let answer = http
            .get(&format!("/mesh/messages?topic={}&{since}{filter}", escaped(self.topic.as_str())))
            .await?;
        if answer.status == 404 {
            return match answer.message().as_str() {
                "TOPIC_NOT_FOUND" => Ok(None),
                _ => Err(anyhow!(
                    "what responds at {} cannot show messages, as an nsqd cannot: name a node of bruit, or a channel to \
                     consume with --channel",
                    http.address()
                )),
            };
        }
        let answer: Page = serde_json::from_value(answer.json()?).with_context(|| {
            format!("the node at {} does not respond as a node of bruit does", http.address())
        })?;
        self.after = Some(answer.after.clone());
        Ok(Some(answer))
    }
}

/// The nodes that are missing now, each with the topics whose last answers lacked it.
#[derive(Default)]
struct Absences<'a>(BTreeMap<NodeId, (NodeName, BTreeSet<&'a str>)>);

impl<'a> Absences<'a> {
    /// Return a remark for each absence that begins or ends with an answer about `topic`.
    fn update(&mut self, topic: &'a str, missing: &[Missing]) -> Vec<String> {
        let mut changes = Vec::new();
        for (_, topics) in self.0.values_mut() {
            topics.remove(topic);
        }
        for Missing { at, why } in missing {
            let (_, topics) = self.0.entry(at.node).or_insert_with(|| {
                changes.push(format!("messages on {at} are missing: {}", table::printable(why)));
                (at.clone(), BTreeSet::new())
            });
            topics.insert(topic);
        }
        self.0.retain(|_, (at, topics)| {
            if topics.is_empty() {
                changes.push(format!("{at} is back, or other nodes serve what is left of its messages"));
            }
            !topics.is_empty()
        });
        changes
    }
}

/// The messages as they are printed.
fn text(page: &[(&TopicName, Message)], print_topic: bool) -> anyhow::Result<Vec<u8>> {
    let mut text = Vec::new();
    for (topic, message) in page {
        if print_topic {
            text.extend_from_slice(format!("{topic} | ").as_bytes());
        }
        text.extend(message.bytes().context("the node shows a message without a valid body")?);
        text.push(b'\n');
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::{super::tests::parsed, *};
    use crate::{
        fake_node::FakeNode,
        terminal::exit::{IN_PART, NOT_FOUND},
    };

    const UNKNOWN: (u16, &str) = (404, r#"{"message":"TOPIC_NOT_FOUND"}"#);
    const NOTHING: (u16, &str) = (200, r#"{"messages":[],"after":"a b"}"#);

    /// Look at a node that gives these answers. Return the outcome, the output, and the questions.
    async fn followed(
        flags: &[&str],
        answers: &[(u16, &str)],
    ) -> (anyhow::Result<ExitCode>, Vec<u8>, Vec<String>) {
        let node = FakeNode::start().await;
        let address = node.address.to_string();
        let args = parsed(&[&["--node", address.as_str()], flags].concat());
        let http = args.from.http().unwrap();
        let (mut output, mut asked) = (Vec::new(), Vec::new());
        let served = async {
            for (status, body) in answers {
                asked.push(node.answer(*status, body).await);
            }
        };
        let (outcome, ()) = tokio::join!(follow(&http, &args, &mut output), served);
        (outcome, output, asked)
    }

    #[tokio::test]
    async fn the_last_messages_of_all_topics_are_shown_in_order() {
        let orders = r#"{"messages":[{"node":"000000000000000a","timestamp":1,"body":"one"},{"node":"000000000000000a","timestamp":3,"body_base64":"dP8="}],"after":"a",
            "missing":[{"node":"000000000000000b","host":"h2","why":"down"}]}"#;
        let paid = r#"{"messages":[{"node":"000000000000000a","timestamp":2,"body":"two"}],"after":"b"}"#;
        let flags = ["--topic=orders", "--topic=paid", "-n2", "--print-topic"];
        let (outcome, output, asked) = followed(&flags, &[(200, orders), (200, paid), NOTHING]).await;
        assert_eq!(outcome.unwrap(), ExitCode::from(IN_PART), "a node is missing");
        assert_eq!(output, b"orders | one\npaid | two\norders | t\xff\n");
        let expected = ["topic=orders&last=2", "topic=paid&last=2", "topic=paid&after=b"];
        assert_eq!(asked, expected.map(|query| format!("GET /mesh/messages?{query}")));
    }

    #[tokio::test]
    async fn new_messages_are_followed_until_the_topic_is_gone() {
        let one = r#"{"messages":[{"node":"000000000000000a","timestamp":1,"body":"one"}],"after":"c","skipped":5}"#;
        let queues = (200, r#"{"topics":[{"topic":"orders"}]}"#);
        let (outcome, output, asked) = followed(&["order"], &[NOTHING, (200, one), UNKNOWN, queues]).await;
        assert_eq!(outcome.unwrap_err().downcast_ref(), Some(&crate::terminal::exit::Stop(NOT_FOUND.into())));
        assert_eq!(output, b"one\n");
        let expected = ["topic=order&last=0", "topic=order&after=a+b", "topic=order&after=c"];
        assert_eq!(asked[..3], expected.map(|query| format!("GET /mesh/messages?{query}")));
        assert_eq!(asked[3], "GET /mesh/queues");
    }

    #[test]
    fn each_absence_is_told_once_and_ends_when_no_topic_lacks_the_node() {
        let away = [Missing { at: NodeName { node: NodeId::new(4), host: "h4".into() }, why: "down".into() }];
        let mut absences = Absences::default();
        for _ in 0..2 {
            assert_eq!(absences.update("t", &away), ["messages on h4 are missing: down"]);
            for (topic, missing) in [("u", &[][..]), ("t", &away), ("u", &away), ("t", &[])] {
                assert!(absences.update(topic, missing).is_empty());
            }
            assert_eq!(
                absences.update("u", &[]),
                ["h4 is back, or other nodes serve what is left of its messages"]
            );
        }
    }

    #[tokio::test]
    async fn a_topic_can_be_waited_for_with_all_its_messages() {
        let two = r#"{"messages":[{"node":"000000000000000a","timestamp":1,"body":"one"},{"node":"000000000000000a","timestamp":2,"body":"two"}],"after":"c"}"#;
        let (outcome, output, asked) =
            followed(&["t", "--wait", "-n1"], &[UNKNOWN, NOTHING, (200, two)]).await;
        assert_eq!(outcome.unwrap(), ExitCode::SUCCESS);
        assert_eq!(output, b"one\n");
        assert_eq!(asked[1], "GET /mesh/messages?topic=t&last=1");
    }

    #[tokio::test]
    async fn what_cannot_show_messages_is_told_from_what_does_not_know_a_topic() {
        let (outcome, ..) = followed(&["t"], &[(404, r#"{"message":"NOT_FOUND"}"#)]).await;
        assert!(outcome.unwrap_err().to_string().contains("cannot show messages"));
        let (outcome, ..) = followed(&["t", "-n1001"], &[]).await;
        assert!(outcome.unwrap_err().to_string().contains("at most the last 1000"));
    }
}
