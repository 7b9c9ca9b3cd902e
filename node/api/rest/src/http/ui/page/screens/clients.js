import { closing, dismissingBuffer } from '../dialogs.js'
import { h } from '../dom.js'
import { bytes, count, rate, span } from '../format.js'
import { aside, labelOf } from '../live.js'
import { badge, button, findings, heading, isForWorkers, link, listing, may, mayAdminister, nodeLink, wire } from '../parts.js'

const distinct = (all, key) => [...new Set(all.map((one) => one[key]).filter(Boolean))].toSorted().join(', ')

/** One row for each host or pod and its token, and the connections of the one that is chosen. */
export const clients = {
  ask: () => ({ clients: 1 }),

  draw(data, state, set, [chosen], tools) {
    const groups = [...Map.groupBy(data.clients.filter((client) => !isForWorkers(client)), (client) => `${client.identity} ${client.host}`)]
    const sum = (all, value) => all.reduce((total, one) => total + value(one), 0)
    const rows = groups
      .map(([id, all]) => ({ id, all, in_flight: sum(all, (one) => one.in_flight), finished: sum(all, (one) => one.finished_per_s), published: sum(all, (one) => one.published) }))
      .toSorted((one, other) => (one.id < other.id ? -1 : 1))
    const open = rows.find((row) => row.id === state.group) ?? rows[0]
    const show = ({ id }) => {
      set({ group: id })
      // Below a long list, nobody would see that anything has happened. This comes after the drawing.
      requestAnimationFrame(() => document.querySelector('.connections')?.scrollIntoView({ block: 'nearest' }))
    }
    return [
      heading('Clients'),
      findings(data.findings.filter(({ at }) => at[0] === 'clients' && at[1] === chosen)),
      buffers(aside('../mesh/buffers', set).said?.buffers ?? [], chosen, data, set, tools),
      !data.who.team && unauthorized(aside('../mesh/unauthorized', set).said),
      listing({
        label: 'Clients by host',
        class: 'by-host',
        id: (row) => row.id,
        rows,
        empty: 'No client is connected.',
        current: open?.id,
        columns: [
          {
            name: 'Host',
            cell: (row) => [
              button(row.all[0].host || row.all[0].address, () => show(row), { class: 'row', 'aria-pressed': String(row === open) }),
              row.all.some((one) => one.fails) && badge('warn', 'Fails'),
            ],
          },
          rows.some((row) => row.all[0].identity) && { name: 'Team', cell: (row) => row.all[0].identity },
          { name: 'Programs', small: true, cell: (row) => h('span.soft', distinct(row.all, 'agent') || 'unknown') },
          { name: 'Connections', number: true, cell: (row) => count(row.all.length) },
          { name: 'In flight', number: true, small: true, cell: (row) => (row.in_flight ? count(row.in_flight) : '') },
          { name: 'Finished', number: true, small: true, cell: (row) => (row.finished ? rate(row.finished) : '') },
          { name: 'Published so far', number: true, small: true, cell: (row) => (row.published ? count(row.published) : '') },
        ].filter(Boolean),
      }),
      open && connections(open.all, data, set, tools),
    ]
  },
}

const bufferStates = { stopped: ['bad', 'Stopped'], silent: ['warn', 'Silent'], damaged: ['bad', 'Damaged'], refused: ['bad', 'Refused'], behind: ['warn', 'Behind'], dead_letters: ['warn', 'Dead letters'] }
/** Beyond this many rows, only sidecars in trouble are listed. */
const BUFFERS_LISTED = 50

