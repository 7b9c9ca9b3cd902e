//! The settings of a node, from four places: a flag beats the environment, which beats the file, which beats the
//! default.
//!
//! Every place gives texts under the names of settings, and one table ([`table`]) defines what the texts mean. An
//! invalid text stops the start, with a sentence that says what to write instead.

mod args;
mod auth;
mod check;
mod choice;
mod environment;
mod figures;
mod file;
mod form;
mod implied;
mod memory;
mod mesh;
mod persona;
mod policies;
mod push;
mod table;
pub mod text;
mod tls;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
};

use bruit_config::{Config, Options};

use self::table::{Effect, SETTINGS, Setting, Shape};

pub use self::{
    args::Flags,
    form::{address, log_level},
    mesh::{parse_secret, read_secret},
    persona::Persona,
    push::parse_pushes,
};

/// Longest settings file, bytes.
const FILE_MAX: u64 = 16 << 20;
/// Settings whose text no error repeats. A URL may hold a secret, and under a service manager errors go to the log.
const WITH_URLS: [&str; 3] = ["push", "auth-http-address", "notification-http-endpoint"];

/// The node's settings, resolved and checked.
#[derive(Debug)]
pub struct Settings {
    /// The node's configuration.
    pub config: Config,
    /// The settings that are no part of that.
    pub options: Options,
    /// Warnings for the user, one line each. The node starts anyway.
    pub warnings: Vec<String>,
    /// Each setting that has an effect, with its origin.
    pub rows: Vec<Row>,
}

/// One setting in effect.
#[derive(Debug)]
pub struct Row {
    /// The flag's name.
    pub name: &'static str,
    /// The flag's text in `--help`.
    pub help: &'static str,
    /// The value, in the form that a flag takes.
    pub value: String,
    /// Where the value comes from.
    pub origin: Origin,
}

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The command line.
    Flag,
    /// An environment variable.
    Environment,
    /// A line of the file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
    /// Not set anywhere.
    Default,
}

/// Invalid settings: one sentence each, which says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct SettingsError(pub Vec<String>);

/// The text that one place gives for one setting.
#[derive(Debug)]
struct Given {
    text: String,
    origin: Origin,
}

/// The given texts by setting name; a later place replaces an earlier one.
type Texts = BTreeMap<&'static str, Given>;

