//! What a change of a policy would cost, and what to warn of once it is made. Every node tries it on the messages that it serves.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::{Broker, Loss, Sifted, Topic};
use bruit_cluster::{
    ask::{At, INTERACTIVE, Missing, Request, SCAN, Who},
    policies::{self, Setting},
};
use bruit_fetch::escaped;
use bruit_gossip::View;
use bruit_policy::{
    Policies, Policy, Touched, Trait as PolicyTrait, Trial, UNUSED, group_of, is_route, is_source,
    named_topic, plain_key,
};
use bruit_wire::{
    auth::{Grant, Scope},
    human::{counted, grouped},
};
use serde::{Deserialize, Serialize};

use super::{
    notes::{self, matching_topics, topics_of},
    route_effects::{bypassed_quota, refusing_behind},
    sifting::{self, Lost},
    source::Source,
    unattended::{self, Attendance, Consumers},
};
use crate::{error::Error, messages::Reach, queues::Queues, reader::Reader};

/// What a change would cost.
#[derive(Default, Serialize, Deserialize)]
pub struct Losses {
    pub losses: Vec<At<Lost>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// The value as the mesh will have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// How many of the latest messages the policy `only` would let through.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<Sifted>,
    /// Waiting messages that the policy `only` would finish unseen. They are apart from `losses`, for which scripts have to say
    /// yes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filtered: Vec<At<Lost>>,
    /// Whether more messages wait than were looked at for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub filtered_more: bool,
    /// How many of the latest messages have the key of the policy `order` or `dedupe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keyed: Option<Sifted>,
    /// Warnings for the user, as sentences without a full stop.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Only between nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attendance: Option<Attendance>,
}

/// Who gets to see a preview or a warning.
pub struct Viewer<'a> {
    /// What the client's token allows, if it showed one.
    pub grant: Option<&'a Grant>,
    /// Whether the node lets everybody do everything.
    pub is_open: bool,
    /// Whether the client may see only the topics that it manages.
    pub is_team: bool,
}

impl Queues {
    /// Say what a setting would cost at once, and change nothing.
    ///
    /// # Errors
    /// The policy is invalid, or cannot hold in this mesh.
    pub async fn preview_policy(
        &self,
        typed: &Setting,
        source: Source<'_>,
        viewer: &Viewer<'_>,
        reach: Reach,
    ) -> Result<Losses, Error> {
        if reach == Reach::Peer {
            return self.preview_for_peer(typed).await;
        }
        let setting = source.read(&super::checks::meant(&self.node.mesh.view(), typed, source))?;
        self.check_setting(&setting, source)?;

        let view = self.node.mesh.current_view().await;
        let (before, after) = self.policies_around(&setting, &view);
        let mut report = self.preview_here(&setting, &view, (&before, &after)).await;
        let mut consumers = Consumers::default();
        report
            .attendance
            .take()
            .into_iter()
            .for_each(|mine| consumers.add(&self.node.mesh.members().name(), mine));
        let mut unasked = None;
        if reach == Reach::Mesh {
            let answers = self.node.mesh.questions().request(Who::All, &PreviewRequest(&setting), SCAN).await;
            for At { at, value: mut theirs } in answers.nodes {
                theirs.attendance.take().into_iter().for_each(|it| consumers.add(&at, it));
                report.add(theirs);
            }
            let missing = self.away_with_topics_of(&setting).into_iter().chain(answers.missing);
            report.missing = BTreeMap::from_iter(missing.map(|it| (it.at.node, it))).into_values().collect();
            unasked = self.note_on_unasked(&setting, &report.missing);
        }
        report.losses.extend(consumers.losses(&view));
        if let Some(policy) = setting.policy() {
            report.notes = notes::before_setting(&policy, &view, &after, viewer.grant);
            report.notes.extend(unattended::notes(
                &policy,
                &view,
                &after,
                &consumers,
                self.node.mesh.names().pause_test(),
            ));
        }
        report.notes.extend(unasked);
        withhold_bodies(viewer, &self.node.broker.policies(), &setting, &mut report);
        if let Some(trial) = setting.policy().filter(|it| !is_route(&it.key)).as_ref().and_then(Trial::of) {
            report.notes.extend(notes_on_trial(&setting.key, &trial, &report));
        }
        Ok(report)
    }

