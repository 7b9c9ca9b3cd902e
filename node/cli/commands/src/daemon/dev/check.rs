//! `--check`: the user's command that judges the program's own data after a chaos run.

use std::{
    ffi::OsStr,
    io::{self, BufWriter},
    os::unix::fs::FileExt,
    time::Duration,
};

use anyhow::{Context, Result};
use bruit_chaos::{Nemesis, Ports, Program};
use bruit_plans::report::Report;
use bruit_wire::{human::counted, show_duration};
use tempfile::NamedTempFile;
use tokio::{select, time::sleep};

use super::command;

/// So many bytes of the end of its output are shown.
const SHOWN_MAX: u64 = 16 << 10;
/// A command that prints more is stopped, before it fills the disk.
const OUTPUT_MAX: u64 = 64 << 20;

pub(super) struct Check<'a> {
    line: &'a OsStr,
    timeout: Duration,
    nemesis: &'a Nemesis,
    /// `CHAOS_PUBLISHED_FILE`.
    published: NamedTempFile,
    /// The topics of which that may lack messages.
    partial: Vec<String>,
    /// A file, since whatever the command leaves running would keep a pipe open.
    output: NamedTempFile,
}

impl<'a> Check<'a> {
    /// Call this once the program has stopped, and before the report is made.
    pub(super) fn prepare(line: &'a OsStr, timeout: Duration, nemesis: &'a Nemesis) -> io::Result<Self> {
        let published = NamedTempFile::with_suffix(".jsonl")?;
        let partial = nemesis.prepare_check(BufWriter::new(published.as_file()))?;
        Ok(Self { line, timeout, nemesis, published, partial, output: NamedTempFile::new()? })
    }

    /// Run the command, and add its verdict to the report.
    pub(super) async fn run(
        self,
        ports: &[Ports],
        interrupted: impl Future,
        report: &mut Report,
    ) -> Result<()> {
        if !self.partial.is_empty() {
            report.notes.push(format!(
                "CHAOS_PUBLISHED_FILE lacks messages of {}: see bruit help reports",
                self.partial.join(", ")
            ));
        }
        let failure = self.failure(ports, interrupted).await?;
        let output = self.end_of_output()?;
        let Some(why) = failure else {
            report.notes.push(format!("the check passed{output}"));
            return Ok(());
        };

        // A channel without a consumer has no work to miss.
        let left = report.channels.values().filter(|it| it.finished > 0).map(|it| it.left).sum();
        let remedy = match report.failed.contains(&"left") {
            true => "give the plan a longer settle",
            false => "check only the messages with finished_by",
        };
        let advice = match left {
            0 => String::new(),
            _ => format!(
                "\nIt ran with {} unfinished. If that is the cause, {remedy}",
                counted(left, "message")
            ),
        };
        report.fail("check", &format!("the check {why}{output}{advice}"));

        let histories = self.nemesis.histories_named_in(&output);
        if !histories.is_empty() {
            report.example.get_or_insert_default().push_str(&histories);
        }
        Ok(())
    }

    async fn failure(&self, ports: &[Ports], interrupted: impl Future) -> Result<Option<String>> {
        let words = ["/bin/sh".into(), "-c".into(), self.line.to_owned()];
        let mut shell = command::with_addresses(&words, ports).context("there is no node")?;
        let output = self.output.as_file();
        shell
            .env("CHAOS_PUBLISHED_FILE", self.published.path())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);

        // Dropping it kills all that it has started.
        let running = Program::new(shell, None)?;
        let floods = async {
            while output.metadata().is_ok_and(|it| it.len() <= OUTPUT_MAX) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        Ok(select! {
            biased;
            () = running.exited() => match running.terminate().await.and_then(command::exit_code) {
                Some(0) => None,
                code => Some(format!("exited with code {}", code.unwrap_or(1))),
            },
            _ = interrupted => Some("was interrupted".to_owned()),
            () = floods => Some(format!("was stopped after {} MiB of output", OUTPUT_MAX >> 20)),
            () = sleep(self.timeout) => {
                Some(format!("did not end within {} (--check-timeout)", show_duration(self.timeout)))
            }
        })
    }

    /// Each line follows a line break, and is indented.
    fn end_of_output(&self) -> io::Result<String> {
        let len = self.output.as_file().metadata()?.len();
        let skipped = len.saturating_sub(SHOWN_MAX);
        let mut end = vec![0; (len - skipped) as usize];
        self.output.as_file().read_exact_at(&mut end, skipped)?;

        // XML allows no other control characters.
        let mut text =
            String::from_utf8_lossy(&end).replace(|c: char| c.is_control() && !"\n\t".contains(c), "");
        if skipped > 0 {
            text.insert_str(0, &format!("({skipped} earlier bytes are left out)\n"));
        }
        Ok(text.trim_end().lines().flat_map(|line| ["\n  ", line]).collect())
    }
}
