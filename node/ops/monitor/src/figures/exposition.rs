//! Prometheus' text format, version 0.0.4.

use std::{
    borrow::Cow,
    fmt::{Display, Write},
};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
}

#[derive(Default)]
pub(super) struct Exposition {
    pub(super) text: String,
    /// The name of the family that is being written.
    name: String,
}

impl Exposition {
    /// Begin a family. The samples that follow belong to it.
    pub(super) fn family(&mut self, name: String, kind: Kind, help: &str) -> &mut Self {
        let kind = if kind == Kind::Counter { "counter" } else { "gauge" };
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        self.name = name;
        self
    }

    /// Begin the family `bruit_NAME`.
    pub(super) fn gauge(&mut self, name: &str, help: &str) -> &mut Self {
        self.family(format!("bruit_{name}"), Kind::Gauge, help)
    }

    pub(super) fn counter(&mut self, name: &str, help: &str) -> &mut Self {
        self.family(format!("bruit_{name}"), Kind::Counter, help)
    }

    /// Write the only sample of a family without labels.
    pub(super) fn value(&mut self, value: impl Display) {
        self.sample(&[], value);
    }

    /// Write a sample for each value of one label.
    pub(super) fn by(
        &mut self,
        label: &str,
        samples: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>,
    ) {
        for (text, value) in samples {
            self.sample(&[(label, text.as_ref())], value);
        }
    }

    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(&self.name);
        for (at, &(label, text)) in labels.iter().enumerate() {
            self.text.extend([if at == 0 { "{" } else { "," }, label, "=\"", &escaped(text), "\""]);
        }
        let _ = writeln!(self.text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }
}

/// Escape the value of a label. Other nodes choose their own host names.
fn escaped(text: &str) -> Cow<'_, str> {
    match text.contains(['\\', '"', '\n']) {
        true => text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").into(),
        false => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_cannot_break_out_of_its_label() {
        let mut out = Exposition::default();
        out.gauge("x", "").by("host", [("a\"b\\c\nd", 1)]);
        assert_eq!(out.text.lines().last(), Some(r#"bruit_x{host="a\"b\\c\nd"} 1"#));
    }
}
