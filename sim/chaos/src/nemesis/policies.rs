//! `set` and `declare`: change policies, and keep the record of what the client was told.

use anyhow::Result;
use bruit_fetch::escaped;
use bruit_plans::fault::{Fault, Queue};
use bruit_policy::{Policy, plain_key};

use super::{Nemesis, queues::Unreached};
use crate::operations::{Operation, Verb};

impl Nemesis {
    pub(super) async fn set(&self, step: &Fault, node: usize) -> Result<Unreached> {
        // The parser has made sure that there is exactly one.
        let Policy { pattern, key, value } = &step.policies[0];
        let names = format!("pattern={}&key={}&format=json", escaped(pattern), escaped(key));
        let target = match value.as_str() {
            "" => format!("/policies/unset?{names}"),
            value => format!("/policies/set?{names}&value={}", escaped(value)),
        };
        self.send(self.operation(Verb::Set, step, node), &target).await
    }

    pub(super) async fn declare(&self, step: &Fault, node: usize) -> Result<Unreached> {
        let mut target = format!("/declare?{}", Queue::named(&step.name).query());
        target
            .extend(step.policies.iter().map(|it| format!("&{}={}", plain_key(&it.key), escaped(&it.value))));
        target.extend(step.is_forced.then_some("&force=true"));
        self.send(self.operation(Verb::Create, step, node), &target).await
    }

    fn operation(&self, verb: Verb, step: &Fault, node: usize) -> Operation {
        let plain = Operation::new(verb, Queue::named(&step.name), node, self.board.clock());
        Operation { policies: step.policies.clone(), is_forced: step.is_forced, ..plain }
    }
}
