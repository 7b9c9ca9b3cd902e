//! Drives `bruit-client` by the commands on standard input. The README of the behaviours has the protocol.

#![expect(
    clippy::disallowed_methods,
    reason = "this stands for a user's program, and never runs in a simulation"
)]

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use bruit_client::{Builder, Client, Error, ErrorKind, Failure, Job, Message, with_causes};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    runtime::Runtime,
    sync::{Notify, oneshot},
    task::JoinHandle,
};

#[derive(Default)]
struct Driver {
    /// The client, and the command that has made it.
    client: OnceLock<(Client, Value)>,
    worker: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    stop: Notify,
    /// By its number, what hands a job its command `finish`.
    jobs: Mutex<Vec<Option<oneshot::Sender<Value>>>>,
}

/// An error that does not print its cause.
#[derive(Debug)]
struct RequestFailed(io::Error);

impl fmt::Display for RequestFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("request failed")
    }
}

impl std::error::Error for RequestFailed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

fn main() -> io::Result<()> {
    let runtime = Runtime::new()?;
    let driver = Arc::new(Driver::default());
    for line in io::stdin().lines() {
        let command: Value = serde_json::from_str(&line?)?;
        let driver = Arc::clone(&driver);
        runtime.spawn(async move {
            let reply = match driver.obey(&command).await {
                Ok(value) => json!({ "ref": command["ref"], "ok": value }),
                Err(error) => {
                    json!({ "ref": command["ref"], "error": name_of(&error), "text": error.to_string() })
                }
            };
            println!("{reply}");
        });
    }
    Ok(())
}

impl Driver {
    async fn obey(self: Arc<Self>, command: &Value) -> Result<Value, Error> {
        let Some((client, connect)) = self.client.get() else {
            let client = builder(command).connect().await?;
            self.client.get_or_init(|| (client, command.clone()));
            return Ok("http".into());
        };
        let (topic, channel) = (text(&command["topic"]), text(&command["channel"]));
        match text(&command["do"]) {
            "publish" if command["fresh"] == true => {
                let fresh = builder(connect).connect().await?;
                return Ok(fresh.publish_with_id(topic, message(command)).await?.into());
            }
            "publish" => return Ok(client.publish_with_id(topic, message(command)).await?.into()),
            "publish_many" => client.publish_all(topic, texts(&command["bodies"])).await?,
            "declare" if command["channel"].is_null() => {
                client.declare(topic, &pairs(&command["policies"])).await?
            }
            "declare" => client.declare(&format!("{topic}/{channel}"), &pairs(&command["policies"])).await?,
            "work" => {
                let reset = async || {
                    println!("{}", json!({ "event": "reset" }));
                    Ok(())
                };
                let worker = match command["channel"].is_null() {
                    true => client.broadcast(topic).on_reset(reset),
                    false => client.worker(topic, channel),
                };
                let worker = worker
                    .concurrency(number(&command["concurrency"]))
                    .lease(time(&command["lease_ms"]))
                    .timeout(command["timeout_ms"].as_u64().map_or(Duration::MAX, Duration::from_millis));
                let (stopping, handling) = (Arc::clone(&self), Arc::clone(&self));
                let stop = async move { stopping.stop.notified().await };
                *self.worker.lock() =
                    Some(tokio::spawn(worker.run_until(stop, move |job| Arc::clone(&handling).handle(job))));
            }
            "finish" => {
                let job = self.jobs.lock()[number(&command["job"]) - 1].take().expect("the job runs");
                // A handler that has timed out is cancelled.
                let _ = job.send(command.clone());
            }
            _ => {
                self.stop.notify_one();
                let worker = self.worker.lock().take().expect("a worker runs");
                worker.await.expect("it does not panic")?;
            }
        }
        Ok(Value::Null)
    }

    async fn handle(self: Arc<Self>, job: Job) -> Result<(), Failure> {
        let (sender, mut finish) = oneshot::channel();
        let number = {
            let mut jobs = self.jobs.lock();
            jobs.push(Some(sender));
            jobs.len()
        };
        let headers =
            Value::from_iter(job.headers().map(|(name, value)| (name, String::from_utf8_lossy(value))));
        let event = json!({
            "event": "job", "job": number, "id": job.id(), "body": str::from_utf8(job.body())?, "headers": headers,
            "attempts": job.attempts(), "timestamp_ms": job.timestamp().duration_since(UNIX_EPOCH)?.as_millis(),
        });
        println!("{event}");

        let finish = tokio::select! {
            biased;
            finish = &mut finish => finish?,
            () = job.lost() => {
                println!("{}", json!({ "event": "lost", "job": number }));
                finish.await?
            }
        };
        match text(&finish["how"]) {
            "ack" => Ok(()),
            "reject" => Err(Failure::reject(text(&finish["text"]))),
            "retry" if finish["count"] == false => {
                Err(Failure::postpone(time(&finish["after_ms"]), text(&finish["text"])))
            }
            "retry" => Err(Failure::retry_after(time(&finish["after_ms"]), text(&finish["text"]))),
            "wrapped" => Err(with_causes(RequestFailed(io::Error::other(text(&finish["text"])))).into()),
            _ => Err(text(&finish["text"]).into()),
        }
    }
}

fn builder(command: &Value) -> Builder {
    let nodes = texts(&command["nodes"]);
    let builder = nodes[1..]
        .iter()
        .copied()
        .fold(Builder::new(nodes[0]), Builder::node)
        .timeout(time(&command["timeout_ms"]));
    match command["token_file"].as_str().map(str::to_owned) {
        Some(path) => builder.token_from(move || std::fs::read_to_string(&path).unwrap_or_default()),
        None => builder,
    }
}

fn message(command: &Value) -> Message {
    let headers = pairs(&command["headers"]).into_iter();
    let message = headers
        .fold(Message::from(text(&command["body"])), |message, (name, value)| message.header(name, value));
    let message = command["key"].as_str().into_iter().fold(message, Message::key);
    if command["delay_ms"].is_null() { message } else { message.delay(time(&command["delay_ms"])) }
}

fn name_of(error: &Error) -> &'static str {
    match error.kind() {
        _ if error.is_full() => "full",
        _ if error.is_transient() => "unavailable",
        _ if matches!(error.code(), Some("forbidden" | "untrusted")) => "denied",
        ErrorKind::NoToken | ErrorKind::WrongToken => "denied",
        ErrorKind::Invalid | ErrorKind::Refused => "invalid",
        _ => "other",
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().map(text).collect()
}

fn pairs(object: &Value) -> Vec<(&str, &str)> {
    object.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), text(value))).collect()
}

fn number(value: &Value) -> usize {
    value.as_u64().unwrap_or_default() as usize
}

fn time(milliseconds: &Value) -> Duration {
    Duration::from_millis(milliseconds.as_u64().unwrap_or_default())
}
