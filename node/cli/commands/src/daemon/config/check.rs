//! `bruit config check`: reads the files of tokens and certificates with the node's own code, and starts nothing.
//! It also asks the node that runs with these settings what an upgrade would change.

use std::{fs, io::Write, path::Path, process::ExitCode};

use bruit_access::auth::{Auth, AuthError};
use bruit_env::{Env, exit, real};
use bruit_layers::{
    TlsAcceptor,
    certificates::{CertificateStatus, FlagFile, verifier},
};
use bruit_node::{Config, MeshError, Options};
use bruit_tools::{
    operate::upgrade::{self, Asked},
    terminal::advice::pastable,
};
use bruit_wire::{
    decode_text,
    human::{counted, span},
};
use tokio::runtime::Handle;

use crate::settings::{Inspected, Origin, Settings, SettingsError};

/// Print a line for each flag with a file, and for each kind of client that is refused by default. Then fail with the `problems`.
pub(super) async fn run(Inspected { settings, mut problems }: Inspected) -> anyhow::Result<ExitCode> {
    let Settings { config, options, .. } = &settings;
    let env = &real::env(Handle::current(), Handle::current());
    for warning in &settings.warnings {
        remark!("bruit: {warning}");
    }

    let (mut verdicts, mut warnings) = (Vec::new(), refusals(&settings));
    if config.has_gossip_to_guard() && !bruit_cluster::keys::are_saved(env, &config.data_path).await {
        let is_in_mesh =
            config.mesh.has_seeds() || !bruit_cluster::has_had_no_peer(env, &config.data_path).await;
        if config.mesh.has_seeds() && config.auth.is_enabled() {
            problems.push(MeshError::TokensWithoutSecret.to_string());
        } else if is_in_mesh {
            warnings.push(
                "without a secret, this node stays out of its mesh: give all nodes --cluster-secret-file"
                    .to_owned(),
            );
        }
    }
    if let Some(path) = &config.auth.tokens_file {
        verdicts.push(tokens(path, config, options, env, &mut warnings).await);
    }
    if let Some(acceptor) = TlsAcceptor::open(&config.tls, env).await.transpose() {
        let valid = acceptor.and_then(|acceptor| acceptor.check_validity().map(|()| acceptor.status()));
        verdicts.push(valid.map(|status| describe(status, env)).map_err(Into::into));
    }
    if let Some(path) = config.tls.root_ca.clone() {
        let loaded = verifier(Some(&FlagFile { flag: "tls-root-ca-file", path }), env).await;
        verdicts.push(loaded.map(|_| "--tls-root-ca-file".to_owned()).map_err(Into::into));
    }
    if let Some(pki) = &config.mesh.pki {
        let valid = bruit_cluster::check_certificates(pki, env).await;
        verdicts.push(valid.map(|status| describe(status, env)).map_err(Into::into));
    }
    if verdicts.is_empty() && problems.is_empty() {
        verdicts.push(Ok("the settings, which name no tokens or certificates".to_owned()));
    }

    let mut out = std::io::stdout();
    for verdict in &verdicts {
        match verdict {
            Ok(what) => writeln!(out, "ok     {what}")?,
            Err(why) => why.to_string().lines().try_for_each(|line| writeln!(out, "error  {line}"))?,
        }
    }
    match upgrade::ask(&settings).await? {
        Asked::Warnings(more) => warnings.extend(more),
        Asked::Nobody(address) => writeln!(
            out,
            "note   no node responds at {address}, so no policies were checked for an upgrade: BRUIT_NODE names another address"
        )?,
    }
    for warning in warnings {
        writeln!(out, "warn   {}", pastable(&warning))?;
    }
    if !problems.is_empty() {
        return Err(SettingsError(problems).into());
    }
    Ok(if verdicts.iter().all(Result::is_ok) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The clients that the defaults refuse, although the settings let them reach the node. Only the operator knows if there are any.
fn refusals(Settings { config, rows, .. }: &Settings) -> Vec<String> {
    let is_written = |name| rows.iter().any(|row| row.name == name && row.origin != Origin::Default);
    let has_only_tokens = config.auth.is_enabled() && config.auth.trust.is_none();
    let refusals = [
        (
            config.refuses_other_hosts_by_default(),
            "clients on other hosts are refused, also those that fail over from their own node: name them in --trust, or write --trust localhost if there are none",
        ),
        (
            has_only_tokens && !is_written("http-auth"),
            "HTTP, SQS, lookups and /metrics need a token too: name in --trust the hosts whose clients have none, or write \
             --http-auth all if there are none",
        ),
        (
            has_only_tokens && config.classic.listen.is_some(),
            "no nsqd can register, since that shows no token: name their hosts in --trust",
        ),
    ];
    refusals.into_iter().filter(|(applies, _)| *applies).map(|(_, says)| says.to_owned()).collect()
}

async fn tokens(
    path: &Path,
    config: &Config,
    options: &Options,
    env: &Env,
    warnings: &mut Vec<String>,
) -> anyhow::Result<String> {
    let (_exit, exiting) = exit::channel();
    let auth =
        Auth::open(&config.auth, &options.auth(None), config.tls.root_ca.as_deref(), env, exiting).await;
    if let Err(AuthError::Mistakes { mistakes, warnings: of_file }) = auth {
        warnings.extend(of_file);
        anyhow::bail!(mistakes.join("\n"));
    }
    let auth = auth?;
    warnings.extend(auth.iter().flat_map(|auth| auth.warnings()));
    let count = auth.and_then(|auth| auth.tokens_status()).map_or(0, |tokens| tokens.count);
    if count == 0 {
        // A template that has failed leaves nothing, or only its opening comment.
        let text = decode_text(&fs::read(path)?).unwrap_or_default();
        let is_meant = text.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'));
        anyhow::ensure!(
            is_meant,
            "--auth-tokens-file: there is no token in it; if that is meant, write `tokens = []`"
        );
    }
    Ok(format!("--auth-tokens-file: {}", counted(count as u64, "token")))
}

fn describe(CertificateStatus { flag, valid_s, .. }: CertificateStatus, env: &Env) -> String {
    let left_ms = valid_s.map(|valid| (valid.end.unsigned_abs() * 1000).saturating_sub(env.wall_ms()));
    format!("--{flag}{}", left_ms.map(|left| format!(": expires in {}", span(left))).unwrap_or_default())
}
