import { adding } from '../dialogs.js'
import { h } from '../dom.js'
import { count, dated, rate, span } from '../format.js'
import { meshMap } from '../map/map.js'
import { drainOf } from '../map/model.js'
import { badge, button, copies, figures, findings, heading, link, listing, panel, wallButton } from '../parts.js'
import { full } from './overview.js'

/** Clocks may differ by what an answer takes. */
const median = (values) => values.toSorted((one, other) => one - other)[Math.floor(values.length / 2)]

export const mesh = {
  ask: () => ({ trips: 1, events: 1, links: 1 }),

  hasMap: () => true,

  draw(data, state, set, _, tools) {
    const nodes = [...data.nodes, ...(data.stopped ?? [])]
    const versions = [...new Set(nodes.map((node) => node.version).filter(Boolean))]
    const trips = nodes.flatMap((node) => Object.values(node.trips))
    const draining = nodes.filter((node) => node.draining).length
    const silent = nodes.filter((node) => node.why).length
    const held = nodes.reduce((sum, node) => sum + node.lost, 0)
    return [
      heading('Mesh', h('span.space'), wallButton([], true), button('Add a node…', () => set({ dialog: adding(tools, data) }))),
      meshMap(data, state, set),
      findings(data.findings),
      figures([
        {
          name: 'Nodes',
          value: silent > 0 ? `${nodes.length - silent} of ${nodes.length}` : count(nodes.length),
          note: [silent > 0 && `${silent} not responding`, draining > 0 && `${draining} in a drain`].filter(Boolean).join(', ') || 'all respond',
        },
        { name: 'Round trip', value: trips.length > 0 ? span(median(trips) / 1e6) : '–', note: 'median of all pairs' },
        { name: versions.length === 1 ? 'Version' : 'Versions', ...described(versions), isText: true },
        held > 0
          ? { name: 'Out of reach', value: count(held), note: 'messages on nodes that are away', alarm: 'bad' }
          : { name: 'Topics', value: count(data.topic_count), note: 'known to all' },
      ]),
      listing({ title: 'Nodes', id: (row) => row.id, rows: nodes.toSorted((one, other) => !!other.why - !!one.why), empty: 'This node is alone.', columns: columns(data, versions, set) }),
      h('div.columns', data.nodes.length > 1 && panel({ title: 'Round trips', note: 'from row to column' }, matrix(data.nodes)), panel({ title: 'What happened' }, happened(data))),
    ]
  },
}

/** A build's version goes on with its commit, for which a figure has no room. */
function described(versions) {
  if (versions.length !== 1) return { value: count(versions.length), note: versions.join(', ') }
  const [, number, build] = /^([\d.]*)(.*)$/s.exec(versions[0])
  return { value: number || '–', note: [build.replace(/^[\s+-]+/, ''), 'on all nodes'].filter(Boolean).join(' ') }
}

export const states = (node, set) => {
  const { state, why } = node
  if (state === 'down') return badge('bad', 'Down')
  if (state === 'left' && why) return badge('warn', 'Stopped')
  if (why || state === 'suspect') return badge('warn', state === 'suspect' ? 'Suspect' : 'No response')
  const drain = drainOf(node, set)
  return drain && badge('info', { draining: 'Draining', drained: 'Drained', retired: 'Retired' }[drain.condition])
}

const columns = (data, versions, set) => [
  { name: 'Node', cell: (row) => [link(['mesh', row.id], row.host), states(row, set), versions.length > 1 && badge('', row.version)] },
  { name: 'Published', number: true, small: true, cell: (row) => (row.why || row.draining || row.figures.lacks_rates ? '–' : rate(row.sums.published_per_s)) },
  { name: 'Waiting', number: true, cell: (row) => (row.why ? (row.lost ? count(row.lost) : '–') : count(row.sums.waiting)) },
  { name: 'Copies at', cell: (row) => h('span.soft', copies(row, data)) },
  { name: 'Disk', small: true, cell: (row) => disk(row) },
  { name: 'Connections', number: true, small: true, cell: (row) => (row.why ? '–' : count(row.sums.connections)) },
  { name: 'Zone', small: true, cell: (row) => h('span.soft', row.zone) },
  { name: 'Up', number: true, small: true, cell: (row) => (row.why ? '–' : span(row.figures.uptime_s)) },
]

export function disk(node) {
  const used = full(node)
  if (node.why || used == null) return '–'
  const { free_bytes: free, min_free_bytes: least } = node.figures
  return h(`span.meter${free < 2 * least ? '.warn' : ''}`, h('i', { style: { width: `${100 * used}%` } }), `${Math.round(100 * used)} %`)
}

/** The latest events, newest first. */
function happened({ events = [] }) {
  if (events.length === 0) return h('p.empty', 'Nothing has happened lately.')
  const row = ({ id, level, at_ms, text }) =>
    h('li', { key: id, class: { error: 'bad', warning: 'warn' }[level] }, h('time', dated(at_ms)), h('p', level === 'info' ? text : h('b', text)))
  return h('ol.events', events.slice(-20).toReversed().map(row))
}

/** Most places for whose names there is room beside their pairs. */
const NAMED = 12

/** Most nodes of which each pair is shown. */
const PAIRED = 40

/** The places between which round trips are shown: `[name, nodes]`. Above 40 nodes these are the zones, if there are several. */
function paired(nodes) {
  const zones = Map.groupBy(nodes, (node) => node.zone || 'no zone')
  return nodes.length > PAIRED && zones.size > 1 ? [...zones] : nodes.slice(0, PAIRED).map((node) => [node.host, [node]])
}

/** Every pair of nodes or zones. The darker, the longer. */
function matrix(nodes) {
  const places = paired(nodes)
  const between = (some, others) =>
    median(some.flatMap((from) => others.map((to) => from.trips[to.id] ?? to.trips[from.id])).filter(Boolean))
  const trips = places.map(([, some]) => places.map(([, others]) => between(some, others)))
  const [least, most] = [Math.min(...trips.flat().filter(Boolean)), Math.max(...trips.flat().filter(Boolean))]
  if (most === -Infinity) return h('p.empty', 'Not measured yet.')
  const size = places.length * 20 - 2
  return h(
    'div.matrix',
    { style: { '--places': places.length }, class: places.length <= NAMED && 'named' },
    places.length <= NAMED && ['to', 'from'].map((side) => h(`ol.${side}`, { 'aria-label': side }, places.map(([name]) => h('li', { title: name }, name)))),
    h(
      'svg',
      { viewBox: `0 0 ${size} ${size}`, role: 'img', 'aria-label': 'Round trips between all pairs' },
      trips.map((row, y) =>
        row.map((trip, x) =>
          h(
            'rect',
            {
              x: x * 20,
              y: y * 20,
              width: 18,
              height: 18,
              rx: 3,
              class: trip ? null : 'none',
              'fill-opacity': trip ? (0.1 + (0.9 * trip) / most).toFixed(2) : null,
            },
            h('title', `${places[y][0]} to ${places[x][0]}: ${trip ? span(trip / 1e6) : 'none'}`),
          ),
        ),
      ),
    ),
    h('p.scale', span(least / 1e6), h('i'), span(most / 1e6)),
  )
}
