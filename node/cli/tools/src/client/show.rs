//! The flags that commands share which ask a node and show its answer.

use std::io;

use clap::Args;
use serde_json::Value;

use super::node::NodeArgs;
use crate::terminal::{
    escapes,
    table::{Output, write},
};

/// Flags of a command that shows what a node answers.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

impl ShowArgs {
    /// Print `document`, or the table that `render` makes of it. Its argument says whether that should be wide.
    pub(crate) fn print(&self, document: &Value, render: impl FnOnce(bool) -> String) -> anyhow::Result<()> {
        let text = match Output::or_suitable(self.output) {
            // JSON escapes only the control characters of ASCII.
            Output::Json => format!("{document:#}\n"),
            output => render(output == Output::Wide),
        };
        write(&mut escapes::guarded(io::stdout()), text)?;
        Ok(())
    }
}