    /// What to warn of when a policy has been set, as sentences without a full stop.
    pub async fn policy_warnings(&self, policy: &Policy, viewer: &Viewer<'_>) -> Vec<String> {
        let followed = self.node.broker.policies();
        let team = viewer.grant.filter(|_| viewer.is_team);
        let mut warnings = Vec::from_iter(notes::ring_warning(&followed, policy, team));
        if let Some(quota) = bypassed_quota(&followed, policy) {
            warnings.push(format!("the quota {quota} counts what this route brings, and never refuses it"));
        }
        if !viewer.is_open && refusing_behind(&followed, policy).is_some() {
            let full = "a channel behind this route has max-depth with refuse: while it is full, publishes to the source fail";
            warnings.push(full.to_owned());
        }
        warnings.extend(self.idle_route_warning(policy).await);
        warnings
    }

    /// The nodes that cannot be asked although the setting will apply to their messages, once for each topic.
    fn away_with_topics_of(&self, Setting { pattern, key, .. }: &Setting) -> Vec<Missing> {
        let mesh = &self.node.mesh;
        let view = mesh.view();
        // A route drops nothing.
        if is_route(key) || view.members().iter().all(|member| member.is_live()) {
            return Vec::new();
        }
        let policy = Policy { pattern: pattern.clone(), key: key.clone(), value: String::new() };
        matching_topics(&view, &policy)
            .iter()
            .flat_map(|topic| mesh.questions().away(Who::Messages(topic.as_str(), None)))
            .collect()
    }

    /// Say that other nodes are away too, and that no replica has answered for them. A node can go before gossip has told of
    /// its latest topics, so they may have messages to lose. They are not `missing`, which would fail every dry run of a
    /// script while any node is away.
    fn note_on_unasked(&self, setting: &Setting, missing: &[Missing]) -> Option<String> {
        let mesh = &self.node.mesh;
        let view = mesh.view();
        let away =
            view.members().iter().filter(|it| !it.is_live() && !mesh.departures().has_retired(&it.peer));
        let unasked = away
            .map(|member| member.peer.id)
            .filter(|id| *id != mesh.node_id() && missing.iter().all(|it| it.at.node != *id))
            .filter(|id| view.orphaned_replicas(*id).next().is_none())
            .count();

        let can_drop = PolicyTrait::DropsAtOnce.is_of(&setting.key);
        (can_drop && unasked > 0).then(|| {
            let nodes = counted(unasked as u64, "absent node");
            format!("{nodes} had no such topic when last heard from; what was published there since is not counted")
        })
    }

    async fn preview_for_peer(&self, typed: &Setting) -> Result<Losses, Error> {
        // The peer has judged what its client typed.
        let setting = Source::Operator { is_forced: true }.read(typed)?;
        Ok(match setting.policy().filter(|it| is_route(&it.key)) {
            // A route drops nothing, and there may be many thousands to compare.
            Some(route) => Losses { keyed: self.try_route_here(&route).await, ..Losses::default() },
            None => {
                let view = self.node.mesh.current_view().await;
                let (before, after) = self.policies_around(&setting, &view);
                self.preview_here(&setting, &view, (&before, &after)).await
            }
        })
    }

    /// All policies before and after a setting.
    fn policies_around(&self, setting: &Setting, view: &View) -> (Policies, Policies) {
        around(setting, &self.node.broker.policies(), view, &self.node.config.policies).into()
    }