impl Settings {
    /// Resolve the `flags` of `persona` with the variables of `environment` and the file that either of them names.
    ///
    /// # Errors
    /// All problems of the first step that finds any.
    pub fn from_flags(
        persona: Persona,
        flags: &Flags,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, SettingsError> {
        Self::inspect(persona, flags, environment)?.into_valid()
    }

    /// The same, but go on past the settings that do not go together, so that the files which the others name can be checked too.
    ///
    /// # Errors
    /// A setting cannot be read at all.
    pub fn inspect(
        persona: Persona,
        flags: &Flags,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Inspected, SettingsError> {
        let mut warnings = Vec::new();
        let defaults = persona.defaults(defaults());
        let (variables, file) = environment::read(environment, &defaults, &mut warnings)?;
        let mut texts = match flags.file().or(file) {
            Some(path) => read_file(persona, &path, &mut warnings)?,
            None => Texts::new(),
        };
        let mut of_flags = Texts::new();
        for (name, text) in flags.texts() {
            let meant = environment::meant(name, text)
                .map_err(|problem| SettingsError(vec![format!("--{name}: {text:?} {problem}")]))?;
            of_flags.insert(name, Given { text: meant.to_owned(), origin: Origin::Flag });
        }
        for later in [variables, of_flags] {
            auth::warn_of_replaced_trust(&texts, &later, &mut warnings);
            texts.extend(later);
        }

        persona.translate(&mut texts);
        Self::from_texts(defaults, texts, warnings)
    }

    /// Resolve the contents of settings `files`, each with a name for messages, on top of `defaults`. A later file beats
    /// an earlier one.
    ///
    /// # Errors
    /// All problems of the first step that finds any.
    pub fn from_files(defaults: Config, files: &[(&str, &str)]) -> Result<Self, SettingsError> {
        let (mut texts, mut warnings) = (Texts::new(), Vec::new());
        for (name, content) in files {
            texts.extend(parse_file(Persona::Bruit, Path::new(name), content, &mut warnings)?);
        }
        Self::from_texts(defaults, texts, warnings)?.into_valid()
    }

    /// Fit the buffers to the `limit` of the node's cgroup, in bytes, unless `--max-memory` is given. Return whether they shrank.
    pub fn fit_to_cgroup(&mut self, limit: usize) -> bool {
        let is_given =
            |name: &str| self.rows.iter().any(|row| row.name == name && row.origin != Origin::Default);
        if self.config.max_memory > 0 || !memory::fit(&mut self.config, limit, is_given) {
            return false;
        }
        self.config.max_memory = limit;
        for row in &mut self.rows {
            let setting = SETTINGS.iter().find(|setting| setting.name == row.name);
            if let Some(Setting { effect: Effect::Applied { show, .. }, .. }) = setting {
                row.value = show(&self.config);
            }
        }
        true
    }

    fn from_texts(
        defaults: Config,
        mut texts: Texts,
        mut warnings: Vec<String>,
    ) -> Result<Inspected, SettingsError> {
        let mut problems = auth::take_removed(&mut texts);
        let (config, options) = match apply(defaults, &texts, &mut warnings) {
            Ok(applied) => applied,
            Err(SettingsError(unreadable)) => return Err(SettingsError([problems, unreadable].concat())),
        };
        problems.extend(check::check(&config));
        problems.extend(auth::check_guard(&config.auth, &texts));
        problems.extend(check::region(&config, &options));
        problems.extend(check::forget_after(&options));
        problems.extend(auth::check_issuer(&config.auth, &options, &mut warnings).err());
        let rows = rows(&config, &options, &texts);
        Ok(Inspected { settings: Self { config, options, warnings, rows }, problems })
    }
}

/// Settings with which a node may not start.
#[derive(Debug)]
pub struct Inspected {
    pub settings: Settings,
    /// Why it would not, one sentence each.
    pub problems: Vec<String>,
}

impl Inspected {
    fn into_valid(self) -> Result<Settings, SettingsError> {
        if self.problems.is_empty() { Ok(self.settings) } else { Err(SettingsError(self.problems)) }
    }
}

fn read_file(persona: Persona, path: &Path, warnings: &mut Vec<String>) -> Result<Texts, SettingsError> {
    let content = text::read(path, FILE_MAX).map_err(|error| {
        SettingsError(vec![format!("cannot read the configuration file {}: {error}", path.display())])
    })?;
    parse_file(persona, path, &content, warnings)
}

fn parse_file(
    persona: Persona,
    path: &Path,
    content: &str,
    warnings: &mut Vec<String>,
) -> Result<Texts, SettingsError> {
    let file = file::parse(path, content).map_err(SettingsError)?;
    if persona == Persona::Bruit {
        if !file.unknown.is_empty() {
            return Err(SettingsError(file.unknown));
        }
        warnings.extend(file.bare);
    }
    // NSQ's programs ignore unknown keys, and existing files rely on that.
    warnings.extend(file.unknown.into_iter().map(|unknown| format!("{unknown} and has no effect")));
    Ok(file.texts)
}

fn apply(
    mut config: Config,
    texts: &Texts,
    warnings: &mut Vec<String>,
) -> Result<(Config, Options), SettingsError> {
    let mut options = Options::default();
    let (mut problems, mut secrets) = (Vec::new(), Vec::new());
    for (setting, given) in SETTINGS.iter().filter_map(|setting| Some((setting, texts.get(setting.name)?))) {
        let name = given.name_of(setting);
        let refusal = |problem: String| {
            if WITH_URLS.contains(&setting.name) {
                format!("{name}: {problem}")
            } else {
                format!("{name}: {:?} {problem}", given.text)
            }
        };
        match &setting.effect {
            Effect::Secret { .. } if given.text.is_empty() => {}
            Effect::Secret { read, .. } => match read(&given.text) {
                Ok(secret) => secrets.push((secret, name, &given.origin)),
                Err(problem) => problems.push(format!("{name}: {problem}")),
            },
            Effect::Applied { apply, .. } => {
                problems.extend(apply(&mut config, &given.text).err().map(refusal))
            }
            Effect::Option { apply, .. } => {
                problems.extend(apply(&mut options, &given.text).err().map(refusal))
            }
            Effect::Ignored(_) if setting.shape == Shape::Switch && !given.is_switch() => {
                problems.push(format!("{name}: {:?} is neither true nor false", given.text));
            }
            Effect::Ignored(why) => warnings.push(format!("{name} has no effect here: {why}")),
            Effect::Removed => {}
        }
    }
    if !problems.is_empty() {
        return Err(SettingsError(problems));
    }
    config.mesh.secret = mesh::choose_secret(secrets)?;
    implied::settle(&mut config, texts, warnings);
    tls::settle(&mut config.tls, texts, warnings);
    mesh::settle(&mut config.mesh, |name| texts.contains_key(name));
    auth::warn(&config, texts, warnings);
    let secret_file = texts.get("cluster-secret-file").map(|given| given.text.as_str());
    mesh::warn(&config.mesh, secret_file, warnings);
    // A port that the user names is the only one to use.
    config.mesh.any_port &= !texts.contains_key("gossip-address") && !texts.contains_key("mesh-address");
    Ok((config, options))
}

fn rows(config: &Config, options: &Options, texts: &Texts) -> Vec<Row> {
    let mut rows = Vec::new();
    for setting in SETTINGS {
        let given = texts.get(setting.name);
        let value = match setting.effect {
            Effect::Applied { show, .. } => show(config),
            Effect::Option { show, .. } => show(options),
            // A setting that cannot be a flag has a row only if it is given: `--help` does not list it either.
            Effect::Secret { .. } if given.is_none() && setting.shape == Shape::Hidden => continue,
            Effect::Secret { show, .. } => given.map(|given| show(&given.text)).unwrap_or_default(),
            Effect::Ignored(_) | Effect::Removed => continue,
        };
        let origin = given.map_or(Origin::Default, |given| given.origin.clone());
        rows.push(Row { name: setting.name, help: setting.help, value, origin });
    }
    rows
}

/// The settings when nothing is given: the configuration's defaults, and this machine's name.
fn defaults() -> Config {
    let mut config = Config::default();
    if let Ok(hostname) = rustix::system::uname().nodename().to_str() {
        config.hostname = hostname.to_owned();
    }
    config
}

impl Given {
    /// The setting's name as its origin spells it.
    fn name_of(&self, setting: &Setting) -> String {
        match &self.origin {
            Origin::Flag | Origin::Default => format!("--{}", setting.name),
            Origin::Environment => setting.variable(),
            Origin::File { path, line } => format!("{} ({}:{line})", setting.key(), path.display()),
        }
    }

    /// Whether the text is a valid switch by Go's rules.
    fn is_switch(&self) -> bool {
        form::Form::<bool>::parse(&choice::Word, &self.text).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use bruit_journal::Durability;

    pub(super) fn resolve(flags: &[&str], environment: &[(&str, &str)]) -> Result<Settings, String> {
        let flags = Flags::of(flags);
        let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
        Settings::from_flags(Persona::Bruit, &flags, environment).map_err(|error| error.to_string())
    }

    fn file(content: &str) -> (tempfile::NamedTempFile, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        let flag = format!("--config={}", file.path().display());
        (file, flag)
    }

    fn row<'a>(settings: &'a Settings, name: &str) -> &'a Row {
        settings.rows.iter().find(|row| row.name == name).unwrap()
    }

    fn refusal(flags: &[&str], because: &str) {
        let error = resolve(flags, &[]).unwrap_err();
        assert!(error.contains(because), "{flags:?}: {error}");
    }

    #[test]
    fn nothing_given_is_the_default_with_this_machines_name() {
        let settings = resolve(&[], &[]).unwrap();
        assert_eq!(settings.config.tcp_address, Config::default().tcp_address);
        assert_eq!(settings.config.data_path, PathBuf::from("bruit-data"));
        assert_eq!(settings.config.broadcast_address(), settings.config.hostname);
        assert!(settings.rows.iter().all(|row| row.origin == Origin::Default));
        assert!(settings.warnings.is_empty());
    }

    #[test]
    fn a_flag_beats_the_environment_which_beats_the_file_which_beats_the_default() {
        let (_file, config) = file("max_rdy_count = 3\nmax_connections = 30\n\nmsg_timeout = \"30s\"\n");
        let environment = [("BRUIT_MAX_RDY_COUNT", "2"), ("BRUIT_MAX_CONNECTIONS", "20")];
        let settings = resolve(&[&config, "--max-rdy-count=1"], &environment).unwrap();
        let limits = &settings.config.limits;
        assert_eq!((limits.max_rdy_count, limits.max_connections), (1, 20));
        assert_eq!(limits.msg_timeout, Duration::from_secs(30));
        assert_eq!(limits.max_msg_timeout, Duration::from_secs(900));

        assert_eq!(row(&settings, "max-rdy-count").origin, Origin::Flag);
        assert_eq!(row(&settings, "max-connections").origin, Origin::Environment);
        let Origin::File { line, .. } = row(&settings, "msg-timeout").origin else { panic!("from the file") };
        assert_eq!((line, row(&settings, "msg-timeout").value.as_str()), (4, "30s"));
        assert_eq!(row(&settings, "max-msg-timeout").origin, Origin::Default);
    }

    #[test]
    fn the_environment_may_name_the_file_and_the_flag_beats_it() {
        let (from_environment, _) = file("max_rdy_count = 7");
        let (_from_flag, config) = file("max_rdy_count = 8");
        let path = from_environment.path().to_str().unwrap();
        let environment = [("BRUIT_CONFIG", path)];
        assert_eq!(resolve(&[], &environment).unwrap().config.limits.max_rdy_count, 7);
        assert_eq!(resolve(&[&config], &environment).unwrap().config.limits.max_rdy_count, 8);
        refusal(&["--config=/no/such/file"], "cannot read the configuration file /no/such/file");
    }

    #[test]
    fn every_setting_shows_a_value_that_it_reads_again() {
        // `--http-auth` may be written only beside tokens.
        let shown = resolve(&["--auth-tokens-file=tokens.toml"], &[]).unwrap();
        let flags: Vec<String> =
            shown.rows.iter().map(|row| format!("--{}={}", row.name, row.value)).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let again = resolve(&flags, &[]).unwrap();
        for (row, again) in shown.rows.iter().zip(&again.rows) {
            assert_eq!((row.name, &row.value), (again.name, &again.value));
            assert_eq!(again.origin, Origin::Flag);
        }
    }

    #[test]
    fn a_bad_value_is_named_by_the_place_it_came_from() {
        refusal(&["--max-msg-size=big"], "--max-msg-size: \"big\" is not a size: write bytes");
        let error = resolve(&[], &[("BRUIT_MSG_TIMEOUT", "60")]).unwrap_err();
        assert_eq!(
            error,
            "BRUIT_MSG_TIMEOUT: \"60\" needs a unit: write 60s for seconds, or 60ms for milliseconds"
        );
        let (kept, config) = file("\nmax_rdy_count = \"many\"\n");
        let error = resolve(&[&config], &[]).unwrap_err();
        let place = format!("max_rdy_count ({}:2): \"many\" is not a whole number", kept.path().display());
        assert!(error.starts_with(&place), "{error}");
    }

    #[test]
    fn an_option_is_read_shown_and_refused_like_any_setting() {
        let read = |file| Settings::from_files(Config::default(), &[("f", file)]).unwrap();
        assert!(!read("").options.new_id_when_moved);
        let settings = read("new_id_when_moved = true");
        assert!(settings.options.new_id_when_moved);
        assert_eq!(row(&settings, "new-id-when-moved").value, "true");
        refusal(&["--new-id-when-moved=maybe"], "--new-id-when-moved: \"maybe\"");
    }

    #[test]
    fn all_that_is_wrong_is_said_at_once() {
        let error = resolve(&["--max-rdy-count=x", "--msg-timeout=y"], &[]).unwrap_err();
        assert!(error.contains("--max-rdy-count") && error.contains("--msg-timeout"), "{error}");
    }

    #[test]
    fn flags_of_nsqd_without_effect_are_accepted_and_say_so() {
        let settings = resolve(&["--sync-every=1", "--node-id=7", "--worker-id=5"], &[]).unwrap();
        assert_eq!(settings.warnings.len(), 3);
        assert!(settings.warnings.iter().any(|line| line
            == "--sync-every has no effect here: messages are synced before they are acknowledged (see \
                --durability)"));
        let settings = resolve(&[], &[("BRUIT_SYNC_TIMEOUT", "2s")]).unwrap();
        assert!(settings.warnings[0].starts_with("BRUIT_SYNC_TIMEOUT has no effect here"));
        let (_kept, config) = file("id = 5");
        let settings = resolve(&[&config], &[]).unwrap();
        assert!(settings.warnings[0].starts_with("id ("), "{:?}", settings.warnings);
        assert!(settings.rows.iter().all(|row| row.name != "node-id"));
    }

    #[test]
    fn unknown_variables_are_mentioned_but_those_of_kubernetes_and_of_commands_are_not() {
        let environment = [
            ("BRUIT_TCP_ADRESS", ":1"),
            ("BRUIT_PORT", "tcp://10.0.0.1:4150"),
            ("BRUIT_SERVICE_HOST", "x"),
            ("BRUIT_NODE", "10.0.0.1"),
        ];
        let settings = resolve(&[], &environment).unwrap();
        assert_eq!(settings.warnings.len(), 1);
        assert!(settings.warnings[0].starts_with("BRUIT_TCP_ADRESS is not a setting"));
    }

    #[test]
    fn the_longest_defer_follows_the_longest_requeue_unless_given() {
        let limits = |flags: &[&str]| resolve(flags, &[]).unwrap().config.limits;
        let day = Duration::from_secs(86_400);
        assert_eq!(limits(&["--max-req-timeout=24h"]).max_defer_timeout, day);
        let apart = limits(&["--max-req-timeout=24h", "--max-defer-timeout=1h"]);
        assert_eq!((apart.max_req_timeout, apart.max_defer_timeout), (day, Duration::from_secs(3600)));
    }

    #[test]
    fn the_usual_message_timeout_is_never_above_the_longest() {
        let limits = |flags: &[&str]| resolve(flags, &[]).unwrap().config.limits;
        assert_eq!(limits(&["--max-msg-timeout=10s"]).msg_timeout, Duration::from_secs(10));
        assert_eq!(limits(&["--max-msg-timeout=2h"]).msg_timeout, Duration::from_secs(60));
        let both = resolve(&["--max-msg-timeout=10s", "--msg-timeout=1m"], &[]).unwrap();
        assert_eq!(both.config.limits.msg_timeout, Duration::from_secs(10));
        assert_eq!(both.warnings, ["msg-timeout is above max-msg-timeout, which is taken for both"]);
    }

    #[test]
    fn an_unknown_key_stops_a_node_and_not_an_nsqd() {
        let (_kept, config) = file("max_rdy_count = 7\nrpc_port = 4260\n");
        refusal(&[&config], "rpc_port is not a setting");
        let settings = Settings::from_flags(Persona::Nsqd, &Flags::of(&[&config]), std::iter::empty());
        let settings = settings.unwrap();
        assert_eq!(settings.config.limits.max_rdy_count, 7);
        assert_eq!(settings.warnings.len(), 1);
        assert!(settings.warnings[0].ends_with(":2: rpc_port is not a setting and has no effect"));
    }

    #[test]
    fn topic_durability_may_be_repeated_and_replaces_that_of_the_file() {
        let (_kept, config) = file("topic_durability = [\"a=os\", \"b=os\"]");
        let rules = |flags: &[&str]| resolve(flags, &[]).unwrap().config.journal.rules;
        assert_eq!(rules(&[&config]).len(), 2);
        let flags = rules(&[&config, "--topic-durability=x=fsync", "--topic-durability", "*=os"]);
        assert_eq!((flags.len(), flags[1].durability), (2, Durability::Os));
    }

    #[test]
    fn a_prefix_is_for_text_and_not_for_json() {
        let settings = resolve(&["--log-format=json", "--log-prefix=x"], &[]).unwrap();
        assert_eq!(settings.config.log.format, bruit_config::LogFormat::Json);
        assert_eq!(settings.warnings, ["log-prefix has no effect with --log-format json"]);
        refusal(&["--log-format=xml"], "--log-format: \"xml\" is not known here: write text or json");
    }

    #[test]
    fn a_memory_queue_of_none_is_what_durable_topics_have_anyway() {
        let settings = resolve(&["--mem-queue-size=0"], &[]).unwrap();
        assert_eq!(settings.config.limits.mem_queue_size, 1);
        assert!(settings.warnings[0].contains("#ephemeral"));
    }

    #[test]
    fn what_a_node_says_of_itself_has_no_control_characters() {
        let defaults = Config { hostname: "host\n".to_owned(), ..Config::default() };
        let file = r#"topology_zone = "eu-1\r\n"
            topology_region = "\teu""#;
        let Settings { config, warnings, .. } = Settings::from_files(defaults, &[("file", file)]).unwrap();
        assert_eq!([config.hostname, config.topology_zone, config.topology_region], ["host", "eu-1", "eu"]);
        assert_eq!(warnings.iter().filter(|warning| warning.contains("is taken as")).count(), 3);
    }
}
