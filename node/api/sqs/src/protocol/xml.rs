//! Writes the answers of the query protocol. Pure.

use serde_json::Value;

use super::is_xml;
use crate::error::Error;

const HEAD: &str = r#"<?xml version="1.0"?>"#;
const NAMESPACE: &str = r#"xmlns="http://queue.amazonaws.com/doc/2012-11-05/""#;

/// Write what has the shape of the same answer in JSON.
pub(super) fn answer(action: &str, answer: &Value, request_id: &str) -> String {
    let mut xml = Writer { text: format!("{HEAD}<{action}Response {NAMESPACE}>"), action };
    xml.element(&format!("{action}Result"), answer);
    format!(
        "{}<ResponseMetadata><RequestId>{request_id}</RequestId></ResponseMetadata></{action}Response>",
        xml.text
    )
}

pub(super) fn error(error: &Error, fault: &str, request_id: &str) -> String {
    let code = error.kind.spelling().code;
    let text = format!("{HEAD}<ErrorResponse {NAMESPACE}><Error><Type>{fault}</Type><Code>{code}</Code>");
    let mut xml = Writer { text, action: "" };
    xml.tagged("Message", |xml| xml.escaped(&error.message));
    format!("{}<Detail/></Error><RequestId>{request_id}</RequestId></ErrorResponse>", xml.text)
}

struct Writer<'a> {
    text: String,
    action: &'a str,
}

impl Writer<'_> {
    fn element(&mut self, name: &str, value: &Value) {
        self.tagged(name, |xml| match value {
            Value::Object(members) => members.iter().for_each(|(name, value)| xml.member(name, value)),
            Value::String(text) => xml.escaped(text),
            other => xml.text.push_str(&other.to_string()),
        });
    }

    /// Lists and maps have no element of their own. Each of their items has one, under another name.
    fn member(&mut self, name: &str, value: &Value) {
        match value {
            Value::Array(items) => {
                let item = match name {
                    "Messages" => "Message".to_owned(),
                    "QueueUrls" | "queueUrls" => "QueueUrl".to_owned(),
                    "Failed" => "BatchResultErrorEntry".to_owned(),
                    _ => format!("{}ResultEntry", self.action),
                };
                items.iter().for_each(|value| self.element(&item, value));
            }
            Value::Object(items) => {
                let key_name = if name == "Tags" { "Key" } else { "Name" };
                for (key, value) in items {
                    self.tagged(name.trim_end_matches('s'), |xml| {
                        xml.tagged(key_name, |xml| xml.escaped(key));
                        xml.element("Value", value);
                    });
                }
            }
            _ => self.element(name, value),
        }
    }

    fn tagged(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.text.extend(["<", name, ">"]);
        content(self);
        self.text.extend(["</", name, ">"]);
    }

    fn escaped(&mut self, text: &str) {
        for c in text.chars() {
            match c {
                '<' => self.text.push_str("&lt;"),
                '>' => self.text.push_str("&gt;"),
                '&' => self.text.push_str("&amp;"),
                // A parser would read it as a line feed, and the checksum would not match.
                '\r' => self.text.push_str("&#13;"),
                _ => self.text.push(if is_xml(c) { c } else { char::REPLACEMENT_CHARACTER }),
            }
        }
    }
}
