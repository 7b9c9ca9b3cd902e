// What can be done to queues. Each dialog says what will happen and which command does the same; the answer of every node is
// said afterwards.

import { atOnce, confirm, field, written } from './confirm.js'
import { h } from './dom.js'
import { countedExactly, exactly } from './format.js'
import { ask, askPatiently, post, query } from './live.js'
import { atLeast, clientsNow, connected, contentsOf, located, notWaiting, strandedOn, unheard } from './losses.js'
import { address, button, facts, isForWorkers, may } from './parts.js'

const nodes = (places) => (places.length === 1 ? places[0].host : `${places.length} nodes`)

/** `invoices is paused on 3 nodes. fra-1c-02 follows when it is back.` */
function told(name, state, report) {
  const done = report?.done ?? []
  const missing = report?.missing ?? []
  const dropped = done.reduce((sum, place) => sum + place.messages, 0)
  const messages = dropped > 0 ? ` ${exactly(dropped)} ${dropped === 1 ? 'message is' : 'messages are'} gone.` : ''
  const late = missing.map((place) => place.host).join(', ')
  const follows = late && ` ${late} ${missing.length === 1 ? 'follows when it is' : 'follow when they are'} back.`
  const stay = report?.messages_may_stay ? ' Messages that have no copy in reach stay: repeat this then.' : ''
  return `${name} is ${state}${done.length > 0 ? ` on ${nodes(done)}` : ''}.${messages}${follows}${stay}`
}

/** What all changes to a topic, or to a channel of it, have in common. `verb` is the word on the button. */
function change(tools, verb, state, topic, channel) {
  const [kind, name, action] = [channel ? 'channel' : 'topic', channel ?? topic, verb.toLowerCase()]
  return {
    ...tools,
    title: `${verb} ${name}?`,
    doing: `${verb} ${kind}`,
    command: written(`${kind} ${action}`, channel ? [topic, channel] : [topic]),
    act: async () => {
      const report = await post(`${kind}/${action}`, { topic, channel, format: 'json' })
      if (action === 'delete') location.hash = address('topics', channel && topic)
      return told(name, state, report)
    },
  }
}

const pausing = (tools, topic, channel) =>
  confirm({
    ...change(tools, 'Pause', 'paused', topic, channel),
    says: channel
      ? 'Its consumers get nothing until you resume it. Messages wait, and nothing is lost.'
      : 'Its channels get nothing new until you resume it. Publishing goes on, and nothing is lost.',
  })

/** Resuming does no harm, so nobody is asked. */
const resume = (tools, topic, channel) => atOnce(tools, change(tools, 'Unpause', 'running again', topic, channel).act)

/** `says` of a dialog that waits for a count. */
const onceCounted = (says) => (_, found) => (found == null ? 'Counting…' : says(found))

const emptying = (tools, topic, channel) =>
  confirm({
    ...change(tools, 'Empty', 'empty', topic, channel),
    typed: channel ?? topic,
    counts: () => contentsOf(topic, channel),
    says: onceCounted((found) => [
      channel
        ? [`Drops ${atLeast(found)}${countedExactly(found.inside, 'unfinished message')} of this channel on all nodes.`, notWaiting(found), ` Other channels of ${topic} keep theirs.`]
        : `Drops what no channel has received yet, ${atLeast(found)}${countedExactly(found.outside, 'message')} on all nodes. Channels keep theirs.`,
      unheard(found),
    ]),
  })

const deleting = (tools, topic, channel, heldIn) =>
  confirm({
    ...change(tools, 'Delete', 'deleted', topic, channel),
    typed: channel ?? topic,
    counts: async () => {
      const [contents, clients] = await Promise.all([contentsOf(topic, channel, heldIn), clientsNow()])
      const consumers = clients.filter((one) => one.topic === topic && (!channel || one.channel === channel) && !isForWorkers(one))
      return { ...contents, names: [...new Set(consumers.map(located))].toSorted() }
    },
    says: onceCounted((found) => [
      `Deletes ${channel ? 'it' : 'all its channels'} and ${atLeast(found)}${countedExactly(found.inside + (channel ? 0 : found.outside), 'unfinished message')} on all nodes.`,
      notWaiting(found),
      ' This cannot be undone.',
      found.dead > 0 && ` The channel ${heldIn} stays, with ${countedExactly(found.dead, 'dead letter')}.`,
      unheard(found),
      h('b', connected(found)),
    ]),
  })

