//! The result of a run, for people and for programs.

use std::{
    fmt::{self, Display, Formatter},
    io::{self, Write as _},
    process::ExitCode,
};

use anyhow::Result;
use bruit_env::real::Platform;
use bruit_wire::human::grouped;
use serde::Serialize;

use super::{
    latency::LatencySummary,
    process::{Meter, Used},
    tally::Verdict,
};

/// The result of one run.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Report {
    /// The benchmark: `pub`, `sub`, `flow`, `e2e` or `idle`.
    pub(super) bench: &'static str,
    /// A description of the run.
    pub(super) what: String,
    /// What is counted: messages or subscribers.
    pub(super) unit: &'static str,
    /// Number of units.
    pub(super) count: u64,
    /// Duration of the run.
    pub(super) seconds: f64,
    /// Units per second.
    pub(super) per_second: f64,
    /// CPU time of the server per unit, microseconds; needs `--pid`.
    pub(super) server_cpu_us: Option<f64>,
    /// CPU time of the load generator per unit, microseconds.
    pub(super) client_cpu_us: f64,
    /// Total usage of the server; needs `--pid`.
    pub(super) server: Option<Used>,
    /// Total usage of the load generator.
    pub(super) client: Used,
    /// Growth of the server's resident memory per unit, bytes; needs `--pid`.
    pub(super) server_rss_growth: Option<f64>,
    /// Latencies, between the events that `latency_is` names.
    pub(super) latency: Option<LatencySummary>,
    /// The events between which latencies are measured.
    pub(super) latency_is: &'static str,
    /// How late a paced generator sent.
    pub(super) lateness: Option<LatencySummary>,
    /// What each channel delivered.
    pub(super) channels: Vec<Verdict>,
    /// What went wrong; empty if nothing did.
    pub(super) faults: Vec<String>,
    /// The machine's load averages at the end.
    pub(super) load_average: Option<[f64; 3]>,
}

impl Report {
    /// Report `count` units in `seconds`, with what `meter` has measured until now.
    ///
    /// # Errors
    /// The server's process can no longer be read.
    pub(super) fn new(
        bench: &'static str,
        what: String,
        (count, unit): (u64, &'static str),
        seconds: f64,
        meter: &Meter,
    ) -> Result<Self> {
        let (server, client) = meter.stop()?;
        let each = |total: f64| if count == 0 { 0.0 } else { total / count as f64 };
        Ok(Self {
            bench,
            what,
            unit,
            count,
            seconds,
            per_second: if seconds > 0.0 { count as f64 / seconds } else { 0.0 },
            server_cpu_us: server.map(|used| each(used.cpu_seconds * 1e6)),
            client_cpu_us: each(client.cpu_seconds * 1e6),
            server,
            client,
            server_rss_growth: server.map(|used| each(used.rss_after as f64 - used.rss_before as f64)),
            latency: None,
            latency_is: "",
            lateness: None,
            channels: Vec::new(),
            faults: Vec::new(),
            load_average: Platform::NATIVE.load_average(),
        })
    }

    /// Add what a channel delivered, and a fault if the verdict is bad.
    pub(super) fn add_channel(&mut self, verdict: Verdict) {
        if !verdict.is_good() {
            let Verdict { missing, repeated, redelivered, damaged, shared_ids, .. } = &verdict;
            let number = self.channels.len();
            self.faults.push(format!(
                "channel {number}: {missing} missing, {repeated} repeated ({redelivered} marked as redelivered), \
                 {damaged} damaged, {shared_ids} with the id of another"
            ));
        }
        self.channels.push(verdict);
    }

    /// Print the result on stdout, as one line of JSON or as text. The exit code is a failure if there are faults.
    ///
    /// # Errors
    /// Never in practice: the report can always be written as JSON.
    pub(super) fn print(&self, json: bool) -> Result<ExitCode> {
        if json {
            let _ = writeln!(io::stdout(), "{}", serde_json::to_string(self)?);
        } else {
            let _ = write!(io::stdout(), "{self}");
        }
        Ok(if self.faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let unit = self.unit;
        writeln!(f, "{}: {}", self.bench, self.what)?;
        let count = grouped(self.count as f64);
        let rate = grouped(self.per_second);
        writeln!(f, "  rate        {rate} {unit}s/s ({count} in {:.3} s)", self.seconds)?;
        if let (Some(each), Some(used)) = (self.server_cpu_us, self.server) {
            let cores = used.cpu_seconds / self.seconds.max(1e-9);
            writeln!(f, "  server CPU  {each:.3} µs a {unit} ({:.2} s, {cores:.2} cores)", used.cpu_seconds)?;
        }
        let cores = self.client.cpu_seconds / self.seconds.max(1e-9);
        writeln!(f, "  client CPU  {:.3} µs a {unit} ({cores:.2} cores)", self.client_cpu_us)?;
        if let (Some(each), Some(used)) = (self.server_rss_growth, self.server) {
            let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
            let (before, after) = (mib(used.rss_before), mib(used.rss_after));
            writeln!(f, "  server RSS  {before:.1} MiB before, {after:.1} MiB after ({each:.1} B a {unit})")?;
        }
        if let Some(latency) = &self.latency {
            writeln!(f, "  latency     {latency} ({})", self.latency_is)?;
        }
        if let Some(lateness) = &self.lateness {
            writeln!(f, "  lateness    {lateness} (due time to sending: the load generator's own share)")?;
        }
        for (number, channel) in self.channels.iter().enumerate() {
            writeln!(f, "  channel {number:<3} {channel}")?;
        }
        if let Some([one, five, fifteen]) = self.load_average {
            writeln!(f, "  load        {one:.2} {five:.2} {fifteen:.2}")?;
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "  FAULT       {fault}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let meter = Meter::start(&[std::process::id()]).unwrap();
        Report::new("pub", "a test".to_owned(), (1_234_567, "message"), 0.5, &meter).unwrap()
    }

    #[test]
    fn a_fault_of_a_channel_fails_the_run_and_is_told() {
        let mut report = report();
        report.add_channel(Verdict { distinct: 5, ..Verdict::default() });
        assert_eq!(report.faults, [""; 0]);
        report.add_channel(Verdict { missing: 2, ..Verdict::default() });
        assert!(report.faults[0].contains("channel 1: 2 missing"), "{:?}", report.faults);
        let text = report.to_string();
        assert!(text.contains("2,469,134 messages/s") && text.contains("FAULT"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap();
        assert_eq!(json["count"], 1_234_567);
        assert_eq!(json["channels"][1]["missing"], 2);
    }

    #[test]
    fn nothing_done_is_no_division_by_zero() {
        let meter = Meter::start(&[]).unwrap();
        let report = Report::new("pub", String::new(), (0, "message"), 0.0, &meter).unwrap();
        assert_eq!((report.per_second, report.client_cpu_us), (0.0, 0.0));
    }
}
