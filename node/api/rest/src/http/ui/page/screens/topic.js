import { charted, spark } from '../chart.js'
import { aimed, written } from '../confirm.js'
import { creating, hiding, publishing, ruling } from '../dialogs.js'
import { h } from '../dom.js'
import { flow, isTall, neighboursOf } from '../flow.js'
import { bytes, count, countSum, counted, rate, rateSum } from '../format.js'
import { replaying, skipping } from '../history.js'
import { labelOf } from '../live.js'
import { ailment, backlogOf, badge, button, copies, crumbs, drops, figures, finder, findings, heading, isExchange, link, listing, may, mayAdminister, panel, ranges, waitReason, wallButton } from '../parts.js'
import { liveTail } from '../tail.js'
import { holding, quotas } from './policies.js'
import { routesOf, routing } from './routes.js'

/** The row that stands for the channels of all broadcast workers. */
export const BROADCASTS = 'broadcast.*#ephemeral'

/** The topics at the other ends of a topic's routes, once those are known. */
let routed = {}

export const topic = {
  ask: ({ find }, [topic]) => ({ topic, find, queues: routed.topic === topic && routed.names.join(',') }),

  draw(data, state, set, [name], tools) {
    const topic = data.topics[0]
    if (!topic) return absent(name, data)
    const channels = topic.channels.map((one) => one.channel).filter((one) => !one.endsWith('.dead') && one !== BROADCASTS)
    const routes = routesOf(name, set).said?.routes ?? []
    routed = { topic: name, names: neighboursOf(name, routes) }
    return [
      crumbs(['topics']),
      heading(
        labelOf(name),
        labelOf(name) !== name && h('span.soft', 'topic ', h('code', name)),
        topic.paused && badge('', 'Paused'),
        ranges(state, set),
        link(['find', name], 'Find…'),
        wallButton([name]),
        button('Publish…', () => set({ dialog: publishing(tools, name) }), !data.who.publishes && { disabled: true, title: 'Needs the permission publish' }),
        button('Replay…', () => set({ dialog: replaying(tools, name, null, channels) }), may(data)),
        channels.length > 0 && button('Skip…', () => set({ dialog: skipping(tools, name, null, channels) }), may(data)),
        ruling(data, tools, { paused: topic.paused, isEmpty: topic.depth === 0 }, name),
      ),
      findings(data.findings.filter(({ at }) => at[1] === name)),
      !isTall(topic, routes) && flow(topic, data, routes),
      h('div.columns.beside', { key: 'beside' }, h('div.stack', numbers(topic, data, state, set, tools)), liveTail(name, set)),
      isTall(topic, routes) && flow(topic, data, routes),
    ]
  },
}

function numbers(topic, data, state, set, tools) {
  const name = topic.topic
  const holders = data.nodes.filter((node) => node.topic)
  const size = topic.message_count > 0 ? topic.message_bytes / topic.message_count : 0
  return [
    figures([
      { name: 'Published', value: rateSum(data, topic.published_per_s), note: topic.published_per_s > 0 && `${bytes(topic.published_per_s * size)}/s` },
      { name: 'Since the start', value: countSum(data, topic.message_count), note: size > 0 ? `${bytes(size)} each` : '' },
      {
        name: 'Waiting',
        value: countSum(data, backlogOf(topic)),
        note: topic.depth > 0 ? `${count(topic.depth)} not in a channel` : `in ${counted(topic.channel_count, 'channel')}`,
      },
      { name: 'Nodes', value: `${holders.filter((node) => node.topic.message_count > 0).length} of ${data.nodes.length}`, note: 'took its messages' },
    ]),
    charted({ Published: topic.published }, data, state, set),
    listing({
      title: 'Channels',
      note: 'each gets every message',
      tools: [
        topic.channel_count > 20 && finder(state, set, 'Find a channel'),
        button('New channel…', () => set({ dialog: creating(tools, name) }), may(data)),
      ],
      id: (row) => row.channel,
      rows: topic.channels.toSorted((one, other) => other.depth - one.depth || (one.channel < other.channel ? -1 : 1)),
      empty: state.find ? `No channel has “${state.find}” in its name.` : isExchange(name) ? 'An exchange needs none: it passes its messages on by its bindings.' : unread(name, data),
      columns: [
        {
          name: 'Channel',
          cell: (row) => [
            link(['topics', name, row.channel], row.channel),
            row.paused && badge('', 'Paused'),
            waitReason(row),
            ...drops(row),
            ailment(data, name, row.channel) ?? (row.trouble && ailment(data, name, BROADCASTS)),
          ],
        },
        { name: 'Waiting', number: true, cell: (row) => (row.depth ? count(row.depth) : '') },
        { name: 'Last 10 min', small: true, cell: (row) => spark(row.waited, 'wait', data.chart, topic.published_per_s) },
        { name: 'In flight', number: true, cell: (row) => (row.in_flight ? count(row.in_flight) : '') },
        { name: 'Finished', number: true, cell: (row) => (row.paused ? '–' : rateSum(data, row.finished_per_s ?? row.out_per_s)) },
        { name: 'Died', number: true, cell: (row) => row.died_per_s > 0 && h('span.warn', rate(row.died_per_s)) },
        { name: 'Consumers', number: true, small: true, cell: (row) => (row.consumers ? count(row.consumers) : '') },
      ],
      foot:
        topic.channels.length < topic.channel_count &&
        `${count(topic.channels.length)} of ${count(topic.channel_count)} channels, those with most messages waiting`,
    }),
    listing({
      title: 'Nodes',
      note: 'that have this topic',
      label: 'Nodes with this topic',
      id: (row) => row.id,
      rows: holders,
      empty: 'No node that responds has this topic.',
      columns: [
        { name: 'Node', cell: (row) => row.host },
        { name: 'Published', number: true, cell: (row) => rateSum(data, row.topic.published_per_s) },
        { name: 'Messages', number: true, small: true, cell: (row) => count(row.topic.message_count) },
        { name: 'Waiting', number: true, cell: (row) => count(row.topic.waiting) },
        { name: 'Copies at', cell: (row) => h('span.soft', row.topic.copied ? copies(row, data) : 'none') },
        { name: h('span.hidden', 'Do'), number: true, small: true, cell: (row) => button('Hide…', () => set({ dialog: hiding(tools, name, row) }), { ...mayAdminister(data), class: 'plain' }) },
      ],
    }),
    holding(data, set, tools, name),
    quotas(data, set, name),
    routing(data, set, tools, name, true),
  ]
}

/** Messages wait for a first channel; any consumer makes one. */
const unread = (name, { nodes, node }) => [
  'Nobody consumes this topic yet. Messages wait for its first channel:',
  h('div', h('code', aimed(written('tail', [name], ' --channel first'), nodes.find(({ id }) => id === node).http))),
]

/** A name that no node holds: it may be new, mistyped, or lie on a node that is away. */
export const absent = (name, data) => {
  const away = data.nodes.filter((node) => node.why).map((node) => node.host)
  return [
    crumbs(['topics']),
    heading(name),
    panel(
      {},
      h(
        'p.empty',
        away.length > 0
          ? `No node that responds has this. It may lie on ${away.join(', ')}.`
          : 'No node has this. The first message that is published to it makes it.',
      ),
    ),
  ]
}
