//! The settings in environment variables.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use bruit_config::{Config, Options};

use super::{
    Given, Origin, SettingsError, Texts,
    table::{Effect, SETTINGS, Setting, Shape},
};
use crate::text::plain;

/// The prefix of bruit's environment variables.
const PREFIX: &str = "BRUIT_";
/// Environment variable that names the file, unless `--config` does.
const FILE_VARIABLE: &str = "BRUIT_CONFIG";

/// Read the texts of the environment, and the path of the file that it names. `defaults` is what holds without them.
///
/// # Errors
/// A value that cannot be used.
pub(super) fn read(
    environment: impl Iterator<Item = (OsString, OsString)>,
    defaults: &Config,
    warnings: &mut Vec<String>,
) -> Result<(Texts, Option<PathBuf>), SettingsError> {
    let (mut texts, mut file) = (Texts::new(), None);
    for (name, value) in environment {
        // A file of variables may begin with a byte-order mark.
        let name = name.to_str().map(|name| name.trim_start_matches('\u{feff}'));
        let Some(name) = name.filter(|name| name.starts_with(PREFIX)) else { continue };
        if name == FILE_VARIABLE {
            let path = value.to_str().map_or(value.as_os_str(), |path| OsStr::new(plain(path)));
            file = Some(PathBuf::from(path)).filter(|path| !path.as_os_str().is_empty());
            continue;
        }
        let Some(setting) = SETTINGS.iter().find(|setting| setting.variable() == name) else {
            // Kubernetes gives every pod variables such as BRUIT_PORT when a service is called bruit.
            let is_of_kubernetes = name.starts_with("BRUIT_PORT") || name.starts_with("BRUIT_SERVICE_");
            // These are for commands and clients that ask a node.
            if !is_of_kubernetes
                && !["BRUIT_BIN", "BRUIT_NODE", "BRUIT_NODES", "BRUIT_STRICT_NAMES", "BRUIT_TOKEN"]
                    .contains(&name)
            {
                warnings.push(format!(
                    "{name} is not a setting and has no effect; `bruit config show` lists them"
                ));
            }
            continue;
        };
        let Some(text) = value.to_str() else {
            return Err(SettingsError(vec![format!("{name} is not UTF-8")]));
        };
        let text = meant(setting.name, text)
            .map_err(|problem| SettingsError(vec![format!("{name}: {text:?} {problem}")]))?;
        if !text.is_empty() || turns_off(setting, defaults) {
            texts.insert(setting.name, Given { text: text.to_owned(), origin: Origin::Environment });
        }
    }
    Ok((texts, file))
}

/// Whether an empty text turns off what is on by default. Otherwise, an empty variable is one that is not set.
fn turns_off(setting: &Setting, defaults: &Config) -> bool {
    match setting.effect {
        _ if setting.shape == Shape::Switch => false,
        Effect::Applied { apply, show } => {
            let mut changed = defaults.clone();
            apply(&mut changed, "").is_ok() && show(&changed) != show(defaults)
        }
        Effect::Option { apply, show } => {
            let mut changed = Options::default();
            apply(&mut changed, "").is_ok() && show(&changed) != show(&Options::default())
        }
        Effect::Secret { .. } | Effect::Ignored(_) | Effect::Removed => false,
    }
}

/// As [`plain`], for the setting `name`.
///
/// # Errors
/// A data directory exists under the literal value. The error completes a sentence that begins with the value.
pub(super) fn meant<'a>(name: &str, value: &'a str) -> Result<&'a str, String> {
    let meant = plain(value);
    if name == "data-path" && meant != value && Path::new(value).exists() {
        return Err(format!(
            "is {meant} with characters that do not belong to it, but there is a directory of that name: move it to \
             {meant}, or delete it"
        ));
    }
    Ok(meant)
}

#[cfg(test)]
mod tests {
    use super::{super::tests::resolve, *};

    #[test]
    fn a_value_is_meant_without_what_other_programs_leave_around_it() {
        for flags in [&["--data-path=\"/data\""][..], &["--data-path", "/data\r"]] {
            assert_eq!(resolve(flags, &[]).unwrap().config.data_path, Path::new("/data"));
        }
        let config = resolve(&[], &[("\u{feff}BRUIT_DATA_PATH", "\"/data\"\r"), ("BRUIT_SNAPPY", "false\r")]);
        let config = config.unwrap().config;
        assert_eq!((config.data_path.as_path(), config.limits.snappy), (Path::new("/data"), false));
        assert_eq!(resolve(&["--join=\"a\"", "--join='b'"], &[]).unwrap().config.mesh.join.len(), 2);
    }

    #[test]
    fn messages_under_a_name_with_quotes_are_not_left_behind() {
        let directory = tempfile::tempdir().unwrap();
        let wrong = format!("{}/data\r", directory.path().display());
        assert!(resolve(&[], &[("BRUIT_DATA_PATH", &wrong)]).is_ok());
        std::fs::create_dir(&wrong).unwrap();
        let error = resolve(&[], &[("BRUIT_DATA_PATH", &wrong)]).unwrap_err();
        assert!(error.contains("there is a directory of that name"), "{error}");
    }

    #[test]
    fn an_empty_variable_is_not_set_unless_that_turns_something_off() {
        let names = [
            "HOLD_COPIES",
            "MSG_TIMEOUT",
            "MAX_MSG_SIZE",
            "DATA_PATH",
            "TCP_ADDRESS",
            "CLUSTER_NAME",
            "CONFIG",
            "JOIN",
            "TLS_CLIENT_AUTH_POLICY",
        ];
        for name in names {
            let settings = resolve(&[], &[(&format!("BRUIT_{name}"), "")]).unwrap();
            assert!(settings.rows.iter().all(|row| row.origin == Origin::Default), "{name}");
        }
        assert_eq!(resolve(&[], &[("BRUIT_HTTP_ADDRESS", "")]).unwrap().config.http_address, None);
    }
}
