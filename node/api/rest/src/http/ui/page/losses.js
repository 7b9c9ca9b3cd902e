// What goes with a queue or a node, and who consumes it. The nodes are asked as `bruit topic delete` and `bruit members --forget`
// ask them, when a dialog opens: a screen has only some channels of a topic, and its figures are a few seconds old.

import { count, counted } from './format.js'
import { askPatiently, query } from './live.js'

/** Most names in a sentence. */
const NAMED = 5

const sum = (all, value) => all.reduce((sum, one) => sum + value(one), 0)
const unfinished = ({ depth, in_flight, deferred }) => depth + in_flight + deferred

/** `a, b, c and 7 more` */
const some = (names) => names.slice(0, NAMED).join(', ') + (names.length > NAMED ? ` and ${count(names.length - NAMED)} more` : '')

/** The messages of these topics that no channel has received, and those of the channels that are `wanted`. */
function messagesOf(topics, wanted = () => true) {
  const channels = topics.flatMap((row) => row.channels).filter(({ channel }) => wanted(channel))
  return {
    channels: channels.length,
    outside: sum(topics, (row) => row.depth),
    inside: sum(channels, unfinished),
    deferred: sum(channels, (row) => row.deferred),
    inFlight: sum(channels, (row) => row.in_flight),
    consumers: sum(channels, (row) => row.consumers),
  }
}

/** A topic, or one channel of it. `dead` are the messages of the channel `heldIn`, and `away` the hosts that have not counted. Of one that is down, its neighbours may remember some. */
export async function contentsOf(topic, channel, heldIn) {
  const { topics, missing } = await askPatiently(`../mesh/queues?${query({ topic })}`)
  const rows = [...topics, ...missing.flatMap((node) => node.topics)].filter((row) => row.topic === topic)
  return {
    ...messagesOf(rows, (name) => !channel || name === channel),
    dead: messagesOf(rows, (name) => name === heldIn).inside,
    away: missing.map(({ host }) => host),
  }
}

/** How many messages only a node that is away has, as far as is known. */
export async function strandedOn(id) {
  const { missing } = await askPatiently('../mesh/queues')
  const { outside, inside } = messagesOf(missing.find(({ node }) => node === id)?.topics ?? [])
  return outside + inside
}

export const clientsNow = async () => (await askPatiently('data?clients=1&fresh=1&again=1')).clients

/** A sentence about those of a queue's messages that its figure “Waiting” leaves out. */
export function notWaiting({ deferred, inFlight }) {
  const parts = [deferred > 0 && `${count(deferred)} scheduled or deferred`, inFlight > 0 && `${count(inFlight)} in flight`].filter(Boolean)
  return parts.length > 0 && ` That includes ${parts.join(' and ')}.`
}

/** A sentence about the consumers of a queue. Long lists of clients are cut, so there may be more `consumers` than names. */
export function connected({ consumers, names }) {
  if (names.length > 0) return ` Consumers are connected: ${some(names)}. One that subscribes again creates its channel anew.`
  return consumers > 0 && ` It has ${counted(consumers, 'consumer')}. One that subscribes again creates its channel anew.`
}

/** A consumer with its host. Its name alone may be a tag that its library has made up. */
export function located({ id, host, address }) {
  const place = host || address
  return !id ? place : id.includes(place) ? id : `${id} on ${place}`
}

/** What comes before a count that lacks the hosts that are `away`, and what comes after it. */
export const atLeast = ({ away }) => (away.length > 0 ? 'at least ' : '')
export const unheard = ({ away }) => away.length > 0 && ` ${some(away)} did not respond, and may have more.`
