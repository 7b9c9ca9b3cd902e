// What can be done to queues. Each dialog says what will happen and which command does the same; the answer of every node is
// said afterwards.

import { atOnce, confirm, field } from './confirm.js'
import { h } from './dom.js'
import { count, counted } from './format.js'
import { ask, post, query } from './live.js'
import { address, button, facts, may } from './parts.js'

const nodes = (places) => (places.length === 1 ? places[0].host : `${places.length} nodes`)

/** `invoices is paused on 3 nodes. fra-1c-02 follows when it is back.` */
function told(name, state, report) {
  const done = report?.done ?? []
  const missing = report?.missing ?? []
  const dropped = done.reduce((sum, place) => sum + place.messages, 0)
  const messages = dropped > 0 ? ` ${count(dropped)} ${dropped === 1 ? 'message is' : 'messages are'} gone.` : ''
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
    command: `bruit ${kind} ${action} ${channel ? `${topic} ${channel}` : topic}`,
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

const emptying = (tools, waiting, topic, channel) =>
  confirm({
    ...change(tools, 'Empty', 'empty', topic, channel),
    typed: channel ?? topic,
    says: channel
      ? `Drops ${counted(waiting, 'unfinished message')} of this channel on all nodes. Other channels of ${topic} keep theirs.`
      : `Drops what waits for a first channel, ${counted(waiting, 'message')} on all nodes. Channels keep theirs.`,
  })

const deleting = (tools, waiting, topic, channel) =>
  confirm({
    ...change(tools, 'Delete', 'deleted', topic, channel),
    typed: channel ?? topic,
    says: `Deletes ${channel ? 'it' : 'all its channels'} and ${counted(waiting, 'unfinished message')} on all nodes. This cannot be undone.`,
  })

/** The buttons that a topic and a channel have in common. `waiting` messages go when it is emptied, `all` when it is deleted. */
export const ruling = (data, tools, { paused, waiting, all }, ...names) => {
  const asking = (text, dialog) => button(text, () => tools.set({ dialog: dialog() }), may(data))
  return [
    paused ? button('Resume', () => resume(tools, ...names), may(data)) : asking('Pause…', () => pausing(tools, ...names)),
    waiting > 0 && asking('Empty…', () => emptying(tools, waiting, ...names)),
    asking('Delete…', () => deleting(tools, all, ...names)),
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
    says: client.topic
      ? `What it holds goes to the other consumers at once: ${counted(client.in_flight, 'message')}. It may connect again.`
      : 'It may connect again.',
    doing: 'Close connection',
    act: async () => {
      await post('mesh/disconnect', { client: client.address, at: client.at })
      return `The connection of ${client.id || client.address} is closed.`
    },
  })

export const draining = (tools, node) =>
  confirm({
    ...tools,
    title: node.draining ? `Stop draining ${node.host}?` : `Drain ${node.host}?`,
    says: node.draining
      ? 'It takes publishes again.'
      : `It takes no more publishes. What waits there, ${counted(node.sums.waiting, 'message')}, goes out to consumers; then it can be stopped without a loss.`,
    command: `bruit drain --node ${node.http}${node.draining ? ' --cancel' : ' --wait'}`,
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
    says: `All nodes forget it. ${node.lost > 0 ? `What waits there is lost unless it comes back: ${counted(node.lost, 'message')}.` : ''}`,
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

/** What was typed last stays for the next message. */
let last = { body: '{"hello": "world"}', lines: '' }

/** The lines `name: value` as headers of a request. In base64 they may hold any text, and names that browsers keep for themselves. */
const headersOf = (lines) =>
  lines
    .split('\n')
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^\s*([\w.-]+)\s*:(.*)$/.exec(line.trimEnd()) ?? []
      if (!name) throw new Error(`“${line}” is no header: write NAME: VALUE.`)
      return [`Bruit-Base64-${name}`, btoa(String.fromCharCode(...new TextEncoder().encode(value.trim())))]
    })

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
