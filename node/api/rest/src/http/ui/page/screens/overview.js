import { charted, spark } from '../chart.js'
import { h } from '../dom.js'
import { change, count, countSum, counted, rateSum, span, trend } from '../format.js'
import { labelOf } from '../live.js'
import { drainOf } from '../map/model.js'
import { backlogOf, badge, button, figures, findings, heading, isDead, link, listing, nodeLink, panel, ranges, replicaNotes, topicLink, trouble, wallButton } from '../parts.js'

const sum = (list, value) => list.reduce((total, one) => total + value(one), 0)

/** Messages that only one node has: this one, or one that is down. */
const atRisk = (node) => node.copies.at_risk + node.lost

/** Channels that somebody should look at: those with a finding, and paused ones in which messages wait. */
const behind = (data) =>
  data.topics
    .flatMap((topic) => topic.channels.map((channel) => ({ topic, ...channel })))
    .filter((one) => trouble(data, 'topics', one.topic.topic, one.channel) || ((one.paused || one.topic.paused) && one.depth > 0))
    .toSorted((one, other) => other.depth - one.depth)
    .slice(0, 8)

/** The few numbers that say how the whole mesh goes. */
export function totals(data) {
  const { sums, backlog, nodes, topics, who } = data
  const dead = sums.waiting - backlog.waiting
  // What waits for a first channel lies in the topic itself.
  const oldest = topics
    .filter((topic) => !topic.paused)
    .flatMap((topic) => [{ oldest_ms: topic.oldest_ms, at: [topic.topic] }, ...topic.channels.filter((one) => !isDead(one)).map((one) => ({ ...one, at: [topic.topic, one.channel] }))])
    .filter((one) => !one.paused && one.oldest_ms != null)
    .reduce((old, one) => (one.oldest_ms > (old?.oldest_ms ?? -1) ? one : old), null)
  const members = [...nodes, ...(data.stopped ?? [])]
  const alone = members.filter((node) => atRisk(node) > 0)
  const copies = Math.max(...nodes.map((node) => node.copies.wanted))
  return [
    { name: 'Published', value: rateSum(data, sums.published_per_s), note: counted(data.topic_count, 'topic') },
    { name: 'Finished', value: rateSum(data, sums.finished_per_s), note: who.team ? 'in your channels' : 'in all channels' },
    { name: 'Waiting', value: countSum(data, backlog.waiting), note: trend(backlog.change_per_s), alarm: backlog.change_per_s > 100 && 'warn' },
    ...(dead > 0 ? [{ name: 'Dead', value: count(dead), note: link(['letters'], 'see why') }] : []),
    {
      name: 'Oldest',
      value: oldest ? span(oldest.oldest_ms / 1000) : '–',
      note: oldest ? link(['topics', ...oldest.at], oldest.at.join(' / ')) : backlog.waiting > 0 || data.chart.lacks_counts ? 'not known yet' : 'nothing waits',
    },
    alone.length > 0 && members.length > 1
      ? { name: 'At risk', value: count(sum(alone, atRisk)), note: `only on ${alone.map((node) => node.host).join(', ')}`, alarm: 'bad' }
      : copies > 1 && nodes.length > 1 && !who.team
        ? { name: 'At risk', value: countSum(data, 0), note: `${copies} copies of each` }
        : { name: 'In flight', value: countSum(data, sums.in_flight), note: who.team ? 'at your consumers' : counted(sums.connections, 'connection') },
  ]
}

