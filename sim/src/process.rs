//! A process of the node on its host: how it starts, and how it ends.

use std::{
    future::{Future, pending},
    pin::Pin,
};

use bruit_env::Env;
use bruit_node::Config;

use crate::{
    gate::Gate,
    history::{Down, Event},
    nodes::{Node, Status},
};

/// The arguments of [`bruit_node::run_with`] for one process of the node.
#[derive(Debug)]
pub struct Process {
    /// Its configuration.
    pub config: Config,
    /// Its environment.
    pub env: Env,
    /// Opens when the process is asked to stop.
    pub stopped: Gate,
    /// To be told when the process serves clients.
    pub node: Node,
}

/// A process of the node. The future ends when the process does.
pub type Life = Pin<Box<dyn Future<Output = anyhow::Result<()>>>>;

/// Return the software of a node's host. Each call of it starts a process of the node.
#[expect(clippy::disallowed_methods, reason = "one process alone listens whether it is killed")]
pub(crate) fn host(
    software: fn(Process) -> Life,
    config: Config,
    node: Node,
) -> impl Fn() -> Pin<Box<dyn Future<Output = turmoil::Result>>> {
    move || {
        let (config, node, status) = (config.clone(), node.clone(), Status::default());
        // Now, not at the first poll: the process may be told to end before that.
        node.recorder.record(Event::Started);
        let (stopped, mut killed) = (status.stop.clone(), status.kill.subscribe());
        *node.status.lock() = status;
        Box::pin(async move {
            let Node { machine, address, status, recorder, .. } = node.clone();
            let env = machine.env(recorder.incarnation());
            let failures = machine.disk().failures();
            let mut life = software(Process { config, env, stopped, node });
            let down = tokio::select! {
                biased;
                down = killed.wait_for(Option::is_some) => down.ok().and_then(|down| *down).unwrap_or(Down::Crash),
                result = &mut life => match result {
                    // A node that stops after disk failures may not have kept everything.
                    Ok(()) if machine.disk().failures() == failures => Down::Stopped,
                    Ok(()) => Down::GaveUp,
                    Err(error) => {
                        recorder.record(Event::Fault(format!("the node gave up: {error:#}")));
                        Down::GaveUp
                    }
                },
            };
            recorder.record(Event::Down(down));
            // End the disk first, so that nothing the process does during teardown takes effect.
            if down == Down::Power {
                // A machine without power closes no connections; the kernel closes those of a crashed process.
                machine.ether().darken(address);
                machine.disk().lose_power();
            } else {
                machine.disk().crash_process();
            }
            drop(life);
            machine.end_tasks();
            status.lock().ended = true;
            pending().await
        })
    }
}

/// Run the real node.
pub fn bruit(process: Process) -> Life {
    let Process { config, env, stopped, node } = process;
    Box::pin(async move {
        Ok(bruit_node::run_with(config, Default::default(), env, stopped.pass(), |_| node.serves()).await?)
    })
}
