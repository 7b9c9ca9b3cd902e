//! The options of NSQ's client library, which NSQ's tools take as `--consumer-opt` and `--producer-opt`.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{anyhow, bail};
use bruit_client::connection::DEFLATE_LEVEL;
use bruit_layers::{certificates::FlagFile, certificates::Trust};
use bruit_wire::{compress::Compression, parse_duration};
use serde_json::Value;

use super::Access;

/// Known options without effect: what they set is handled differently here, or not at all.
const WITHOUT_EFFECT: [&str; 12] = [
    "dial_timeout",
    "local_addr",
    "lookupd_authorization",
    "lookupd_poll_jitter",
    "lookupd_poll_timeout",
    "low_rdy_idle_timeout",
    "low_rdy_timeout",
    "rdy_redistribute_interval",
    "read_timeout",
    "skip_resolve",
    "tls_min_version",
    "write_timeout",
];
/// Known options that say how a consumer treats failed messages.
const OF_RETRIES: [&str; 5] =
    ["backoff_multiplier", "backoff_strategy", "max_attempts", "max_backoff_duration", "max_requeue_delay"];
/// Other known options with an effect.
const WITH_EFFECT: [&str; 20] = [
    "auth_secret",
    "client_id",
    "default_requeue_delay",
    "deflate",
    "deflate_level",
    "heartbeat_interval",
    "hostname",
    "lookupd_poll_interval",
    "max_in_flight",
    "msg_timeout",
    "output_buffer_size",
    "output_buffer_timeout",
    "sample_rate",
    "snappy",
    "tls_cert",
    "tls_insecure_skip_verify",
    "tls_key",
    "tls_root_ca_file",
    "tls_v1",
    "user_agent",
];

/// Options by name. The last value of a repeated option wins.
#[derive(Debug, Clone, Default)]
pub struct Options(BTreeMap<String, String>);

impl Options {
    /// Parse `NAME,VALUE`, or `NAME` alone to switch an option on.
    ///
    /// # Errors
    /// An unknown option.
    pub(crate) fn parse(given: &[String]) -> anyhow::Result<Self> {
        let mut options = BTreeMap::new();
        for option in given {
            let (name, value) = option.split_once(',').unwrap_or((option, "true"));
            // NSQ's library takes both spellings.
            let name = name.replace('-', "_");
            if ![&WITH_EFFECT[..], &OF_RETRIES, &WITHOUT_EFFECT].concat().contains(&name.as_str()) {
                bail!(
                    "NSQ's client library has no option {name:?}; the options are {}",
                    [&WITH_EFFECT[..], &OF_RETRIES].concat().join(", ")
                );
            }
            options.insert(name, value.to_owned());
        }
        Ok(Self(options))
    }

    /// Parse the options of a producer, and say which of them have no effect.
    ///
    /// # Errors
    /// An unknown option.
    pub(crate) fn of_producer(given: &[String]) -> anyhow::Result<Self> {
        Self::parse(given).inspect(|options| options.warn_of_idle(&OF_RETRIES))
    }

    /// Say which options have no effect: those that never have one, and `more`.
    pub(crate) fn warn_of_idle(&self, more: &[&str]) {
        for name in WITHOUT_EFFECT.iter().chain(more).filter(|name| self.0.contains_key(**name)) {
            remark!("bruit: the option {name} has no effect here");
        }
    }

    /// The option's text, if given.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The option as a duration.
    ///
    /// # Errors
    /// The text is not a duration.
    pub(crate) fn duration(&self, name: &str) -> anyhow::Result<Option<Duration>> {
        let parse = |text| parse_duration(text).map_err(|problem| wrong(name, text, &problem.to_string()));
        self.text(name).map(parse).transpose()
    }

    /// The option as a number.
    ///
    /// # Errors
    /// The text is not a number.
    pub(crate) fn number(&self, name: &str) -> anyhow::Result<Option<u64>> {
        let parse = |text: &str| text.parse().map_err(|_| wrong(name, text, "is not a number"));
        self.text(name).map(parse).transpose()
    }