    async fn preview_here(
        &self,
        setting: &Setting,
        view: &View,
        (before, after): (&Policies, &Policies),
    ) -> Losses {
        let node = &self.node;
        let (topics, touched) = (self.topics_to_try(&setting.pattern), Touched::of([&*setting.pattern]));
        let concerned = Vec::from_iter(topics.iter().filter(|it| it.is_touched(&touched)).cloned());

        let mut found = node.broker.losses(&concerned, &touched, after).await;
        // A node that has just started retains all history for a while. That it ceases to is not this change's doing.
        let retention = |policies: &Policies, topic: &str| {
            let unclaimed = (policies.unclaimed(topic), policies.has_wide_limit(topic, None));
            (policies.keep(topic), policies.history(topic), unclaimed)
        };
        found.retain(|it| {
            it.channel.is_some()
                || retention(before, it.topic.as_str()) != retention(after, it.topic.as_str())
        });
        let (unconsumed, attendance) = unattended::losses(node, &concerned, &touched, view, (before, after));
        let (filtered, filtered_more) = sifting::filtered(&concerned, &touched, before, after).await;

        let here = |value| At { at: node.mesh.members().name(), value };
        let lost = |Loss { topic, channel, messages, dead }| here(Lost { topic, channel, messages, dead });
        let mut report = Losses {
            losses: found.into_iter().map(lost).chain(unconsumed.into_iter().map(here)).collect(),
            attendance: (plain_key(&setting.key) == UNUSED).then_some(attendance),
            filtered: filtered.into_iter().map(here).collect(),
            filtered_more,
            ..Losses::default()
        };
        if let Some(policy) = setting.policy() {
            report.only = Broker::sift(&topics, &policy).await;
            report.keyed = sifting::keyed(&topics, &policy).await;
            report.value = Some(policy.value);
        }
        report
    }

    /// The topics served here that a pattern may be about.
    fn topics_to_try(&self, pattern: &str) -> Vec<Arc<Topic>> {
        let (broker, taken_over) = (&self.node.broker, self.node.watch.taken_over());
        match named_topic(pattern) {
            Some(name) => broker
                .topic(name)
                .into_iter()
                .chain(taken_over.filter(|it| it.name().as_str() == name))
                .collect(),
            None => broker.topics().chain(taken_over).collect(),
        }
    }

    async fn try_route_here(&self, route: &Policy) -> Option<Sifted> {
        let mut sources = self.topics_to_try(&route.pattern);
        sources.retain(|topic| is_source(&route.pattern, topic.name().as_str()));
        sifting::keyed(&sources, route).await
    }

    /// The warning for a route whose conditions none of the latest messages meets.
    async fn idle_route_warning(&self, policy: &Policy) -> Option<String> {
        let route = Some(policy).filter(|it| is_route(&it.key))?.clone().written().ok()?;
        let mut messages = self.try_route_here(&route).await.filter(|mine| mine.fit == 0)?.messages;
        let others = self
            .node
            .mesh
            .questions()
            .request(Who::All, &PreviewRequest(&Setting::of(&route)), INTERACTIVE)
            .await;
        for theirs in others.nodes.iter().filter_map(|node| node.value.keyed) {
            messages += (theirs.fit == 0).then_some(theirs.messages)?;
        }

        let none = (messages > 0)
            .then(|| format!("none of the last {} would take this route", counted(messages, "message")));
        let parts = Vec::from_iter(none.into_iter().chain(Trial::of(&route)?.hint()));
        (!parts.is_empty()).then(|| parts.join(": "))
    }
}

/// The policies before and after a setting. Thousands of queues may each have their own, so those of other groups are taken
/// as the broker has `followed` them.
fn around(setting: &Setting, followed: &Policies, view: &View, configured: &[Policy]) -> [Policies; 2] {
    let Setting { pattern, key, value } = setting;
    if is_route(key) {
        let values = [policies::value_of(view, configured, pattern, key), value.as_deref()];
        return values
            .map(|it| followed.with_routes([(&**pattern, &**key, it)].into_iter()).keeping_all(false));
    }
    let group = group_of(pattern);
    let before = policies::in_group(view, configured, group);
    let others = before.iter().filter(|it| it.pattern != *pattern || it.key != *key);
    let after = others.cloned().chain(setting.policy()).collect();

    [before, after].map(|list| followed.with_groups([(group, list)].into_iter()).keeping_all(false))
}

