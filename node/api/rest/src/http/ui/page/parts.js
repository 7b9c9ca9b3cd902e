// What screens are made of.

import { h, textCell } from './dom.js'
import { count, span } from './format.js'
import { labelOf } from './live.js'

const icons = {
  overview: 'M1.5 8.5h3l2-5.5 3 10 2-4.5h3',
  topics: 'M2.5 4h11M2.5 8h11M2.5 12h6',
  letters: 'M2 3.5h12v9H2zM2.5 4 8 8.8 13.5 4',
  policies: 'M2 4.5h6M12 4.5h2M8 4.5a2 2 0 1 0 4 0 2 2 0 0 0-4 0M2 11.5h2M8 11.5h6M4 11.5a2 2 0 1 0 4 0 2 2 0 0 0-4 0',
  clients: 'M5.5 2v3M10.5 2v3M3.5 5h9v2.5a4.5 4.5 0 0 1-9 0zM8 12v2.5',
  mesh: 'M9.6 3.6a1.6 1.6 0 1 1-3.2 0 1.6 1.6 0 0 1 3.2 0M5 12a1.6 1.6 0 1 1-3.2 0A1.6 1.6 0 0 1 5 12M14.2 12a1.6 1.6 0 1 1-3.2 0 1.6 1.6 0 0 1 3.2 0M7.2 5.1l-3 5.4M8.8 5.1l3 5.4M5 12h6',
  activity: 'M8 1.8a6.2 6.2 0 1 0 0 12.4A6.2 6.2 0 0 0 8 1.8M8 4.8V8l2.2 1.6',
  find: 'M7 2.2a4.8 4.8 0 1 0 0 9.6 4.8 4.8 0 0 0 0-9.6M10.6 10.6 14 14',
  pause: 'M5.5 3.5v9M10.5 3.5v9',
  play: 'M4.5 3v10l8-5z',
  theme: 'M8 1.8a6.2 6.2 0 1 0 0 12.4zM8 1.8a6.2 6.2 0 0 1 0 12.4',
  menu: 'M2.5 4.5h11M2.5 8h11M2.5 11.5h11',
}
export const icon = (name) => h('svg.icon', { viewBox: '0 0 16 16', 'aria-hidden': 'true' }, h('path', { d: icons[name] }))

/** A state that is not the usual one. What is well has no badge. */
export const badge = (look, text) => h('span', { class: `badge ${look}` }, text)

/** The address of a screen. */
export const address = (...names) => `#/${names.filter(Boolean).map(encodeURIComponent).join('/')}`

/** The address of a wall with a topic or channel, or else with the totals. */
export const wallAddress = (names, hasMap) => {
  const parameters = [names.length > 0 && `show=${names.map(encodeURIComponent).join('/')}`, hasMap && 'map'].filter(Boolean)
  return `#/wall${parameters.length > 0 ? '?' : ''}${parameters.join('&')}`
}

export const wallButton = (names, hasMap) => button('Wall', () => (location.hash = wallAddress(names, hasMap)), { 'aria-keyshortcuts': 'f' })

export const link = (to, ...children) => h('a', { href: address(...to) }, children)

/** Whether the end of a route is a topic with a screen, and neither a pattern nor the exclusive queues of a host. */
export const isTopic = (name) => !name.includes('*') && !/^amq\.n\.[0-9a-f]{16}\./.test(name)

export const isExchange = (name) => /^amq\.(v\.[^.]+\.)?x\./.test(name)

export const topicLink = (topic) => link(['topics', topic], labelOf(topic))

/** A link to a node's screen, which a team does not have. */
export const nodeLink = ({ who }, id, ...children) => (who.team ? h('span', children) : link(['mesh', id], children))

export const isDead = ({ channel }) => channel.endsWith('.dead')

/** What waits in a topic for consumers, and so without its dead letters. */
export const backlogOf = (topic) => topic.channels.filter(isDead).reduce((left, dead) => left - dead.depth, topic.waiting)

/** Whether a client is the consumer that a node runs for all its workers. Those are listed themselves. */
export const isForWorkers = ({ address }) => address.startsWith('pull:')

/** How a client reaches its node. */
export const wire = ({ address, via, tls, compression }) =>
  address.startsWith('push:') ? 'push' : [via || 'NSQ', tls ? 'TLS' : 'plain', compression].filter(Boolean).join(', ')

/** A screen's name, with what stands beside it. */
export const heading = (name, ...more) => h('header.title', h('h1', name), more)

export const button = (text, onclick, attributes) => h('button', { type: 'button', onclick, ...attributes }, text)

export const panel = ({ title, note, tools, ...attributes }, ...children) =>
  h(
    'section',
    { ...attributes, class: `panel ${attributes.class ?? ''}` },
    title && h('header', h('h2', title), note && h('p', note), tools && h('div.tools', tools)),
    children,
  )

/** Names with what is known about them: `[name, value]`. */
export const facts = (rows) => h('dl.facts', rows.filter(Boolean).map(([name, value]) => [h('dt', name), h('dd', value)]))

/** Disables a button for somebody who may not change anything, and says why. */
export const may = ({ who }) => (who.admin || who.manages ? {} : { disabled: true, title: 'Needs the scope admin, or the permission manage' })

/** The same for what concerns nodes and connections. */
export const mayAdminister = ({ who }) => (who.admin ? {} : { disabled: true, title: 'Needs a token with the scope admin' })

