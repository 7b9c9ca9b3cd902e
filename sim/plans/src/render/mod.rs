//! A report as text, Markdown, JUnit, JSON, or a page. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use bruit_wire::human::{bytes, counted, span};
use serde_json::json;

use crate::{
    figure::Figure,
    plan::Plan,
    report::{Report, clock},
};

/// Mark each finding at its line of the plan, as GitHub Actions expects it.
pub fn annotations(plan: &Plan, report: &Report) -> String {
    let escape = |text: &str| text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A");
    let file = escape(&plan.name).replace(':', "%3A").replace(',', "%2C");
    let mark = |(check, finding): (&str, String)| {
        let line =
            plan.expect.iter().find(|(figure, _)| figure.key() == check).map_or(1, |(_, (_, line))| *line);
        format!("::error file={file},line={line}::{}\n", escape(&finding))
    };
    report.failures().into_iter().map(mark).collect()
}

impl Report {
    /// The content of a report's file, in the form that its ending names. Without a known ending it is JSON.
    pub fn to_file(&self, path: &Path) -> String {
        match path.extension().and_then(|ending| ending.to_str()) {
            Some("html") => self.page(),
            Some("md") => self.markdown(),
            Some("xml") => self.junit(),
            _ => format!("{:#}\n", json!(self)),
        }
    }