impl Losses {
    /// Add the part of another node.
    fn add(&mut self, theirs: Self) {
        for (all, theirs) in [(&mut self.only, theirs.only), (&mut self.keyed, theirs.keyed)] {
            if let (Some(all), Some(theirs)) = (all, theirs) {
                all.messages += theirs.messages;
                all.fit += theirs.fit;
            }
        }
        self.losses.extend(theirs.losses);
        self.filtered.extend(theirs.filtered);
        self.filtered_more |= theirs.filtered_more;
    }
}

/// Asks a node for its part. The setting has been read already.
struct PreviewRequest<'a>(&'a Setting);

impl Request for PreviewRequest<'_> {
    type Response = Losses;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Setting { pattern, key, value } = self.0;
        let mut query = format!("pattern={}&key={}", escaped(pattern), escaped(key));
        query.extend(value.iter().map(|value| format!("&value={}", escaped(value))));
        ("/policies/losses", query)
    }
}

fn notes_on_trial(key: &str, trial: &Trial, report: &Losses) -> Vec<String> {
    let found = report.keyed.filter(|keyed| keyed.messages > 0).map(|Sifted { messages, fit }| {
        let fit = if fit == 0 { "none".to_owned() } else { grouped(fit as f64) };
        let sought = if matches!(trial, Trial::Priority(_)) { "a number" } else { "its key" };
        format!("{key} finds {sought} in {fit} of the last {}", counted(messages, "message"))
    });
    let fits_none = report.keyed.or(report.only).is_none_or(|it| it.fit == 0);
    found.into_iter().chain(trial.hint().filter(|_| fits_none)).collect()
}

/// Take out what would confirm guesses about bodies that the caller may not read.
fn withhold_bodies(
    viewer: &Viewer<'_>,
    policies: &Policies,
    Setting { pattern, key, .. }: &Setting,
    report: &mut Losses,
) {
    if viewer.is_open {
        return;
    }
    // Nodes sum over all topics that match, so it has to have the right to all of them.
    let topic = topics_of(pattern);
    if let Some(grant) = viewer.grant.filter(|grant| Reader { grant, policies }.check_topic(topic).is_ok()) {
        let is_shown = |channel: &str| grant.may(Scope::Admin) || grant.may_subscribe(topic, channel);
        report.filtered.retain(|lost| lost.value.channel.as_deref().is_some_and(is_shown));
        return;
    }
    if PolicyTrait::ReadsMessages.is_of(key) {
        let note =
            "the policy was not tried on messages: that takes a token which may read the whole of its topics";
        report.notes.push(note.to_owned());
    }
    (report.only, report.keyed, report.filtered, report.filtered_more) = (None, None, Vec::new(), false);
}

#[cfg(test)]
mod tests {
    use bruit_gossip::NodeId;

    use super::*;

    #[test]
    fn a_setting_parses_no_policy_of_another_group() {
        let keep = |pattern: &str, value: &str| Setting::new(pattern, "keep", Some(value));
        // Only the broker has these, so they cannot have been parsed again.
        let followed = [keep("*", "1s"), keep("other", "2s"), keep("t", "3s")];
        let followed = Policies::new(followed.iter().filter_map(Setting::policy)).keeping_all(true);
        let configured = Vec::from_iter(keep("t", "4s").policy());

        let kept_ms = |setting: Setting, topic| {
            let both = around(&setting, &followed, &View::empty(NodeId::new(1)), &configured);
            both.map(|policies| policies.keep(topic).and_then(|keep| keep.age))
        };
        assert_eq!(kept_ms(keep("t", "5s"), "t"), [Some(4000), Some(5000)]);
        assert_eq!(kept_ms(keep("t", "5s"), "other"), [Some(2000); 2]);
        assert_eq!(kept_ms(Setting::new("t", "keep", None), "t"), [Some(4000), Some(1000)]);
        assert_eq!(kept_ms(keep("o*", "5s"), "other"), [Some(2000); 2]);
        assert_eq!(kept_ms(keep("o*", "5s"), "one"), [Some(1000), Some(5000)]);
    }
}
