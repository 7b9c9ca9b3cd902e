//! What AMQP declares, as policies: a binding is a route, and all else about a queue or an exchange is a [`Record`]. Pure.
//!
//! | pattern | key | value |
//! |---|---|---|
//! | `orders/amqp` | `amqp-queue` | `name=orders` |
//! | `orders/amqp` | `amqp-dead-letters` | `exchange=failed&key=orders` |
//! | `amq.v.shop.x.logs` | `amqp-exchange` | `name=logs&vhost=shop` |
//! | `amq.x.logs` | `route:orders:5eb1ded2f3b98c9d4ce5` | `bound pattern=order.#` |

mod binding;
mod bindings;
pub(crate) mod dead_letters;
mod escape;
pub mod former;
mod record;

use bruit_wire::amqp::{CHANNEL, DEFAULT_VHOST, Kind, is_exclusive};

use crate::Policies;

pub(crate) use self::binding::BOUND;
pub use self::{binding::Binding, bindings::Bindings, record::Record};

/// The key of a queue's record. Its pattern is `TOPIC/amqp`.
pub const QUEUE: &str = "amqp-queue";
/// The key of an exchange's record. Its pattern is the topic.
pub const EXCHANGE: &str = "amqp-exchange";
/// The fields of both with the name, and with the virtual host unless that is `/`.
pub const NAME: &str = "name";
pub const VHOST: &str = "vhost";

/// The most bytes that the catalogue takes for the pattern, key, value and author of a policy.
pub const POLICY_MAX: usize = 220;

/// Whether a route with this value is a binding.
pub fn is_binding(value: &str) -> bool {
    value.split_whitespace().next() == Some(BOUND)
}

/// Whether a key is `first`, or that of a further part of its record.
pub fn is_part(key: &str, first: &str) -> bool {
    let is_number = |it: &str| !it.is_empty() && it.bytes().all(|digit| digit.is_ascii_digit());
    key.strip_prefix(first).is_some_and(|end| end.is_empty() || end.strip_prefix('-').is_some_and(is_number))
}

/// What to call a topic that has this [full name](Record::full_name). Other topics may have the same name, but not the same kind.
pub fn label(topic: &str, name: &str) -> String {
    match Kind::of(topic) {
        Some(Kind::Exchange) => format!("{name} (exchange)"),
        Some(Kind::AutoDeleteQueue) => format!("{name} (auto-delete)"),
        _ if is_exclusive(topic) => format!("{name} (exclusive)"),
        Some(Kind::Queue) | None => name.to_owned(),
    }
}

impl Record {
    /// The virtual host of a queue or an exchange.
    pub fn vhost(&self) -> &str {
        self.0.get(VHOST).map_or(DEFAULT_VHOST, String::as_str)
    }

    /// The name of a queue or an exchange, as in `orders`, or `orders (vhost shop)`.
    pub fn full_name(&self) -> Option<String> {
        let name = self.0.get(NAME)?;
        Some(match self.vhost() {
            DEFAULT_VHOST => name.clone(),
            vhost => format!("{name} (vhost {vhost})"),
        })
    }
}

impl Policies {
    /// Whether AMQP has declared any queue or exchange.
    pub const fn have_amqp(&self) -> bool {
        self.index.amqp > 0
    }

    /// The [full name](Record::full_name) of the queue or exchange that a topic is. It may have any characters.
    pub fn amqp_name(&self, topic: &str) -> Option<String> {
        self.index.naming(topic).iter().find(|(it, _)| it.key == QUEUE || it.key == EXCHANGE)?;
        let queue = self.amqp_record(&format!("{topic}/{CHANNEL}"), QUEUE);
        queue.or_else(|| self.amqp_record(topic, EXCHANGE))?.full_name()
    }
}
