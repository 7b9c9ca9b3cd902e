//! The acknowledged messages, as the lines of JSON that the user's check reads.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    io::{self, Write},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bruit_wire::nsq::Content;
use serde::Serialize;

use crate::{
    attempts::Attempt,
    history::{Entry, Histories},
    judge::times_meant,
    ledger::{Ledger, Publish},
    named::{self, Name},
    nemesis::Nemesis,
    outside::key_of,
    plan::Plan,
};

/// Of how many messages a report has the history.
const HISTORIES_MAX: usize = 3;

#[derive(Serialize)]
struct Line<'a> {
    #[serde(skip)]
    publish: &'a Publish,
    #[serde(skip)]
    fingerprint: u64,
    /// Its position among all that were sent to its topic.
    #[serde(skip)]
    position: usize,
    topic: &'a str,
    #[serde(flatten)]
    body: Body<'a>,
    key: Option<Cow<'a, str>>,
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    finished_by: Vec<&'a str>,
    history: Vec<Entry<'a>>,
}

#[derive(Serialize)]
enum Body<'a> {
    #[serde(rename = "body")]
    Text(&'a str),
    #[serde(rename = "body_base64")]
    Binary(String),
}

/// What one channel has finished: how many messages with each body, by the key that its consumer was shown.
struct Finished<'a> {
    channel: &'a str,
    counts: BTreeMap<(u64, Option<String>), usize>,
}

impl Nemesis {
    /// Write the list for a check of the program's data, and have the report count on that check. Return the topics of which
    /// the list may lack messages.
    pub fn prepare_check(&self, mut out: impl Write) -> io::Result<Vec<String>> {
        let mut ledger = self.board.ledger.lock();
        ledger.conduct.has_check = true;

        for line in all_lines(&self.board.plan, &ledger) {
            serde_json::to_writer(&mut out, &line)?;
            out.write_all(b"\n")?;
        }
        out.flush()?;

        let partial =
            ledger.attempts.iter().filter(|(_, it)| it.count().is_none() || it.contents().is_none());
        Ok(partial.map(|(topic, _)| topic.clone()).collect())
    }

    /// The histories of the messages that the `output` of a check names. Those to which most has happened come first.
    pub fn histories_named_in(&self, output: &str) -> String {
        let ledger = self.board.ledger.lock();
        let all = all_lines(&self.board.plan, &ledger);
        let mut named = Vec::from_iter(named::find(output, all.iter().map(|it| (it.topic, it.names()))));
        named.sort_by_key(|(position, _)| Reverse(all[*position].history.len()));

        let mut text = Vec::new();
        for (position, name) in named.iter().take(HISTORIES_MAX) {
            let Line { topic, history, .. } = &all[*position];
            let Name { value, field } = name;
            text.push(match name.is_guess() {
                true => format!(
                    "A guess: the check's {value:?} may be the {field:?} of this message of {topic}:\n"
                ),
                false => format!("The check says {value:?}, which fits this message of {topic}:\n"),
            });
            text.extend(history.iter().map(|entry| format!("  {entry}\n")));
        }
        if named.len() > HISTORIES_MAX {
            let more = named.len() - HISTORIES_MAX;
            text.push(format!(
                "Its words may fit {more} more. CHAOS_PUBLISHED_FILE gives it every history\n"
            ));
        }
        text.concat()
    }
}

impl Line<'_> {
    /// What a check may call it.
    fn names(&self) -> Vec<Name> {
        let mut names = Vec::from_iter(self.headers.iter().map(|(header, value)| Name::new(header, value)));
        names.extend(self.history.iter().filter_map(|entry| Some(Name::new("id", entry.id?))));
        if let Body::Text(body) = self.body {
            names.extend(Name::all_in(body));
        }
        names
    }
}

/// In the order of their `OK`s.
fn all_lines<'a>(plan: &Plan, ledger: &'a Ledger) -> Vec<Line<'a>> {
    let mut all = Vec::from_iter(ledger.attempts.keys().flat_map(|topic| lines(plan, ledger, topic)));
    all.sort_by_key(|line| line.publish.answered);
    all
}

fn lines<'a>(plan: &Plan, ledger: &'a Ledger, topic: &'a str) -> Vec<Line<'a>> {
    // Equal bodies of one millisecond are one attempt, and may differ in their headers.
    let mut contents = BTreeMap::<Attempt, VecDeque<(usize, Content<'_>)>>::new();
    for (position, (attempt, content)) in ledger.attempts[topic].contents().into_iter().flatten().enumerate()
    {
        contents.entry(attempt).or_default().push_back((position, content));
    }
    let mut channels = Finished::of(ledger, topic);

    let meant = times_meant(plan, ledger, topic);
    let (mut lines, mut listed) = (Vec::new(), BTreeMap::<_, usize>::new());
    for publish in ledger.publishes(topic) {
        let is_numbered =
            plan.producers.iter().any(|it| it.name == publish.party.client && it.bodies.is_empty());
        for &print in &publish.bodies {
            let content =
                contents.get_mut(&Attempt { body: print, sent: publish.sent }).and_then(VecDeque::pop_front);
            let Some((position, Content { headers, body })) = content else { continue };
            let key = key_of(headers).map(String::from_utf8_lossy);

            // A retry is the same message. Without a key or a number, only the plan can tell how many equal bodies are meant.
            let most = if key.is_some() || is_numbered { Some(1) } else { meant.get(&print).copied() };
            let count = listed.entry((print, key.clone())).or_default();
            *count += 1;
            if most.is_some_and(|most| *count > most) {
                continue;
            }
            lines.push(Line {
                publish,
                fingerprint: print,
                position,
                topic,
                body: str::from_utf8(body).map_or_else(|_| Body::Binary(STANDARD.encode(body)), Body::Text),
                headers: headers.iter().map(|(name, value)| (name, String::from_utf8_lossy(value))).collect(),
                finished_by: channels.iter_mut().filter_map(|it| it.take(print, key.as_deref())).collect(),
                key,
                history: Vec::new(),
            });
        }
    }
    add_histories(&mut lines, &Histories::of(ledger, topic));
    lines
}

fn add_histories<'a>(lines: &mut [Line<'a>], histories: &Histories<'a>) {
    let mut counts = BTreeMap::<u64, usize>::new();
    for line in &*lines {
        *counts.entry(line.fingerprint).or_default() += 1;
    }
    for line in lines {
        let is_unique = counts[&line.fingerprint] == 1;
        line.history =
            histories.tell((line.publish, line.position), (line.fingerprint, line.key.as_deref()), is_unique);
    }
}

impl<'a> Finished<'a> {
    fn of(ledger: &'a Ledger, topic: &str) -> Vec<Self> {
        let of_queue = |queue: &'a String| {
            let channel = queue.strip_prefix(topic)?.strip_prefix('/')?;
            let mut counts = BTreeMap::new();
            for message in ledger.messages(queue).filter(|it| it.finished.is_some()) {
                *counts.entry((message.body, message.key.clone())).or_default() += 1;
            }
            Some(Self { channel, counts })
        };
        ledger.channels.keys().filter_map(of_queue).collect()
    }

    /// The channel's name, if it has finished one more such message. Its consumer may not have asked for headers.
    fn take(&mut self, body: u64, key: Option<&str>) -> Option<&'a str> {
        [key, None].into_iter().find_map(|key| {
            let count = self.counts.get_mut(&(body, key.map(str::to_owned)))?;
            *count = count.checked_sub(1)?;
            Some(self.channel)
        })
    }
}