export const overview = {
  ask: () => ({ rows: 5, sort: 'both' }),

  draw(data, state, set) {
    const { sums, backlog, nodes, topics, who } = data
    const busy = topics.toSorted((one, other) => other.published_per_s - one.published_per_s).slice(0, 5)
    return [
      heading('Overview', who.team && h('p.soft', `the queues of ${who.name || 'your token'}`), ranges(state, set), wallButton([])),
      findings(data.findings, who.team),
      replicaNotes(nodes),
      figures(totals(data)),
      h(
        'div.columns.thirds',
        charted({ Published: sums.published }, data, state, set),
        charted({ Waiting: backlog.waited }, data, state, set),
        panel({ title: 'Nodes', note: `${nodes.filter((node) => !node.why).length} of ${nodes.length}` }, cells(data, set)),
      ),
      h(
        'div.columns',
        listing({
          title: 'Behind',
          note: 'channels that do not keep up',
          label: 'Channels that fall behind',
          id: (row) => `${row.topic.topic}/${row.channel}`,
          rows: behind(data),
          empty: data.unsettled?.length > 0 ? `Not known yet: ${data.unsettled.join(', ')} started just now.` : 'Every channel keeps up.',
          columns: [
            {
              name: 'Channel',
              cell: (row) => [
                link(['topics', row.topic.topic, row.channel], h('span.faint', `${labelOf(row.topic.topic)} / `), row.channel),
                (row.paused || row.topic.paused) && badge('', 'Paused'),
              ],
            },
            { name: 'Waiting', number: true, cell: (row) => (row.depth > 0 ? count(row.depth) : `${count(row.in_flight + row.deferred)} to retry`) },
            { name: 'Change', number: true, cell: (row) => (row.change_per_s == null ? '–' : Math.abs(row.change_per_s) >= 0.1 ? change(row.change_per_s) : '') },
            { name: 'Oldest', number: true, small: true, cell: (row) => (row.oldest_ms == null ? '–' : span(row.oldest_ms / 1000)) },
          ],
        }),
        listing({
          title: 'Busiest topics',
          note: link(['topics'], `all ${count(data.topic_count)}`),
          id: (row) => row.topic,
          rows: busy,
          empty: 'There are no topics yet. The first message to a name makes one.',
          columns: [
            { name: 'Topic', cell: (row) => topicLink(row.topic) },
            { name: { '10m': 'Last 10 min', '1h': 'Last hour', '1d': 'Last day' }[state.range], small: true, cell: (row) => spark(row.published, 'in', data.chart) },
            { name: 'Published', number: true, cell: (row) => rateSum(data, row.published_per_s) },
            { name: 'Waiting', number: true, cell: (row) => backlogOf(row) > 0 && count(backlogOf(row)) },
          ],
        }),
      ),
      checked(data, state, set),
    ]
  },
}

/** The share of a node's file system that is in use, as `df` counts it. `null` if it is not known. */
export const full = ({ figures: { used_bytes: used, free_bytes: free } }) => (free == null || used == null ? null : used / Math.max(1, used + free))

const looks = { unsettled: ['', 'Unsettled'], pending: ['warn', 'Pending'], unknown: ['warn', 'Unknown'], fails: ['bad', 'Fails'] }

/** What was checked, as `bruit doctor -v` lists it. The findings themselves are at the top of the screen. */
function checked({ conditions = [], findings: found, pending = [], unanswered = [] }, { all }, set) {
  const why = ({ name, state, notes }) => {
    const own = (list) => list.filter((one) => one.condition === name)
    if (state === 'fails') return counted(own(found).length, 'finding')
    const [first, ...more] = state === 'unknown' ? unanswered : [...own(pending).map(({ what, says }) => `${what} ${says}`), ...notes]
    return more.length > 0 ? `${first} (${more.length} more)` : first
  }
  const open = conditions.filter((one) => one.state !== 'holds')
  return listing({
    title: 'Conditions',
    note: `${conditions.length - open.length} of ${conditions.length} pass`,
    tools: [button(all ? 'Hide those that pass' : 'List them', () => set({ all: !all }))],
    id: (row) => row.name,
    rows: all ? conditions : open,
    empty: conditions.length > 0 ? 'Each was checked, and passes.' : 'This node does not list them.',
    columns: [
      { name: 'Condition', cell: (row) => row.says },
      { name: 'State', cell: ({ state }) => (state === 'holds' ? h('span.soft', 'OK') : badge(...looks[state])) },
      { name: 'Why', small: true, cell: (row) => h('span.soft', why(row)) },
    ],
  })
}

/** Most nodes that are listed by name. */
const NAMED = 16

const condition = (node, set) => node.why || (drainOf(node, set)?.condition ?? 'responds')

function named(node, data, set) {
  const used = node.why || node.draining ? null : full(node)
  return h(
    'li',
    { class: node.why ? 'bad' : node.draining ? 'in' : 'out' },
    nodeLink(data, node.id, node.host, node.zone && h('span.faint', ` ${node.zone}`)),
    h('span.soft', { title: condition(node, set) }, used == null ? condition(node, set) : `disk ${Math.round(100 * used)} %`),
  )
}

function cell(node, data, set) {
  const state = node.why ? 'down' : node.draining ? 'draining' : node.state
  const says = `${node.host}: ${condition(node, set)}`
  return h('li', { class: state, title: says, style: { '--full': full(node) ?? 0 } }, nodeLink(data, node.id, h('span.hidden', says)))
}

/** A few nodes by name, or else a cell for each, by zone: a thousand of them fit. */
function cells(data, set) {
  const { nodes, who } = data
  if (nodes.length <= NAMED) return h('ul.nodes', nodes.map((node) => named(node, data, set)))
  const zones = Map.groupBy(nodes, (node) => node.zone)
  const size = Math.max(5, Math.min(24, Math.sqrt(12_000 / nodes.length)))
  return [
    h(
      'div.cells',
      { style: { '--size': `${size}px` } },
      [...zones].map(([zone, members]) => h('div', zone && h('h3', zone), h('ul', members.map((node) => cell(node, data, set))))),
    ),
    h('p.note.foot', `A cell for each node${who.team ? '' : ', filled like its disk'}`),
  ]
}
