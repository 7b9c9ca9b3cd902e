//! `bruit config show`: the settings in effect, and where each one comes from.

mod check;

use std::{
    io::{self, Write},
    process::ExitCode,
};

use bruit_fetch::without_secrets;
use bruit_node::Config;
use clap::{Args, Subcommand, ValueEnum};

use crate::settings::{Flags, Origin, Persona, Row, Settings};

/// Arguments of `bruit config`.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Show each setting as a node would take it, and whether a flag, the environment, the file or nobody
    /// decided it
    Show(ShowArgs),
    /// Check the settings, and the tokens and certificates that they name, before a node gets them, and say whom it would refuse, and what an upgrade changes for the running node's policies. Exits with 1 if a file is unfit
    Check(Flags),
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// Show or check the settings.
///
/// # Errors
/// Invalid settings.
pub(crate) fn run(args: &ConfigArgs) -> anyhow::Result<ExitCode> {
    let args = match &args.command {
        ConfigCommand::Show(args) => args,
        ConfigCommand::Check(flags) => {
            let inspected = Settings::inspect(Persona::Bruit, flags, std::env::vars_os())?;
            return crate::runtime::block_on(check::run(inspected));
        }
    };
    let settings = Settings::from_flags(Persona::Bruit, &args.flags, std::env::vars_os())?;
    for warning in &settings.warnings {
        remark!("bruit: {warning}");
    }
    let shown = match args.output {
        Output::Table => table(&settings.rows),
        Output::Json => json(&settings.rows, |row| row.value.clone()),
    };
    io::stdout().write_all(shown.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn table(rows: &[Row]) -> String {
    let names = rows.iter().map(|row| row.name.len()).max().unwrap_or(0).max("SETTING".len());
    let values = rows.iter().map(|row| row.value.len()).max().unwrap_or(0).max("VALUE".len());
    let mut table = format!("{:names$}  {:values$}  ORIGIN\n", "SETTING", "VALUE");
    for row in rows {
        let place = place(&row.origin).map_or_else(String::new, |place| format!(" ({place})"));
        let origin = word(&row.origin);
        table.push_str(&format!("{:names$}  {:values$}  {origin}{place}\n", row.name, row.value));
    }
    table
}

/// The settings for everybody who can reach the node. URLs are shortened to their hosts, since the rest may hold a secret.
pub(crate) fn for_viewers(rows: &[Row], config: &Config) -> String {
    json(rows, |row| match (row.name, &config.notification_endpoint) {
        // In this one, a comma is part of the URL.
        ("notification-http-endpoint", Some(url)) => url.to_string(),
        _ => row.value.split(',').map(without_secrets).collect::<Vec<_>>().join(","),
    })
}

/// An object keyed by setting. Values are strings, in the form that a flag takes.
fn json(rows: &[Row], show: impl Fn(&Row) -> String) -> String {
    let mut settings = serde_json::Map::new();
    for row in rows {
        let origin = word(&row.origin);
        let mut setting = serde_json::json!({ "value": show(row), "origin": origin, "help": row.help });
        if let Some(place) = place(&row.origin) {
            setting["place"] = place.into();
        }
        settings.insert(row.name.to_owned(), setting);
    }
    format!("{:#}\n", serde_json::Value::Object(settings))
}

fn word(origin: &Origin) -> &'static str {
    match origin {
        Origin::Flag => "flag",
        Origin::Environment => "env",
        Origin::File { .. } => "file",
        Origin::Default => "default",
    }
}

fn place(origin: &Origin) -> Option<String> {
    match origin {
        Origin::File { path, line } => Some(format!("{}:{line}", path.display())),
        Origin::Flag | Origin::Environment | Origin::Default => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Row> {
        let file = Origin::File { path: "b.toml".into(), line: 3 };
        let row =
            |name, value: &str, origin| Row { name, help: "What it does", value: value.to_owned(), origin };
        vec![row("a", "1", Origin::Flag), row("long-name", "", Origin::Default), row("c", "22", file)]
    }

    #[test]
    fn the_table_lines_up() {
        let lines: Vec<String> = table(&rows()).lines().map(str::to_owned).collect();
        assert_eq!(lines[0], "SETTING    VALUE  ORIGIN");
        assert_eq!(lines[3], "c          22     file (b.toml:3)");
    }

    #[test]
    fn json_has_each_setting_with_value_and_origin() {
        let shown: serde_json::Value = serde_json::from_str(&json(&rows(), |row| row.value.clone())).unwrap();
        let expected = serde_json::json!({
            "a": { "value": "1", "origin": "flag", "help": "What it does" },
            "long-name": { "value": "", "origin": "default", "help": "What it does" },
            "c": { "value": "22", "origin": "file", "help": "What it does", "place": "b.toml:3" },
        });
        assert_eq!(shown, expected);
    }

    #[test]
    fn viewers_see_only_the_hosts_of_urls() {
        let value = "http://hooks.shop/services/TOKEN?a=b,10.0.0.1:4180".to_owned();
        let shown =
            for_viewers(&[Row { name: "a", help: "", value, origin: Origin::Flag }], &Config::default());
        assert!(shown.contains(r#""http://hooks.shop,10.0.0.1:4180""#), "{shown}");

        let value = "https://me:secret@hooks.shop?token=x".to_owned();
        let shown =
            for_viewers(&[Row { name: "a", help: "", value, origin: Origin::Flag }], &Config::default());
        assert!(shown.contains(r#""https://hooks.shop""#), "{shown}");
    }
}