    fn flag(&self, name: &str) -> anyhow::Result<Option<bool>> {
        let parse = |text| match text {
            "true" | "1" | "t" => Ok(true),
            "false" | "0" | "f" => Ok(false),
            _ => Err(wrong(name, text, "is neither true nor false")),
        };
        self.text(name).map(parse).transpose()
    }

    /// The options as fields of IDENTIFY.
    pub(super) fn fields(&self) -> anyhow::Result<Vec<(String, Value)>> {
        let mut fields = Vec::new();
        for name in ["client_id", "hostname", "user_agent"] {
            fields.extend(self.text(name).map(|text| (name.to_owned(), text.into())));
        }
        for name in ["output_buffer_size", "sample_rate"] {
            fields.extend(self.number(name)?.map(|number| (name.to_owned(), number.into())));
        }
        for name in ["heartbeat_interval", "msg_timeout", "output_buffer_timeout"] {
            let millis = self.duration(name)?.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            fields.extend(millis.map(|millis| (name.to_owned(), millis.into())));
        }
        Ok(fields)
    }

    /// Apply the options to `access`, which the command line asks for.
    pub(super) fn access(&self, access: Access) -> anyhow::Result<Access> {
        let named = |name: &str, flag| self.text(name).map(|path| FlagFile { flag, path: path.into() });
        let cert = named("tls_cert", "consumer-opt tls_cert");
        let shown = cert.zip(named("tls_key", "consumer-opt tls_key"));
        let authorities = named("tls_root_ca_file", "consumer-opt tls_root_ca_file");
        let anyone = self.flag("tls_insecure_skip_verify")?;
        let chosen = access.trust.clone();
        let mut access = access.trusting(Trust {
            authorities: authorities.or(chosen.authorities),
            shown: shown.or(chosen.shown),
            anyone: anyone.unwrap_or(chosen.anyone),
        });
        access.tls = self.flag("tls_v1")?.unwrap_or(access.tls);
        if let Some(secret) = self.text("auth_secret") {
            access = access.showing(Some(secret.to_owned()));
        }
        let level = self
            .number("deflate_level")?
            .map_or(DEFLATE_LEVEL, |level| u32::try_from(level).unwrap_or(DEFLATE_LEVEL));
        match (self.flag("snappy")?.unwrap_or(false), self.flag("deflate")?.unwrap_or(false)) {
            (true, true) => bail!("snappy and deflate do not go together: choose one"),
            (true, false) => access.compression = Some(Compression::Snappy),
            (false, true) => access.compression = Some(Compression::Deflate { level }),
            (false, false) => {}
        }
        Ok(access)
    }
}

fn wrong(name: &str, text: &str, problem: &str) -> anyhow::Error {
    anyhow!("option {name}: {text:?} {problem}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(given: &[&str]) -> anyhow::Result<Options> {
        Options::parse(&given.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn what_is_unknown_or_cannot_be_is_refused() {
        let refusal = |given: &[&str]| {
            let outcome = parse(given).and_then(|options| {
                options.fields()?;
                options.access(Access::default()).map(drop)
            });
            outcome.unwrap_err().to_string()
        };
        assert!(refusal(&["snapy"]).contains("has no option \"snapy\"; the options are auth_secret"));
        assert_eq!(refusal(&["sample_rate,half"]), "option sample_rate: \"half\" is not a number");
        assert!(refusal(&["msg_timeout,soon"]).starts_with("option msg_timeout: \"soon\""));
        assert!(refusal(&["tls_v1,perhaps"]).ends_with("is neither true nor false"));
        assert!(refusal(&["snappy", "deflate,true"]).contains("do not go together"));
        parse(&["max_attempts,5", "backoff_multiplier,1s"]).unwrap();
    }

    #[test]
    fn of_two_the_last_counts_and_both_spellings_do() {
        let options = parse(&["max-in-flight,1", "max_in_flight,7"]).unwrap();
        assert_eq!(options.number("max_in_flight").unwrap(), Some(7));
        let access = parse(&["snappy", "auth-secret,s"]).unwrap().access(Access::default()).unwrap();
        assert_eq!((access.compression, access.token.as_deref()), (Some(Compression::Snappy), Some("s")));
    }
}
