//! The story of one message: who published it, who received it, and what failed meanwhile. Pure.

use bruit_wire::human::{counted, span};

use crate::{
    conduct::OUTSIDER,
    id::short_id,
    ledger::{Delivered, Event, Id, Ledger, Publish, Setback, Step},
    loss::{self, Loss},
    plan::Plan,
    report::clock,
};

/// The characters of a body that a story quotes.
const QUOTED_MAX: usize = 60;
/// The events that the story of a job has, besides the faults.
const EVENTS_MAX: usize = 8;

/// Tell of the message with the id `subject`, or of one that stands for the figure `subject`.
pub fn tell(plan: &Plan, ledger: &Ledger, subject: &str) -> Option<String> {
    let all = || {
        ledger
            .channels
            .iter()
            .flat_map(|(queue, messages)| messages.iter().map(move |(id, it)| (queue, id, it)))
    };
    match subject {
        "lost" => loss::channels(plan, ledger).iter().find_map(|queue| {
            let title = format!("A message that never reached {queue}");
            let Loss::Counted(lost) = loss::judge(plan, ledger, queue) else { return None };
            Some(write(&title, vec![published(lost.first()?)], ledger, u64::MAX))
        }),
        "longest_wait" => {
            let (queue, id, _) = all().max_by_key(|(.., it)| it.waited_until() - it.published)?;
            delivered(plan, ledger, queue, id)
        }
        "repeated" => match &ledger.overlap {
            Some((queue, id, _)) => delivered(plan, ledger, queue, id),
            None => {
                let last = ledger.repeats.last()?;
                delivered(plan, ledger, &last.channel, last.id.as_bytes().try_into().ok()?)
            }
        },
        id => {
            let id: &Id = short_id(id).as_bytes().try_into().ok()?;
            ledger
                .channels
                .keys()
                .filter_map(|queue| delivered(plan, ledger, queue, id))
                .reduce(|all, one| all + &one)
        }
    }
}

fn delivered(plan: &Plan, ledger: &Ledger, queue: &str, id: &Id) -> Option<String> {
    let message = ledger.channels.get(queue)?.get(id)?;
    let is_its = |it: &&Publish| {
        (it.sent..=it.answered).contains(&message.published) && it.bodies.contains(&message.body)
    };
    let unanswered = || Event {
        at_ms: message.published,
        text: "a node takes it, but its producer sees no OK".to_owned(),
    };
    let mut events = vec![ledger.publishes(queue).iter().find(is_its).map_or_else(unanswered, published)];
    let ahead =
        ledger.messages(queue).filter(|it| it.first > message.published && it.first < message.first).count();
    for (number, Step { at, party, attempt, .. }) in message.steps.iter().enumerate() {
        let gets = format!("{}, at {}, gets it", party.client, party.node);
        let text = match attempt {
            None => format!("{} finishes it", party.client),
            Some(attempt) if number > 0 => format!("{gets} again, attempt {attempt}"),
            Some(_) if ahead > 0 => {
                format!("{gets} after {}", counted(ahead as u64 * plan.bundle(), "other message"))
            }
            Some(_) => gets,
        };
        events.push(Event { at_ms: *at, text });
    }
    if message.waited_until() > message.first {
        events.push(Event { at_ms: message.waited_until(), text: "work on it begins".to_owned() });
    }
    events.extend(ledger.overlap.iter().filter(|it| it.0 == queue && it.1 == *id).map(|it| it.2.clone()));
    let id = String::from_utf8_lossy(id);
    let body = ledger.repeats.iter().find(|it| it.id == id && it.channel == queue);
    let body = body.map(|it| format!(", {:?}", String::from_iter(it.body.trim().chars().take(QUOTED_MAX))));
    let until = events.iter().map(|event| event.at_ms).max()?;
    Some(write(&format!("Message {id} of {queue}{}", body.unwrap_or_default()), events, ledger, until))
}

/// Tell what the user's program has done with a job, which has several messages if its publish was retried.
pub(crate) fn of_job(ledger: &Ledger, queue: &str, job: &[&Delivered]) -> String {
    let mut events = Vec::new();
    for (number, message) in job.iter().take(2).enumerate() {
        let id = String::from_utf8_lossy(&message.id);
        let (stored, it) =
            if number == 0 { ("it is stored", "it") } else { ("a duplicate is stored", "the duplicate") };
        events.push(Event { at_ms: message.published, text: format!("{stored} as {id}") });
        for Step { at, party, attempt, .. } in &message.steps {
            let who = if party.client == OUTSIDER { "the program" } else { &party.client };
            let text = match attempt {
                Some(attempt) => format!("{who} gets {it}, attempt {attempt}"),
                None => format!("{who} finishes {it}"),
            };
            events.push(Event { at_ms: *at, text });
        }
        for (at, setback) in &message.setbacks {
            let text = match setback {
                Setback::LostAck => "the ack is lost".to_owned(),
                Setback::Rejected(error) => format!("the program rejects {it}: {error}"),
                Setback::Failed { error, .. } => format!("the program fails at {it}: {error}"),
                Setback::Returned { .. } => format!("the program gives {it} back"),
            };
            events.push(Event { at_ms: *at, text: text.trim_end_matches(": ").to_owned() });
        }
    }
    events.sort_by_key(|event| event.at_ms);
    events.truncate(EVENTS_MAX);

    // A kill just after the last ack explains why work is missing.
    let last = events.last().map_or(0, |event| event.at_ms);
    let until = ledger.outside.stops.iter().copied().find(|stop| (last..last + 1000).contains(stop));
    let key = job.first().and_then(|it| it.key.as_ref()).map(|key| format!(", with the key {key:?}"));
    write(
        &format!("One such message of {queue}{}", key.unwrap_or_default()),
        events,
        ledger,
        until.unwrap_or(last),
    )
}

fn published(Publish { party, sent, answered, .. }: &Publish) -> Event {
    let took = span(answered.saturating_sub(*sent));
    Event {
        at_ms: *sent,
        text: format!("{} publishes it at {}, which responds with OK after {took}", party.client, party.node),
    }
}

/// List `events` among the faults that were in force between the first of them and `until`.
fn write(title: &str, events: Vec<Event>, ledger: &Ledger, until: u64) -> String {
    let since = events.first().map_or(0, |event| event.at_ms);
    // A disconnect strikes up to a second after it is announced.
    let faults = ledger.faults.values().filter(|(_, end)| end + 1000 >= since);
    let faults =
        faults.map(|(fault, _)| Event { at_ms: fault.at.as_millis() as u64, text: fault.to_string() });
    let mut all = Vec::from_iter(faults.filter(|fault| fault.at_ms <= until).chain(events));
    all.sort_by_key(|event| event.at_ms);
    let lines =
        all.iter().map(|Event { at_ms, text }| format!("  {}.{:03}  {text}\n", clock(*at_ms), at_ms % 1000));
    format!("{title}:\n{}", String::from_iter(lines))
}
