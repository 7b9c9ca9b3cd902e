//! Takes nodes down and brings them up, as an operator or a supervisor would.

use std::{pin::pin, sync::Arc, time::Duration};

use anyhow::Result;
use bruit_env::exit::Exiting;
use bruit_plans::fault::Kind;
use futures_util::future::try_join_all;
use http::Method;
use tokio::{
    select,
    time::{sleep, timeout},
};

use super::{
    Nemesis,
    strike::{Held, Stage, Strike},
};
use crate::{
    board::{Addresses, Board},
    drive::Image,
    evidence::Start,
    host::Node,
    ledger::Outage,
    observer::Observer,
};

/// The pause between two nodes of a rolling restart.
const ROLLING_PAUSE: Duration = Duration::from_secs(1);
/// How long a node that starts may keep others from starting. Its disk may hang.
const START_TURN: Duration = Duration::from_secs(2);
/// The pause before a node that did not start is tried again.
const RETRY: Duration = Duration::from_secs(1);

impl Nemesis {
    /// Restart one node after the other, beginning with the one that is held.
    pub(super) async fn restart_in_turn(&self, strike: &Strike<'_>, first: Held<'_>) -> Result<()> {
        let done = Vec::from_iter(first.iter().map(|node| node.position));
        let others = self.present(&strike.fault).into_iter().filter(|node| !done.contains(node));
        self.outage(first, Kind::Restart, self.endure(strike), &[]).await?;
        for node in others {
            let _ = timeout(ROLLING_PAUSE, strike.stage.cut_short.told()).await;
            self.outage(vec![self.nodes[node].lock().await], Kind::Restart, self.endure(strike), &[]).await?;
        }
        Ok(())
    }

    /// Keep nodes down until `over`. Their next starts end in `crashes`, each at that disk operation.
    pub(super) async fn outage(
        &self,
        mut nodes: Held<'_>,
        kind: Kind,
        over: impl Future,
        crashes: &[u64],
    ) -> Result<()> {
        self.note_outage(&nodes, kind);
        try_join_all(nodes.iter_mut().map(|node| self.take_down(node, kind))).await?;
        over.await;
        for operation in crashes {
            try_join_all(nodes.iter_mut().map(|node| self.crash_in_recovery(node, kind, *operation))).await?;
        }
        self.end_outage(nodes).await
    }

    /// Record that these nodes go down now, and return that time.
    pub(super) fn note_outage(&self, nodes: &Held<'_>, kind: Kind) -> u64 {
        let from_ms = self.board.clock();
        let outages = nodes.iter().map(|node| Outage {
            node: self.name_of(node.position).to_owned(),
            kind,
            from_ms,
            failover_ms: None,
            until_ms: None,
        });
        self.board.ledger.lock().outages.extend(outages);
        from_ms
    }

    /// Start them again, and record that.
    pub(super) async fn end_outage(&self, mut nodes: Held<'_>) -> Result<()> {
        try_join_all(nodes.iter_mut().map(|node| self.bring_up(node))).await?;

        let names = Vec::from_iter(nodes.iter().map(|node| self.name_of(node.position)));
        let text = match names.as_slice() {
            [others @ .., last] if !others.is_empty() => format!("{} and {last} are back", others.join(", ")),
            _ => format!("{} is back", names.concat()),
        };
        let now = self.board.clock();
        self.board.ledger.lock().note(now, text);
        Ok(())
    }

    pub(super) async fn take_down(&self, node: &mut Node, kind: Kind) -> Result<()> {
        node.stop(kind).await?;
        let disk = &self.disks[node.position];
        match kind {
            Kind::Destroy | Kind::Drain => disk.drive.replace(&Image::new())?,
            Kind::Restore => disk.restore()?,
            _ => {}
        }
        Ok(())
    }

    /// Start a node, again and again while its disk fails.
    pub(super) async fn bring_up(&self, node: &mut Node) -> Result<()> {
        let began = self.board.clock();
        while !self.try_start(node).await? {
            sleep(RETRY).await;
        }

        let (now, mut ledger) = (self.board.clock(), self.board.ledger.lock());
        let Some(outage) = ledger.outage(self.name_of(node.position)) else { return Ok(()) };
        outage.until_ms = Some(now);
        if matches!(outage.kind, Kind::Restart | Kind::Kill | Kind::PowerOff)
            && let Some(evidence) = &mut ledger.evidence
        {
            evidence.starts.push(Start { node: node.position, took: began..=now });
        }
        Ok(())
    }

    async fn try_start(&self, node: &mut Node) -> Result<bool> {
        let position = node.position;
        let turn = self.starting.lock().await;
        let before = self.board.now.lock().running.clone();
        let mut start = pin!(node.start());
        let has_started = match timeout(START_TURN, &mut start).await {
            Ok(has_started) => has_started?,
            Err(_) => {
                drop(turn);
                start.await?
            }
        };

        // A node that has overtaken this one does not know its address, and the other way round.
        let running = self.board.now.lock().running.clone();
        for (other, theirs) in &running {
            if let Some(ours) = running.get(&position).filter(|_| *other != position)
                && before.get(other) != Some(theirs)
            {
                self.board.spawn(introduce(Arc::clone(&self.board), [*ours, *theirs]));
            }
        }
        Ok(has_started)
    }

    /// Start the nodes of an `add`.
    pub(super) async fn join(&self, strike: &Strike<'_>) -> Result<()> {
        let image = strike.fault.original().map(|node| self.image_of(node)).transpose()?;
        let join = async |node: usize| {
            // The rest of its zone may be without power.
            self.board.until(|now| !now.is_dark(node)).await;
            match &image {
                Some(image) => self.start_from(strike.stage, node, image).await,
                None => self.start_absent(strike.stage, node).await,
            }
        };
        try_join_all(strike.fault.nodes().iter().map(|node| join(*node))).await.map(drop)
    }

    /// Start a node for the first time.
    pub(super) async fn start_absent(&self, stage: &Stage<'_>, position: usize) -> Result<()> {
        let mut node = self.nodes[position].lock().await;
        self.board.change(|now| now.absent.remove(&position));
        self.bring_up(&mut node).await?;
        self.mention(stage, format_args!("{} has started", self.name_of(position)));
        Ok(())
    }

    /// Whenever a node exits because its disk fails, start it again once the disk works. `over` ends that.
    pub(super) async fn revive(&self, stage: &Stage<'_>, position: usize, over: &Exiting) -> Result<()> {
        loop {
            select! {
                biased;
                () = self.board.until(|now| now.exited.contains_key(&position)) => {}
                () = over.told() => return Ok(()),
            }
            let node = self.nodes[position].lock().await;
            // Another fault may have restarted it meanwhile.
            let Some(error) = self.board.now.lock().exited.get(&position).cloned() else { continue };
            self.mention(stage, format_args!("{} exits: {error}", self.name_of(position)));
            let mended = self.board.until(|now| now.on_node(position, Kind::FailDisk).is_none());
            self.outage(vec![node], Kind::FailDisk, mended, &[]).await?;
        }
    }
}

/// Have one node join another, for as long as both run.
async fn introduce(board: Arc<Board>, [one, other]: [Addresses; 2]) {
    let (observer, target) = (Observer::new(&board), format!("/mesh/join?peer={}", other.gossip));
    let runs = |node: &Addresses| board.now.lock().running.values().any(|it| it == node);
    while runs(&one) && runs(&other) && observer.ask(Method::POST, one.http, &target).await.is_err() {
        sleep(RETRY).await;
    }
}