/** The sidecars that buffer publishes, the worst first. */
function buffers(all, chosen, data, set, tools) {
  if (all.length === 0) return null
  const rows = all.filter((row, at) => at < BUFFERS_LISTED || row.state !== 'ok')
  const dismiss = (row) => button('Dismiss…', () => set({ dialog: dismissingBuffer(tools, row) }), { ...may(data), class: 'plain' })
  return listing({
    title: 'Buffering sidecars',
    note: 'as they last reported',
    foot: rows.length < all.length && `${count(all.length - rows.length)} more are OK`,
    id: (row) => row.id,
    rows,
    current: chosen,
    columns: [
      { name: 'Host', cell: (row) => h('b', { title: row.id }, row.name) },
      rows.some((row) => row.team) && { name: 'Team', small: true, cell: (row) => row.team },
      { name: 'State', cell: ({ state }) => (bufferStates[state] ? badge(...bufferStates[state]) : h('span.soft', 'OK')) },
      rows.some((row) => row.contents.refusal) && { name: 'Why', small: true, cell: (row) => h('span.soft', row.contents.refusal) },
      { name: 'Waiting', number: true, cell: ({ contents }) => count(contents.waiting) },
      { name: 'Oldest', number: true, small: true, cell: ({ contents }) => contents.waiting > 0 && span(contents.oldest_ms / 1000) },
      { name: 'Dead', number: true, small: true, cell: ({ contents }) => contents.dead_letters > 0 && count(contents.dead_letters) },
      { name: 'Buffer', number: true, small: true, cell: ({ contents }) => `${bytes(contents.bytes)} of ${bytes(contents.limit_bytes)}` },
      { name: 'Reported', number: true, small: true, cell: (row) => `${span(row.ago_ms / 1000)} ago` },
      { name: h('span.hidden', 'Do'), number: true, cell: (row) => ['stopped', 'silent'].includes(row.state) && dismiss(row) },
    ].filter(Boolean),
  })
}

/** Those who are let in only because tokens are optional. */
function unauthorized(said) {
  const nodes = (said?.nodes ?? []).filter(({ tcp, http }) => tcp === 'optional' || http === 'optional')
  if (nodes.length === 0) return null
  const rows = nodes.flatMap(({ node, host, clients }) => clients.map((one, at) => ({ ...one, id: `${node} ${at}`, through: host })))
  const isPart = said.missing.length > 0 || nodes.some((node) => node.unlisted_ago_ms != null)
  return listing({
    title: 'Would be refused',
    note: `if tokens were not optional${isPart ? '; there may be more' : ''}`,
    id: (row) => row.id,
    rows: rows.toSorted((one, other) => one.ago_ms - other.ago_ms),
    empty: 'Nobody is known.',
    columns: [
      { name: 'Host', cell: (row) => h('b', { title: row.ip }, row.host || row.ip) },
      { name: 'Program', small: true, cell: (row) => h('span.soft', row.user_agent || 'unknown') },
      { name: 'Request', cell: (row) => row.request },
      { name: 'Why', cell: (row) => row.why },
      { name: 'Through', small: true, cell: (row) => row.through },
      { name: 'Last', number: true, cell: (row) => (row.connected > 0 ? 'connected' : `${span(row.ago_ms / 1000)} ago`) },
    ],
  })
}

const connections = (all, data, set, tools) =>
  listing({
    title: 'Connections',
    class: 'connections',
    note: `of ${all[0].host}`,
    id: (row) => [row.at, row.via, row.address, row.id, row.agent, row.tls, row.topic, row.channel].join(' '),
    rows: all,
    empty: 'They are all gone.',
    columns: [
      { name: 'Client', cell: (row) => h('b', { title: row.address }, row.id || row.address) },
      {
        name: 'Queue',
        cell: (row) => (row.topic ? link(['topics', row.topic, row.channel], h('span.faint', `${labelOf(row.topic)} / `), row.channel) : h('span.faint', 'publishes')),
      },
      { name: 'In flight', number: true, cell: (row) => row.topic && (row.via && !row.ready ? count(row.in_flight) : `${row.in_flight} of ${row.ready}`) },
      { name: 'Through', small: true, cell: (row) => nodeLink(data, row.at, row.node) },
      { name: 'Wire', small: true, cell: (row) => h('span.soft', wire(row)) },
      { name: 'Program', small: true, cell: (row) => h('span.soft', row.agent) },
      { name: 'Connected', number: true, small: true, cell: (row) => span((data.now_ms - row.since_ms) / 1000) },
      { name: h('span.hidden', 'Do'), number: true, cell: (row) => !row.via && button('Close…', () => set({ dialog: closing(tools, row) }), { ...mayAdminister(data), class: 'plain' }) },
    ],
  })