/** The buttons that a topic and a channel have in common. `heldIn` is the channel with the latter's dead letters. */
export const ruling = (data, tools, { paused, isEmpty, heldIn }, topic, channel) => {
  const asking = (text, dialog) => button(text, () => tools.set({ dialog: dialog(tools, topic, channel, heldIn) }), may(data))
  return [
    paused ? button('Resume', () => resume(tools, topic, channel), may(data)) : asking('Pause…', pausing),
    !isEmpty && asking('Empty…', emptying),
    asking('Delete…', deleting),
  ]
}

export const creating = (tools, topic) =>
  confirm(
    {
      ...tools,
      title: topic ? `New channel of ${topic}` : 'New topic',
      says: topic ? 'It gets every message that is published from now on.' : 'Messages wait in it for a first channel.',
      doing: 'Create',
      act: async ({ name }) => {
        const names = topic ? { topic, channel: name } : { topic: name }
        const report = await post(topic ? 'channel/create' : 'topic/create', { ...names, format: 'json' })
        location.hash = address('topics', topic, name)
        return told(name, 'created', { missing: report?.missing })
      },
    },
    (form) => field(form, 'name', 'Name', { autofocus: true, required: true }),
  )

export const closing = (tools, client) =>
  confirm({
    ...tools,
    title: `Close the connection of ${client.id || client.address}?`,
    counts: async () => (await clientsNow()).find(({ at, address }) => at === client.at && address === client.address) ?? {},
    says: onceCounted(({ topic, in_flight }) => [
      topic && `What it holds goes to the other consumers at once: ${countedExactly(in_flight, 'message')}. `,
      'It may connect again.',
    ]),
    doing: 'Close connection',
    act: async () => {
      await post('mesh/disconnect', { client: client.address, at: client.at })
      return `The connection of ${client.id || client.address} is closed.`
    },
  })

/** What a drain has yet to do, by its own account. `null` if nothing. */
export function leftOn(host, { left, history, only_changes, waits_for, complete, wanted }) {
  if (left === 0) return null
  return [
    !only_changes && `${host} alone still has ${countedExactly(left, 'message')}${history > 0 ? `, ${exactly(history)} of them history` : ''}. `,
    waits_for
      ? `The drain waits for ${waits_for}.`
      : wanted > 0
        ? `${complete} of ${wanted} other nodes have all that is copied.`
        : 'No other node keeps copies, so they stay until they are finished or dropped.',
  ]
}

export const draining = (tools, node) =>
  confirm({
    ...tools,
    title: node.draining ? `Stop draining ${node.host}?` : `Drain ${node.host}?`,
    counts: !node.draining && (() => askPatiently(`../mesh/drain?at=${node.id}`)),
    says: node.draining
      ? 'It takes publishes again.'
      : onceCounted((drain) => [
          'It takes no more publishes, and gives what it has to consumers or to other nodes. ',
          leftOn(node.host, drain) ?? 'No message would be lost with its disk now.',
        ]),
    command: `bruit drain ${node.draining ? '--cancel' : '--wait'}`,
    at: node.http,
    doing: node.draining ? 'Take publishes again' : 'Drain node',
    act: async () => {
      await post('mesh/drain', { at: node.id, cancel: node.draining ? 1 : null })
      return node.draining ? `${node.host} takes publishes again.` : `${node.host} is draining.`
    },
  })

export const forgetting = (tools, node) =>
  confirm({
    ...tools,
    title: `Forget ${node.host}?`,
    typed: node.host,
    counts: () => strandedOn(node.id),
    // What is known changes as the others notice that it has gone, and as a replica takes over.
    doubts: String,
    says: onceCounted((stranded) => [
      'All nodes forget it.',
      stranded > 0 && ` It was last known to have ${countedExactly(stranded, 'message')}. They are lost unless it comes back, or a replica is about to take over.`,
    ]),
    command: `bruit members --forget ${node.id}`,
    doing: 'Forget node',
    act: async () => {
      const { channels = [], advice } = (await post('mesh/forget', { node: node.id })) ?? {}
      location.hash = '#/mesh'
      const names = channels.map(({ topic, channel }) => `${topic}/${channel}`).join(', ')
      return `${node.host} is forgotten.${names ? ` Channels that are called after it: ${names}. ${advice}` : ''}`
    },
  })

export const dismissingBuffer = (tools, { id, name }) =>
  confirm({
    ...tools,
    title: `Dismiss the sidecar ${name}?`,
    says: 'Do this if its host is gone for good. Nothing is deleted from its buffer, and it is listed again if it reports.',
    command: `bruit doctor --dismiss ${id}`,
    doing: 'Dismiss',
    act: async () => {
      await post('mesh/dismiss', { node: id })
      return `The sidecar ${name} is dismissed.`
    },
  })

