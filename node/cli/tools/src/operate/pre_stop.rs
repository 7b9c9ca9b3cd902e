//! `bruit pre-stop`: the hook of a StatefulSet's pod, which drains its node unless the pod will come back. If it will, the
//! hook holds up the rollout until the mesh can do without the node.
//!
//! Kubernetes does not tell a pod why it is stopped, so the hook asks the API server how many replicas are wanted.

use std::{env, fs, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use bruit_env::real;
use bruit_fetch::{Bounds, HttpClient, HttpServer};
use bruit_layers::certificates::{FlagFile, Trust};
use bruit_wire::{Endpoint, parse_duration};
use bytes::Bytes;
use clap::Args;
use http::{Request, StatusCode, header::AUTHORIZATION};
use serde_json::Value;
use tokio::{runtime::Handle, time::Instant};

use super::{
    drain,
    health::{self, Failure, Reason},
};
use crate::{
    client::{http::Http, node::NodeArgs},
    system::hostname,
    terminal::table::printable,
};

const BOUNDS: Bounds =
    Bounds { connect: Duration::from_secs(5), answer: Duration::from_secs(10), body_max: 1 << 20 };
/// The variable that has the pod's grace period.
const GRACE_PERIOD: &str = "TERMINATION_GRACE_PERIOD_SECONDS";
/// The part of it that is left for the node to stop: its default `--stop-timeout`, and the steps after that.
const TO_STOP: Duration = Duration::from_secs(25);
/// Members that are away hold the hook up only by being [too few](shortage): a host outside the set may stay offline for days.
const PROBE: &str = "safe?ignore_away=0s";
/// Why that may fail without a wait being of use: the past does not change.
const NOT_AWAITED: &str = "lost";

/// What becomes of the pod.
enum Fate {
    /// It comes back, and so do the others. The set is to have so many pods.
    Restarts(usize),
    /// It goes while others stay.
    Goes,
    /// All go, so none could take its messages.
    AllGo,
}

/// Arguments of `bruit pre-stop`.
#[derive(Debug, Args)]
#[command(
    after_help = "The pod needs the permission to get statefulsets/scale. If the API server does not respond, the node is \
    drained to be safe, so run it with --remember-drain=false.\n\n\
    If the pod will come back and TERMINATION_GRACE_PERIOD_SECONDS is set, the hook waits as `bruit health safe --ignore-away 0s` does. \
    In a set of three or more, it also waits while too few other nodes would be left for the copies of a message. It gives up when \
    25 seconds of that time are left.\n\n\
    A node at a loopback address may show any certificate, unless --tls-ca-file is given."
)]
pub struct PreStopArgs {
    /// Keep serving for this long first, while Services stop sending clients
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    delay: Duration,
    /// Directory with the pod's token, namespace and ca.crt
    #[arg(long, value_name = "DIR", default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    service_account: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

/// Run the hook.
///
/// # Errors
/// This is not a pod, or the node cannot be drained.
pub async fn run(args: &PreStopArgs) -> anyhow::Result<ExitCode> {
    let api =
        api_server().context("this is not a pod of Kubernetes; `bruit drain --wait` retires any node")?;
    let (began, http) = (Instant::now(), args.node.http().trusting_loopback());
    // Ask at once: a service mesh's proxy, through which the question goes, may end during the delay.
    let (answer, ()) = tokio::join!(fate(args, api), tokio::time::sleep(args.delay));
    match answer {
        Ok(Fate::Goes) => {}
        Ok(fate) => {
            let grace = env::var(GRACE_PERIOD).ok().and_then(|seconds| seconds.parse().ok());
            if let (Fate::Restarts(pods), Some(grace)) = (fate, grace.map(Duration::from_secs)) {
                await_safety(&http, pods, grace.saturating_sub(TO_STOP + began.elapsed())).await;
            }
            say!("the node keeps its messages for its next start");
            return Ok(ExitCode::SUCCESS);
        }
        Err(error) => remark!("bruit: draining, since the pod may not come back: {error:#}"),
    }
    drain::retire(&http).await
}

/// Kubernetes stops the pod whatever comes of this.
async fn await_safety(http: &Http, pods: usize, timeout: Duration) {
    let hindrances = async || {
        let mut reasons = health::ask(http, PROBE).await?;
        reasons.retain(|it| it.code != NOT_AWAITED);
        Ok(shortage(http, pods).await.map_err(Failure::Unreachable)?.into_iter().chain(reasons).collect())
    };
    // A node that does not answer has nothing to offer the others, and is better restarted at once.
    let outcome = match http.get("/health/live").await {
        Ok(_) => health::wait(Some(timeout), hindrances).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(reasons) => {
            reasons.iter().for_each(|it| remark!("bruit: stopping, although {}", printable(&it.message)))
        }
        Err(error) => remark!("bruit: stopping, although it is not known to be safe: {error:#}"),
    }
}

/// Why too few nodes would be left without this one, although the set of so many `pods` is to have enough. A rollout does not
/// wait for an offline pod whose number is lower than this one's.
async fn shortage(http: &Http, pods: usize) -> anyhow::Result<Option<Reason>> {
    // One of two is always alone while the other restarts.
    if pods < 3 {
        return Ok(None);
    }
    let (copies, members) = (http.json("/mesh/copies?nodes=here").await?, http.json("/mesh/members").await?);
    let needed = copies["wanted"].as_u64().and_then(|it| usize::try_from(it).ok()).unwrap_or(0).min(pods - 1);
    let stays = |it: &&Value| {
        it["state"] == "alive"
            && it["self"] == false
            && it["draining"] == false
            && it["holds_copies"] != false
    };
    let others = members["members"].as_array().into_iter().flatten().filter(stays).count();
    let message =
        format!("only {others} of the {needed} nodes that a message needs would be left: a pod is offline");
    Ok((others < needed).then(|| Reason { code: "too_few_nodes".to_owned(), message }))
}

fn api_server() -> Option<HttpServer> {
    let endpoint = Endpoint::new(
        &env::var("KUBERNETES_SERVICE_HOST").ok()?,
        env::var("KUBERNETES_SERVICE_PORT").ok()?.parse().ok()?,
    )?;
    HttpServer::parse(&format!("https://{endpoint}")).map(|(server, _)| server)
}

async fn fate(args: &PreStopArgs, api: HttpServer) -> anyhow::Result<Fate> {
    let read = |name: &str| {
        let path = args.service_account.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let (namespace, token) = (read("namespace")?, read("token")?);
    let pod = hostname();
    let parts = pod.rsplit_once('-').and_then(|(set, ordinal)| Some((set, ordinal.parse::<u64>().ok()?)));
    let (set, ordinal) = parts.with_context(|| format!("{pod} is not a pod of a StatefulSet"))?;
    let request =
        Request::get(format!("/apis/apps/v1/namespaces/{}/statefulsets/{set}/scale", namespace.trim()))
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .body(Bytes::new())?;
    let authorities = Some(FlagFile { flag: "service-account", path: args.service_account.join("ca.crt") });
    let client = HttpClient::new(
        &real::env(Handle::current(), Handle::current()),
        Trust { authorities, ..Trust::default() },
    );
    let answer = client.ask(&api, request, BOUNDS).await?;
    // Uninstalling deletes the set, its service account and its role.
    if [StatusCode::NOT_FOUND, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&answer.status()) {
        return Ok(Fate::AllGo);
    }
    ensure!(answer.status().is_success(), "the API server responds with {}", answer.status());
    let scale: Value = serde_json::from_slice(answer.body())?;
    Ok(match scale["spec"]["replicas"].as_u64().unwrap_or(0) {
        0 => Fate::AllGo,
        replicas if replicas <= ordinal => Fate::Goes,
        replicas => Fate::Restarts(usize::try_from(replicas)?),
    })
}
