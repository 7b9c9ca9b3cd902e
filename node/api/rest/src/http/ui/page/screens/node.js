import { charted } from '../chart.js'
import { atOnce } from '../confirm.js'
import { dismissing, draining, forgetting, leftOn } from '../dialogs.js'
import { h } from '../dom.js'
import { bytes, count, counted, rateSum, span } from '../format.js'
import { aside, post } from '../live.js'
import { button, choice, copies, crumbs, facts, figures, findings, heading, listing, mayAdminister, panel, ranges, replicaNotes } from '../parts.js'
import { disk, states } from './mesh.js'

export const node = {
  ask: (_, [node]) => ({ node }),

  draw(data, state, set, [id], tools) {
    const node = [...data.nodes, ...(data.stopped ?? [])].find((one) => one.id === id)
    const found = data.findings.filter(({ at }) => at[1] === id)
    const past = found.find((one) => one.dismissible)
    const allowed = mayAdminister(data)
    const dismiss = past && button('Dismiss…', () => set({ dialog: dismissing(tools, past) }), allowed)
    if (!node) return [crumbs(['mesh']), heading(past?.what ?? 'Gone', h('span.space'), dismiss), findings(found), panel({}, h('p.empty', 'The mesh has forgotten this node, or never knew it.'))]
    const { sums, figures: own } = node
    return [
      crumbs(['mesh']),
      heading(
        node.host,
        states(node, set),
        ranges(state, set),
        dismiss,
        node.why && ['down', 'left'].includes(node.state)
          ? button('Forget…', () => set({ dialog: forgetting(tools, node) }), allowed)
          : button(node.draining ? 'Stop draining' : 'Drain…', () => set({ dialog: draining(tools, node) }), allowed),
      ),
      findings(found),
      replicaNotes([node]),
      node.draining && !node.why && progress(node, set),
      node.why && panel({}, h('p.empty', `${node.host} ${node.why}. ${node.lost > 0 ? `At least ${counted(node.lost, 'message')} will be back with it.` : ''}`)),
      !node.why && [
        figures([
          { name: 'Published', value: rateSum(data, sums.published_per_s), note: `${rateSum(data, sums.finished_per_s)} finished` },
          { name: 'Waiting', value: count(sums.waiting), note: `${count(sums.in_flight)} in flight` },
          { name: 'Connections', value: count(sums.connections), note: 'clients and other nodes' },
          { name: 'Journal', value: bytes(own.journal_bytes), note: own.free_bytes == null ? '' : `${bytes(own.free_bytes)} free` },
          { name: 'Up', value: span(own.uptime_s), note: `version ${node.version}` },
        ]),
        h(
          'div.columns',
          charted({ Published: sums.published, Finished: sums.finished }, data, state, set),
          charted({ Waiting: sums.waited }, data, state, set),
        ),
      ],
      h('div.columns', about(node, data), !node.why && settings(node, state, set)),
      !node.why && log(node, set, tools, allowed),
    ]
  },
}

/** What would be lost with the disk of a node that is being drained. */
function progress({ id, host, http, state }, set) {
  // It still has the messages that it has handed over, but does not serve them any more.
  if (state === 'left') return panel({ title: 'Drained', class: 'drain' }, h('p', `${host} has left the mesh, and can be stopped.`))
  const { said, refused } = aside(`../mesh/drain?at=${id}`, set)
  if (refused) return panel({ title: 'Draining', class: 'drain' }, h('p', `What is left is not known. ${refused.message}`))
  if (!said) return null
  const left = leftOn(host, said)
  return panel(
    { title: left ? 'Draining' : 'Drained', class: 'drain' },
    h('p', left ?? ['Other nodes have everything, and its disk can go. Take it out of the mesh: ', h('code', `bruit drain --wait --node ${http}`)]),
  )
}

function awaited(replica, { nodes }) {
  if (!replica) return '–'
  const host = nodes.find((one) => one.id === replica.node)?.host ?? replica.host
  return `${host}, ${(replica.confirm_us / 1000).toFixed(1)} ms`
}

function about(node, data) {
  const { figures: own, copies: kept } = node
  const owners = kept.owners.map((owner) => {
    const host = data.nodes.find((one) => one.id === owner.node)?.host ?? owner.host
    return h('div', `${host}: ${counted(owner.messages, 'message')}${owner.handed_out ? ', served here' : ''}`)
  })
  return panel(
    { title: 'About' },
    facts([
      ['Id', h('code', node.id)],
      ['Zone', node.zone || 'none'],
      ['HTTP', node.http ? h('a', { href: `${location.protocol}//${node.http}/ui/` }, node.http) : 'off'],
      ['Disk in use', disk(node)],
      ['Publishes stop below', own.min_free_bytes ? `${bytes(own.min_free_bytes)} free` : '–'],
      ['Its copies are at', copies(node, data)],
      ['Publishers wait for', awaited(own.placement?.waits_for, data)],
      ['Keeps copies of', owners.length > 0 ? owners : node.why ? '–' : 'nobody'],
    ]),
  )
}

/** Those that somebody gave, or all. */
function settings({ id }, state, set) {
  const { said, refused } = aside(`../mesh/settings?at=${id}`, set)
  const all = Object.entries(said ?? {}).map(([name, setting]) => ({ name, ...setting }))
  const given = all.filter((one) => one.origin !== 'default')
  return listing({
    title: 'Settings',
    note: said && `${given.length} of ${all.length} given`,
    class: 'settings',
    tools: [button(state.all ? 'Given ones' : 'Show all', () => set({ all: !state.all }))],
    id: (row) => row.name,
    rows: state.all ? all : given,
    empty: refused ? refused.message : said ? 'Every setting has its default.' : '',
    columns: [
      { name: 'Setting', cell: (row) => h('b', { title: row.help }, row.name) },
      { name: 'Value', cell: (row) => h('code', row.value) },
      { name: 'From', small: true, cell: (row) => h('span.soft', row.place ?? { flag: 'a flag', env: 'the environment' }[row.origin]) },
    ],
  })
}

/** Levels of the log, from the one with the most lines. */
const levels = ['debug', 'info', 'warn', 'error'].map((level) => [level, level])

function log({ id, host }, set, tools, allowed) {
  const { said, refused } = aside(`../mesh/log?at=${id}`, set)
  const change = (level) =>
    atOnce(tools, async () => {
      await post('mesh/log_level', { at: id, level })
      return `The log of ${host} has ${level === 'debug' ? 'everything' : `${level} and above`} from now on.`
    })
  return panel(
    {
      title: 'Log',
      note: said && `the last ${count(said.lines.length)} lines`,
      tools: said?.level && [choice('Log level', levels, said.level, change, allowed)],
    },
    refused ? h('p.empty', refused.message) : h('div.log', { tabindex: '0', role: 'region', 'aria-label': 'Log' }, h('pre', (said?.lines ?? []).join('\n'))),
  )
}
