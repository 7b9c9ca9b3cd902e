// nsqadmin's screens on top of nsqadmin's API. The fragment of the address is the path below `/api/`.

import { h, patch, textCell } from './dom.js'

const pathOf = (names) => names.map(encodeURIComponent).join('/')
const link = (...names) => h('a', { href: `#/${pathOf(names)}` }, names.at(-1))
const paused = (queue) => queue.paused && h('span.badge.warn', 'paused')

async function api(names, method = 'GET', body) {
  const response = await fetch(`../api/${pathOf(names)}`, { method, body: JSON.stringify(body) })
  const answer = await response.json()
  if (!response.ok) throw new Error(answer.message)
  return answer
}

// Columns by their titles. Each is a function of the row, or the name of a numeric field.
const TOPIC = { Waiting: 'depth', 'On disk': 'backend_depth', Messages: 'message_count' }
const CHANNEL = {
  ...TOPIC,
  'In flight': 'in_flight_count',
  Deferred: 'deferred_count',
  Requeued: 'requeue_count',
  'Timed out': 'timeout_count',
  Clients: 'client_count',
}
const CLIENT = {
  Client: (client) => `${client.hostname} (${client.remote_address})`,
  Agent: (client) => client.user_agent,
  Node: (client) => link('nodes', client.node),
  Ready: 'ready_count',
  'In flight': 'in_flight_count',
  Finished: 'finish_count',
  Requeued: 'requeue_count',
}

function table(rows, columns) {
  const isNumber = (column) => typeof column === 'string'
  const head = Object.entries(columns).map(([title, column]) => h(isNumber(column) ? 'th.number' : 'th', title))
  const cell = (row) => (column) => (isNumber(column) ? h('td.number', row[column]?.toLocaleString('en')) : textCell(column(row)))
  const body = (rows ?? []).map((row) => h('tr', Object.values(columns).map(cell(row))))
  return h('section.panel.scroll', h('table', h('thead', h('tr', head)), h('tbody', body)), !body.length && h('p.empty', 'None.'))
}

const byNode = (queue, columns) =>
  table([...queue.nodes, queue], { Node: (row) => (row === queue ? h('b', 'Total') : [link('nodes', row.node), paused(row)]), ...columns })

/** The screens, by how many names follow in the path. */
const screens = {
  topics: [
    ({ topics }) => table(topics, { Topic: (name) => link('topics', name) }),
    (topic) => [
      byNode(topic, TOPIC),
      table(topic.channels, { Channel: (row) => [link('topics', row.topic_name, row.channel_name), paused(row)], ...CHANNEL }),
    ],
    (channel) => [byNode(channel, CHANNEL), table(channel.clients, CLIENT)],
  ],
  nodes: [
    ({ nodes }) =>
      table(nodes, {
        Node: ({ broadcast_address: host, http_port: port }) => link('nodes', host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`),
        Host: (node) => node.hostname,
        Version: (node) => node.version,
        Topics: (node) => node.topics.length,
      }),
    ({ topics }) => table(topics, { Topic: (row) => [link('topics', row.topic_name), paused(row)], ...TOPIC }),
  ],
}

async function change(names, method, body) {
  const { message } = await api(names, method, body).catch((error) => error)
  if (message) alert(message)
  else if (method === 'DELETE') location.hash = `#/${pathOf(names.slice(0, -1))}`
  draw()
}

function create() {
  const [topic, channel] = prompt('Name of the topic, or topic/channel')?.trim().split('/') ?? []
  if (topic) change(['topics'], 'POST', { topic, channel })
}

function buttons(names, queue) {
  const button = (label, onclick) => h('button', { onclick }, label)
  if (names.length === 1) return button('Create', create)
  const held = (row) => row.depth + (row.in_flight_count ?? 0) + (row.deferred_count ?? 0)
  const all = (queue.channels ?? []).reduce((sum, channel) => sum + held(channel), held(queue))
  const sure = (verb, lost) => confirm(`${verb} ${names.slice(1).join('/')} on all nodes? This drops ${lost.toLocaleString('en')} messages.`)
  return [
    button(queue.paused ? 'Unpause' : 'Pause', () => change(names, 'POST', { action: queue.paused ? 'unpause' : 'pause' })),
    button('Empty', () => sure('Empty', held(queue)) && change(names, 'POST', { action: 'empty' })),
    button('Delete', () => sure('Delete', all) && change(names, 'DELETE')),
  ]
}

const PLACES = { topics: 'Topics', nodes: 'Nodes' }
let timer

async function draw() {
  const { hash } = location
  const asked = hash.split('/').slice(1).filter(Boolean).map(decodeURIComponent)
  const names = screens[asked[0]]?.[asked.length - 1] ? asked : ['topics']
  const [place, ...rest] = names
  const data = await api(names).catch((error) => error)
  if (hash !== location.hash) return
  const isKnown = !(data instanceof Error)
  const places = Object.entries(PLACES).map(([name, title]) => h('a', { href: `#/${name}`, 'aria-current': name === place && 'page' }, title))
  patch(document.body, [
    h('aside', h('div.brand', 'NSQ cluster'), h('nav', places, h('a', { href: '../ui/' }, 'bruit mesh'))),
    h(
      'main',
      h('header.title', h('h1', rest.join(' / ') || PLACES[place]), h('div.tools', isKnown && place === 'topics' && buttons(names, data))),
      data.message && h('ul.findings', h('li.bad', h('p', data.message))),
      isKnown && screens[place][rest.length](data),
    ),
  ])
  clearTimeout(timer)
  timer = setTimeout(draw, 5000)
}

addEventListener('hashchange', draw)
draw()
