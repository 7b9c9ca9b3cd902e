//! Fails the last entry of a SendMessageBatch within a successful response, as Amazon does after an internal error. Pure.
//!
//! The node gets that entry with a character that SQS forbids, and so stores only the others. The program is then told that
//! the fault was not its own, so that it sends the entry again.

use bruit_plans::json::text;
use http::{HeaderMap, Request, Response, header::CONTENT_LENGTH};
use serde_json::{Value, json};

use super::call::{Call, field};
use crate::{ledger::fingerprint, outside::PartialBatches};

/// More than one, since a job that is repeated for another reason makes up for its lost entry.
const FAILURES_MAX: usize = 10;
/// One of so many batches fails.
const INTERVAL: usize = 3;
const CODE: &str = "InternalError";
const MESSAGE: &str = "The chaos test has failed this entry. Send it again.";

/// The request that the node gets in place of this one, if its turn has come.
pub(crate) fn spoil(
    batches: &mut PartialBatches,
    call: &Call,
    request: &Request<Vec<u8>>,
) -> Option<Vec<u8>> {
    if !batches.are_wanted || call.action != "SendMessageBatch" {
        return None;
    }
    let is_turn = batches.seen.is_multiple_of(INTERVAL) && batches.failures < FAILURES_MAX;
    batches.seen += 1;
    let last = fingerprint(text(&call.entries().last()?["MessageBody"]).as_bytes());
    if !is_turn || !batches.bodies.insert(last) {
        return None;
    }

    let body = if call.is_json {
        let mut parameters = call.parameters.clone();
        let entry = parameters.get_mut("Entries")?.as_array_mut()?.last_mut()?;
        *entry.get_mut("MessageBody")? = "\0".into();
        parameters.to_string()
    } else {
        let (before, after) = str::from_utf8(request.body()).ok()?.rsplit_once(".MessageBody=")?;
        format!("{before}.MessageBody=%00{after}")
    };
    Some(written(&format!("{} {} HTTP/1.1", request.method(), request.uri()), request.headers(), body))
}

/// The response that the program gets to such a request.
pub(crate) fn respond(batches: &mut PartialBatches, response: &Response<Vec<u8>>) -> Vec<u8> {
    let body = String::from_utf8_lossy(response.body());
    let changed = with_internal_error(&body);
    batches.failures += usize::from(changed.is_some());
    let body = changed.unwrap_or_else(|| body.into_owned());
    written(&format!("HTTP/1.1 {}", response.status()), response.headers(), body)
}

/// `None` if no entry has failed, as when the whole batch has.
fn with_internal_error(body: &str) -> Option<String> {
    const ENTRY: &str = "BatchResultErrorEntry";
    if let Ok(mut json) = serde_json::from_str::<Value>(body) {
        let entry = json.get_mut("Failed")?.as_array_mut()?.last_mut()?;
        *entry = json!({ "Id": entry["Id"], "SenderFault": false, "Code": CODE, "Message": MESSAGE });
        return Some(json.to_string());
    }
    let (before, rest) = body.rsplit_once(&format!("<{ENTRY}>"))?;
    let (entry, after) = rest.split_once(&format!("</{ENTRY}>"))?;
    let id = field(entry, "Id");
    let error = format!("<SenderFault>false</SenderFault><Code>{CODE}</Code><Message>{MESSAGE}</Message>");
    Some(format!("{before}<{ENTRY}><Id>{id}</Id>{error}</{ENTRY}>{after}"))
}

fn written(first_line: &str, headers: &HeaderMap, body: String) -> Vec<u8> {
    let mut bytes = format!("{first_line}\r\nContent-Length: {}\r\n", body.len()).into_bytes();
    for (name, value) in headers.iter().filter(|(name, _)| **name != CONTENT_LENGTH) {
        bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    [bytes, b"\r\n".to_vec(), body.into_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_entry_of_every_third_batch_is_spoiled_but_no_body_twice() {
        let mut batches = PartialBatches { are_wanted: true, ..PartialBatches::default() };
        let spoiled = ["a", "a", "b", "a", "c", "d", "e"].map(|last| {
            let entry = "SendMessageBatchRequestEntry";
            let form =
                format!("Action=SendMessageBatch&{entry}.1.MessageBody=x&{entry}.2.MessageBody={last}");
            let request = Request::post("/000000000000/q").body(form.into_bytes()).unwrap();
            let sent = spoil(&mut batches, &Call::of(&request).unwrap(), &request);
            sent.is_some_and(|it| it.ends_with(format!("=x&{entry}.2.MessageBody=%00{last}").as_bytes()))
        });
        assert_eq!(spoiled, [true, false, false, false, false, false, true]);
    }
}
