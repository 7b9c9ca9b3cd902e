//! What holds for any bytes that a client sends.

use amq_protocol::protocol::{AMQPClass, channel, constants::FRAME_METHOD};

use crate::{
    CHANNEL_MAX, FRAME_MAX, SIZE_MAX,
    codec::{Decoder, Exception, Incoming, frames::put_method},
    declarations,
    deliveries::{self, Message},
    input::frame,
};

/// The most that is held for one channel: a message, its address, and the copies of 128 of its headers. A number's text is longer
/// than the number.
const HELD_MAX: usize = 2 * SIZE_MAX + 1024 + 128 * 350;

/// What was decoded, on which channel, and after how many bytes.
type Event = (usize, u16, Incoming);

/// Decode bytes that arrive in pieces of these sizes.
fn decode(bytes: &[u8], mut sizes: impl Iterator<Item = usize>) -> (Vec<Event>, Result<Decoder, Exception>) {
    let mut decoder = Decoder::new(FRAME_MAX, CHANNEL_MAX, SIZE_MAX);
    let (mut events, mut taken, mut arrived) = (Vec::new(), 0, 0);
    loop {
        let mut rest = &bytes[taken..arrived];
        let decoded = decoder.decode(&mut rest);
        taken = arrived - rest.len();
        assert!(decoder.held() <= usize::from(CHANNEL_MAX) * HELD_MAX);
        match decoded {
            Ok(Some((channel, incoming))) => events.push((taken, channel, incoming)),
            Ok(None) => {
                assert!(rest.len() < FRAME_MAX, "it waits for more than a frame");
                if arrived == bytes.len() {
                    return (events, Ok(decoder));
                }
                arrived = bytes.len().min(arrived + sizes.next().unwrap());
            }
            Err(why) => return (events, Err(why)),
        }
    }
}

fn is_same((one, other): (&Event, &Event)) -> bool {
    (one.0, one.1) == (other.0, other.1)
        && match (&one.2, &other.2) {
            (Incoming::Publish(one), Incoming::Publish(other)) => one.content() == other.content(),
            // A NaN does not equal itself.
            (Incoming::Method(a), Incoming::Method(b)) => written(one.1, a) == written(one.1, b),
            (Incoming::Refused(one), Incoming::Refused(other)) => one == other,
            _ => false,
        }
}

/// This fails in [`put_method`] if the method cannot be written.
pub fn written(channel: u16, method: &AMQPClass) -> Vec<u8> {
    let mut out = Vec::new();
    put_method(&mut out, channel, method.clone());
    out
}

pub fn check(bytes: &[u8], cuts: [u8; 3]) {
    let (events, end) = decode(bytes, [bytes.len()].into_iter());
    let sizes = [usize::from(cuts[0]), usize::from(cuts[1]), usize::from(cuts[2]) * 16].map(|it| it + 1);
    let (cut_events, cut_end) = decode(bytes, sizes.into_iter().cycle());
    assert!(events.len() == cut_events.len() && events.iter().zip(&cut_events).all(is_same));
    assert_eq!(end.as_ref().map(Decoder::held), cut_end.as_ref().map(Decoder::held));

    for (taken, channel, incoming) in events {
        match incoming {
            Incoming::Method(method) => declarations::check(&method),
            Incoming::Publish(publish) => {
                let sent = Message::last(&bytes[..taken], channel);
                assert!(sent.properties.len() + sent.body.len() <= SIZE_MAX);
                assert!(publish.bytes() <= HELD_MAX && publish.body.capacity() <= 2 * SIZE_MAX);
                deliveries::check_published(&publish, &sent);
            }
            Incoming::Refused(why) => drop(written(channel, &why.closing_channel())),
        }
    }
    match end {
        Ok(decoder) => close_channels(decoder),
        Err(why) => drop(written(0, &why.closing_connection())),
    }
}

/// A client may agree to close a channel in the middle of a publish, and nothing of that stays.
fn close_channels(mut decoder: Decoder) {
    for number in 1..=CHANNEL_MAX {
        let decoded = decoder.decode(&mut &frame(FRAME_METHOD, number, &[0, 20, 0, 41])[..]);
        let Ok(Some((_, Incoming::Method(method)))) = decoded else { panic!("close-ok gave {decoded:?}") };
        assert!(matches!(*method, AMQPClass::Channel(channel::AMQPMethod::CloseOk(_))));
    }
    assert_eq!(decoder.held(), 0);
}