/** Where copies of a node's messages lie, or who hands them out while it is away. */
export function copies(node, { nodes }) {
  const host = (id, name) => nodes.find((one) => one.id === id)?.host ?? name
  if (node.why) {
    const servers = nodes.filter((one) => one.copies.owners.some((owner) => owner.node === node.id && owner.handed_out))
    return servers.length > 0 ? `served by ${servers.map((one) => one.host).join(', ')}` : '–'
  }
  const { have, wanted, holders } = node.copies
  return [holders.map((one) => host(one.node, one.host)).join(', '), have < wanted && nodes.length > 1 && badge('warn', `${have} of ${wanted}`)]
}

/** The few numbers that say how it goes. Each: `{ name, value: '4.8 k/s', note, alarm }`, and `isText` if it only looks like one. */
export const figures = (all, look) => panel({}, h('dl.figures', { class: look }, all.map(figure)))

function figure({ name, value, note, alarm, isText }) {
  const [, number, unit] = (!isText && /^([\d.,−+]+)(.*)$/.exec(value)) || [null, value, '']
  return h('div', { class: alarm }, h('dt', name), h('dd', number, unit && h('small', unit)), h('dd.note', note))
}

/** `columns`: `{ name, cell(row), number, small, sort }`; `small` ones go first on a narrow screen, `sort` is what `onsort` hears. */
export const table = ({ columns, rows, id, label, empty, current, sort, onsort }) =>
  h(
    'div.scroll',
    h(
      'table',
      { 'aria-label': label },
      h(
        'thead',
        h(
          'tr',
          columns.map((column) =>
            h(
              'th',
              {
                scope: 'col',
                class: look(column),
                'aria-sort': column.sort && column.sort === sort && (column.number ? 'descending' : 'ascending'),
              },
              column.sort ? button(column.name, () => onsort(column.sort), { class: 'row' }) : column.name,
            ),
          ),
        ),
      ),
      h(
        'tbody',
        rows.map((row) =>
          h(
            'tr',
            { key: id(row), 'aria-current': current === id(row) && 'true' },
            columns.map((column) => (column.number ? h('td', { class: look(column) }, column.cell(row)) : textCell(column.cell(row), look(column)))),
          ),
        ),
        rows.length === 0 && h('tr.empty', h('td', { colspan: columns.length }, empty)),
      ),
    ),
  )
const look = ({ number, small }) => [number && 'number', small && 'small'].filter(Boolean).join(' ') || null

/** A panel that holds a table, and a `foot` below it. The table is labelled with the panel's title unless it has a `label`. */
export const listing = ({ title, note, tools, foot, class: look, ...rest }) =>
  panel({ title, note, tools, class: look }, table({ label: title, ...rest }), foot && h('p.note.foot', foot))

/** One of a few: `options` are `[value, text]`. */
export const choice = (label, options, value, onchoose, attributes) =>
  h(
    'div.choice',
    { role: 'group', 'aria-label': label },
    options.map(([one, text]) => button(text, () => onchoose(one), { ...attributes, 'aria-pressed': String(one === value) })),
  )

export const ranges = (state, set) =>
  choice(
    'Time range',
    [
      ['10m', '10 min'],
      ['1h', '1 hour'],
      ['1d', '1 day'],
    ],
    state.range,
    (range) => set({ range, hover: null }, true),
  )

/** A list of findings: each is a sentence about something that is a link to where it is mended. */
export const findings = (all, isTeam = false, most = 5) =>
  all.length > 0 &&
  h(
    'ul.findings',
    all.slice(0, most).map(({ gravity, at, what, says, for_ms }) =>
      h('li', { class: gravity }, h('p', isTeam && at[0] === 'mesh' ? h('b', what) : link(at, what), ' ', says), for_ms != null && h('time', span(for_ms / 1000))),
    ),
    all.length > most && h('li.more', h('p', `${all.length - most} more`)),
  )

/** What is worth knowing about the replicas of these nodes, although nothing is wrong. */
export const replicaNotes = (nodes) => findings(nodes.flatMap((node) => node.notes ?? []).map((note) => ({ ...note, gravity: 'info' })))

/** The finding about a place, if there is one. */
export const trouble = (data, ...place) =>
  data.findings.find(({ at }) => place.every((name, i) => at[i] === name))

/** A badge for a queue with which something is wrong. */
export function ailment(data, ...place) {
  const found = trouble(data, 'topics', ...place)
  return found && badge('warn', { unread: 'Not read', failing: 'Fails', full: 'Full', quota_full: 'Quota full', quota_low: 'Quota nearly full' }[found.trouble ?? found.kind] ?? 'Falls behind')
}

/** What a channel's policies have dropped since the nodes started. */
export function drops({ dropped_by = {} }) {
  return Object.entries(dropped_by).map(([policy, messages]) => badge('', `${count(messages)} dropped by policy “${policy}”`))
}

/** Why a channel's messages wait. A paused one has its badge in any case. */
export function waitReason({ wait, paused }) {
  if (!wait || (paused && wait.reason === 'pause')) return false
  return badge(['push', 'unknown'].includes(wait.reason) ? 'warn' : '', wait.says[0].toUpperCase() + wait.says.slice(1))
}

export const crumbs = (...places) =>
  h(
    'nav.crumbs',
    { 'aria-label': 'Where this is' },
    places.map((place) => link(place, place.at(-1) === 'topics' ? 'Topics' : place.at(-1) === 'mesh' ? 'Mesh' : labelOf(place.at(-1)))),
  )

export const search = (attributes) => h('div.field', icon('find'), h('input', { type: 'search', ...attributes }))

export const finder = (state, set, what) =>
  search({ placeholder: what, 'aria-label': what, value: state.find, oninput: (event) => set({ find: event.target.value, rows: 100 }, true) })