    /// The whole report, for a terminal.
    pub fn to_text(&self) -> String {
        let rows = self.rows();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0) + 2;
        let mut text = format!("{}\n{}\n", self.scope(), self.event_lines());
        for row in &rows {
            let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column)));
            text += &format!("{}\n", String::from_iter(cells).trim_end());
        }
        text + "\n" + &self.remarks().join("\n") + "\n" + self.example.as_deref().unwrap_or_default()
    }

    /// What happened, a line for each event.
    pub fn event_lines(&self) -> String {
        self.events.iter().map(|event| format!("{}  {}\n", clock(event.at_ms), event.text)).collect()
    }

    /// What ran.
    fn scope(&self) -> String {
        let (length, nodes) =
            (Figure::CaughtUp.show(self.length_ms), counted(self.nodes.len() as u64, "node"));
        let mut scope = format!(
            "{}, seed {}: {length}, {nodes}, {}",
            self.plan,
            self.seed,
            counted(self.published, "message")
        );
        if self.bundle > 1 {
            scope += &format!("; one simulated message stands for {}", self.bundle);
        }
        scope
    }

    fn headline(&self) -> &str {
        match self.failed.first().copied() {
            None => &self.verdict,
            Some(_) if self.lost > 0 => "Acknowledged messages are lost.",
            Some("left") => "The consumers do not catch up.",
            Some("on_one_disk") => "Too many messages are on one disk only.",
            Some("refused") => "Publishes are refused.",
            Some("repeated") => "Too many messages are delivered twice.",
            Some("longest_wait") => "Messages wait too long.",
            Some("caught_up") => "The consumers take too long to catch up.",
            Some(_) => "The run has failed.",
        }
    }

    /// The checks that failed, and why: those of this run, and expectations that only other seeds missed.
    fn failures(&self) -> Vec<(&'static str, String)> {
        let mut failures = Vec::from_iter(self.failed.iter().copied().zip(self.findings.clone()));
        for (&figure, range) in self.seeds.iter().flat_map(|seeds| &seeds.figures) {
            let limit = self.expected.get(&figure).copied().or((figure == Figure::Lost).then_some(0));
            if let Some(limit) =
                limit.filter(|limit| range.worst > *limit && !self.failed.contains(&figure.key()))
            {
                let (key, worst, limit) = (figure.key(), figure.show(range.worst), figure.show(limit));
                failures.push((
                    key,
                    format!("{key}: {worst} with seed {}, expected at most {limit}", range.worst_seed),
                ));
            }
        }
        failures
    }

    /// The sentences below the figures.
    fn remarks(&self) -> Vec<String> {
        let mut remarks = self.notes.clone();
        remarks.extend(self.disk());
        remarks.extend(self.traffic());
        remarks.extend(self.coverage());
        remarks.extend(self.outcome());
        remarks
    }

    /// What the run has tested of the user's program, and what not.
    pub fn coverage(&self) -> Vec<String> {
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for (property, reason) in &self.not_tested {
            by_reason.entry(reason).or_default().push(property);
        }
        let tested = (!self.tested.is_empty()).then(|| format!("tested: {}", self.tested.join(", ")));
        let others =
            by_reason.iter().map(|(reason, all)| format!("not tested: {} ({reason})", all.join(", ")));
        tested.into_iter().chain(others).collect()
    }

    fn outcome(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(other) = &self.compared {
            lines.extend(other.outcome().iter().map(|line| format!("{}: {line}", other.plan)));
        }
        if let Some(seeds) = &self.seeds {
            let failed = seeds.failed.len();
            lines.push(format!("{} runs: {} as expected, {failed} not.", seeds.runs, seeds.runs - failed));
        }
        lines.extend(self.failures().into_iter().map(|(_, finding)| finding));
        lines
    }

    /// The bytes between zones and regions, also those of the other plan.
    pub fn traffic(&self) -> Vec<String> {
        let sentence = |report: &Self| report.traffic.as_ref()?.sentence();
        let other = self.compared.as_deref().and_then(|it| Some(format!("{}: {}", it.plan, sentence(it)?)));
        sentence(self).into_iter().chain(other).collect()
    }

    fn disk(&self) -> Option<String> {
        let disk = self.fullest_disk.as_ref()?;
        let size = disk.size.map(|size| format!(" of {}", bytes(size))).unwrap_or_default();
        Some(format!("Fullest disk: {}, with about {}{size}.", disk.node, bytes(disk.used)))
    }

    /// What else there is to know about a figure.
    fn detail(&self, figure: Figure) -> String {
        let mut channels = self.channels.iter().filter(|_| self.figure(figure) > 0);
        let channel = match figure {
            Figure::Lost if !self.counts_losses() => return String::new(),
            Figure::Lost => {
                let others = match self.not_counted.len() as u64 {
                    0 => String::new(),
                    count => format!("; not counted in {}", counted(count, "channel")),
                };
                return format!("of {}{others}", counted(self.published, "message"));
            }
            Figure::OnOneDisk if self.on_one_disk > 0 => {
                return format!("at most, for {}", span(self.on_one_disk_ms));
            }
            Figure::Refused if self.slowest_publish_ms > 0 => {
                return format!("slowest publish: {}", span(self.slowest_publish_ms));
            }
            Figure::LongestWait => channels.find(|(_, it)| it.longest_wait_ms == self.longest_wait_ms),
            Figure::CaughtUp => channels.find(|(_, it)| it.caught_up_ms == self.caught_up_ms),
            _ => None,
        };
        channel.map(|(queue, _)| queue.clone()).unwrap_or_default()
    }

    /// The table of figures, with its heading.
    fn rows(&self) -> Vec<Vec<String>> {
        let mut rows = vec![Vec::new(); 1 + Figure::ALL.len()];
        let mut column = |heading: &str, cell: &dyn Fn(Figure) -> String| {
            let cells = [heading.to_owned()].into_iter().chain(Figure::ALL.map(cell));
            rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell));
        };
        column("", &|figure| figure.label().to_owned());
        for report in [self].into_iter().chain(self.compared.as_deref()) {
            let heading =
                if self.compared.is_some() { report.plan.clone() } else { format!("seed {}", report.seed) };
            column(&heading, &|figure| report.show(figure, report.figure(figure)));
            if let Some(seeds) = &report.seeds {
                column("median", &|figure| report.show(figure, seeds.figures[&figure].median));
                column("worst", &|figure| report.show(figure, seeds.figures[&figure].worst));
            }
        }
        if !self.expected.is_empty() {
            column("limit", &|figure| {
                self.expected.get(&figure).map(|it| figure.show(*it)).unwrap_or_default()
            });
        }
        if self.compared.is_none() {
            column("", &|figure| self.detail(figure));
        }
        rows
    }

    fn markdown(&self) -> String {
        let mut rows = self.rows();
        rows.insert(1, vec!["---".to_owned(); rows[0].len()]);
        let table = String::from_iter(rows.iter().map(|row| format!("| {} |\n", row.join(" | "))));
        let remarks = String::from_iter(self.remarks().iter().map(|remark| format!("- {remark}\n")));
        format!(
            "## {}\n\n{}\n\n{table}\n{remarks}\n```text\n{}```\n",
            self.headline(),
            self.scope(),
            self.event_lines()
        )
    }

    /// One test for each expectation, for `lost` and `left`, and for whatever else has failed.
    fn junit(&self) -> String {
        let (failures, plan) = (self.failures(), xml(&self.plan));
        let failed = BTreeSet::from_iter(failures.iter().map(|(check, _)| *check));
        let mut checks = failed.clone();
        checks.extend(self.expected.keys().map(|figure| figure.key()).chain(["lost", "left"]));
        let mut text = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{plan}\" tests=\"{}\" failures=\"{}\">\n",
            checks.len() + self.not_counted.len(),
            failed.len()
        );
        for check in checks {
            let why =
                Vec::from_iter(failures.iter().filter(|it| it.0 == check).map(|it| xml(&it.1))).join("; ");
            let failure = match why.as_str() {
                "" if check == "lost" && !self.counts_losses() => {
                    "<skipped message=\"not counted\"/>".to_owned()
                }
                "" => why,
                _ => format!("<failure message=\"{why}\"/>"),
            };
            text += &format!("  <testcase classname=\"{plan}\" name=\"{check}\">{failure}</testcase>\n");
        }
        for (queue, reason) in &self.not_counted {
            let (queue, reason) = (xml(queue), xml(reason));
            text += &format!(
                "  <testcase classname=\"{plan}\" name=\"lost in {queue}\"><skipped message=\"not counted: {reason}\"/></testcase>\n"
            );
        }
        format!("{text}  <system-out>{}</system-out>\n</testsuite>\n", xml(&self.to_text()))
    }

    fn page(&self) -> String {
        let failures = self.failures();
        let figures = Figure::ALL.map(|figure| {
            let range = self.seeds.as_ref().map(|seeds| (&seeds.figures[&figure], seeds.runs));
            let range = range.filter(|(it, _)| it.best < it.worst);
            let range = range.map(|(it, runs)| {
                format!("{} to {} in {runs} runs", figure.show(it.best), figure.show(it.worst))
            });
            json!({
                "label": figure.label(),
                "value": self.show(figure, self.figure(figure)),
                "detail": range.unwrap_or_else(|| self.detail(figure)),
                "limit": self.expected.get(&figure).map(|limit| figure.show(*limit)),
                "missed": failures.iter().any(|it| it.0 == figure.key()),
                "other": self.compared.as_ref().map(|other| other.show(figure, other.figure(figure))),
            })
        });
        let mut report = json!(self);
        // Pages are passed around, so they contain no message bodies.
        for bodies in ["/example", "/repeated_messages", "/compared/repeated_messages"] {
            report.pointer_mut(bodies).map(serde_json::Value::take);
        }
        let data = json!({
            "report": report,
            "headline": self.headline(),
            "lead": ([self.outcome(), self.notes.clone(), self.coverage()].concat()),
            "figures": figures,
            "waits": Vec::from_iter(self.channels.values().map(|it| Figure::LongestWait.show(it.longest_wait_ms))),
            "disk": self.disk(),
            "traffic": self.traffic(),
            "length": Figure::CaughtUp.show(self.length_ms),
            "seed": self.seed.to_string(),
            "version": env!("CARGO_PKG_VERSION"),
        });
        format!(
            include_str!("page.html"),
            theme = include_str!("../../../../node/api/rest/src/http/ui/page/theme.css"),
            style = include_str!("page.css"),
            data = data.to_string().replace('<', "\\u003c"),
            script = include_str!("page.js"),
        )
    }
}

fn xml(text: &str) -> String {
    let text = text.replace(|c: char| c.is_control() && c != '\n', " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