export const dismissing = (tools, { what, says, at: [, node] }) =>
  confirm({
    ...tools,
    title: `Dismiss the finding about ${what}?`,
    says: `${what} ${says} The event stays.`,
    command: `bruit doctor --dismiss ${node}`,
    doing: 'Dismiss',
    act: async () => {
      await post('mesh/dismiss', { node })
      return `The finding about ${what} is dismissed.`
    },
  })

export const adding = (tools, { nodes, node, cluster }) => {
  const own = nodes.find((one) => one.id === node)
  const named = cluster === 'bruit' ? '' : ` --cluster-name ${cluster}`
  const command = `bruit --join ${own.gossip}${named} --cluster-secret-file FILE`
  return confirm({
    ...tools,
    title: 'Add a node',
    says: 'Start it with a copy of the secret of this mesh:',
    command,
    at: null,
    doing: 'Copy',
    act: async () => {
      await navigator.clipboard.writeText(command)
      return 'Copied.'
    },
  })
}

export const hiding = (tools, topic, node) =>
  confirm({
    ...tools,
    title: `Hide ${node.host} from those who look for ${topic}?`,
    says: 'Consumers that look it up do not find it there for 45 s. Those that are connected stay.',
    doing: 'Hide node',
    act: async () => {
      await post('topic/tombstone', { topic, node: node.http })
      return `${node.host} is hidden for 45 s.`
    },
  })

const keys = [
  ['g and a letter', 'go to a place: o, t, f, d, c, p, m, a'],
  ['/', 'find'],
  ['j, k, Enter, Backspace', 'next, previous, open, up'],
  ['Space', 'stop or start the live tail'],
  ['1, 2, 3', 'time range'],
  ['f', 'this screen for a wall, and back'],
  ['arrows, Enter, Escape', 'move, select and deselect on the map'],
  ['t', 'light or dark'],
]
export const keyList =
  ({ set }) =>
  () =>
    h(
    'form',
    { method: 'dialog', key: 'keys' },
    h('h2', 'Keys'),
    facts(keys),
    h('footer', button('Close', () => set({ dialog: null }), { class: 'main' })),
  )

/** It stays until it is closed, since whoever misses it walks away from an open session. */
export const stillSignedIn =
  ({ set }, why, again) =>
  () =>
    h(
      'form',
      { method: 'dialog', key: 'signed in' },
      h('h2', 'You are still signed in'),
      h('p', why),
      h('footer', button('Close', () => set({ dialog: null })), button('Try again', again, { class: 'main' })),
    )

/** What was typed last stays for the next message. */
let last = { body: '{"hello": "world"}', lines: '' }

/** The lines `name: value` as headers of a request. In base64 they may hold any text, and names that browsers keep for themselves. */
function headersOf(lines) {
  const names = new Set()
  return lines
    .split('\n')
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^\s*([\w.-]+)\s*:(.*)$/.exec(line.trimEnd()) ?? []
      if (!name) throw new Error(`“${line}” is no header: write NAME: VALUE.`)
      if (names.has(name.toLowerCase())) throw new Error(`The header ${name} is given twice: a message has each only once.`)
      names.add(name.toLowerCase())
      return [`Bruit-Base64-${name}`, btoa(String.fromCharCode(...new TextEncoder().encode(value.trim())))]
    })
}

export const publishing = (tools, topic) =>
  confirm(
    {
      ...tools,
      title: `Publish to ${topic}`,
      doing: 'Publish',
      act: async ({ body, headers: lines, defer }) => {
        const [seconds, headers] = [Number(defer || 0), headersOf(lines)]
        last = { body, lines }
        // As bytes, or the browser would give the message a type.
        const request = { method: 'POST', headers, body: new TextEncoder().encode(body) }
        await ask(`../publish?${query({ topic, delay: seconds > 0 && `${Math.round(seconds * 1000)}ms` })}`, request)
        return seconds > 0 ? `Accepted. It is delivered in ${seconds} s.` : 'Published.'
      },
    },
    h('label', 'Message', h('textarea', { name: 'body', rows: 8, spellcheck: 'false', autofocus: true }, last.body)),
    h('label', 'Headers, one in each line', h('textarea', { name: 'headers', rows: 2, spellcheck: 'false', placeholder: 'content-type: application/json' }, last.lines)),
    (form) => field(form, 'defer', 'Deliver after, in seconds', { type: 'number', min: 0, step: 'any', placeholder: 'at once' }),
  )
