// A topic's flow: from the hosts that publish, through routes and channels, to the consumers.

import { h } from './dom.js'
import { count, counted, rate, rateSum } from './format.js'
import { labelOf } from './live.js'
import { BACKLOG_MIN, sumOf } from './map/model.js'
import { isDead, isExchange, isTopic, link, panel, topicLink } from './parts.js'

/** Most boxes for hosts, for routes in each direction, and for channels. The largest are shown, and the others summed. */
const [HOSTS_MAX, ROUTES_MAX, CHANNELS_MAX] = [4, 5, 8]

const largestFirst = (all, size) => all.toSorted((one, other) => size(other) - size(one))

/** The routes that end at a topic, and those that begin there. */
const directed = (topic, routes) => Object.groupBy(routes, ({ target }) => (target === topic ? 'into' : 'from'))

/** The other topics in a flow, whose figures it needs. */
export function neighboursOf(topic, routes) {
  const { into = [], from = [] } = directed(topic, routes)
  const names = [...into.slice(0, ROUTES_MAX).map(({ source }) => source), ...from.slice(0, ROUTES_MAX).map(({ target }) => target)]
  return names.filter(isTopic)
}

const box = (look, title, ...lines) => h('div.box', { class: look }, h('b', title), lines.filter(Boolean).map((line) => h('span', line)))
const step = (text) => h('span.step', text)
const backlog = (waiting) => (waiting >= BACKLOG_MIN ? h('strong', `${count(waiting)} waiting`) : `${count(waiting)} waiting`)

/** The first of `rows` by themselves, and the others as one. */
function capped(rows, most, one, rest) {
  const shown = rows.length > most + 1 ? most : rows.length
  return [...rows.slice(0, shown).map(one), shown < rows.length && rest(rows.slice(shown))]
}

const tileOf = ({ tiles }, name) => (tiles && Object.hasOwn(tiles.queues, name) ? tiles.queues[name] : null)
const takesAll = ({ only, otherwise, binding }) => !only && !otherwise && !binding

/** A node counts what routes bring together with what is published. The rest is known only if each route takes all of its source. */
function directPublishes(topic, data, routes) {
  const brought = routes.map((route) => (takesAll(route) ? tileOf(data, route.source)?.per_s : null))
  const rest = brought.some((one) => one == null) ? null : topic.published_per_s - sumOf(brought, (one) => one)
  // The sources are measured a moment apart.
  const isNone = rest != null && rest <= 0.02 * topic.published_per_s
  return !isNone && h('li', box(rest == null && 'unknown', rest == null ? 'Publishers, if any' : 'Publishers'), step(rest == null ? 'unknown' : rateSum(data, rest)))
}

function publishers(topic, data, routes) {
  const perSecond = (node) => node.topic.published_per_s
  const all = data.nodes.filter((node) => node.topic && (perSecond(node) > 0 || node.topic.message_count > 0))
  const hosts = all.length > HOSTS_MAX + 1 ? largestFirst(all, perSecond) : all
  const silent = data.nodes.filter((node) => node.why)
  const row = (title, sum) => h('li', box(null, title), step(rateSum(data, sum)))
  return [
    routes.length > 0
      ? directPublishes(topic, data, routes)
      : capped(hosts, HOSTS_MAX, (node) => row(node.host, perSecond(node)), (rest) => row(counted(rest.length, 'more host'), sumOf(rest, perSecond))),
    silent.length > 0 && h('li', box('unknown', silent.length > 1 ? counted(silent.length, 'host') : silent[0].host, silent.length > 1 ? 'do not respond' : silent[0].why), step('unknown')),
  ]
}

/** The other end of a route. Its figures are those of that whole topic. */
function routedTopic(name, data, binding) {
  const tile = tileOf(data, name)
  const title = isTopic(name) ? topicLink(name) : labelOf(name)
  return box(tile?.waiting >= BACKLOG_MIN && 'warn', title, binding && h('code', binding), tile && `${rate(tile.per_s)} published`, tile?.waiting > 0 && backlog(tile.waiting))
}

/** Nodes do not count what meets a condition. */
const routeStep = ({ only, otherwise, binding }, perSecond) =>
  h('span.step.route', { title: only }, binding ? 'binding' : only || otherwise ? 'route: some' : `route${perSecond == null ? '' : ` ${rate(perSecond)}`}`)

/** The hosts at which a channel's messages wait. */
function whereWaiting({ places = [] }) {
  const hosts = [...Map.groupBy(places, ({ host }) => host)].map(([host, all]) => ({ host, waiting: sumOf(all, (one) => one.waiting) }))
  const [first, ...others] = largestFirst(hosts.filter(({ waiting }) => waiting > 0), ({ waiting }) => waiting)
  if (!first) return null
  return others.length === 0 ? `at ${first.host}` : `${count(first.waiting)} at ${first.host}, the rest at ${others.length > 1 ? counted(others.length, 'host') : others[0].host}`
}

/** A channel's consumers as `{ host, consumers, consumed_per_s }`. If they are too many to be listed, their nodes stand for them. */
function consumersOf({ places = [], clients = [], consumers }) {
  // A node runs one consumer for all its workers.
  const listed = clients.filter(({ address }) => !address.startsWith('pull:'))
  if (listed.length >= consumers) return listed.map(({ host, address, finished_per_s }) => ({ host: host || address, consumers: 1, consumed_per_s: finished_per_s }))
  return places.filter((place) => place.consumers > 0).map((place) => ({ ...place, host: `through ${place.host}` }))
}

function consumerHosts(channel, data) {
  if (channel.only_delays) return h('p.faint', 'expires into an exchange')
  const { consumers } = channel
  const hosts = largestFirst(consumersOf(channel), (one) => one.consumed_per_s ?? 0)
  const row = (title, all) =>
    h(
      'li',
      step(all.some((place) => place.consumed_per_s == null) ? 'unknown' : rateSum(data, sumOf(all, (place) => place.consumed_per_s))),
      box(null, title, counted(sumOf(all, (place) => place.consumers), 'consumer')),
    )
  const byHost = [...Map.groupBy(hosts, ({ host }) => host)]
  if (byHost.length === 0) return h('p.faint', consumers > 0 ? counted(consumers, 'consumer') : 'no consumer')
  return h('ul', capped(byHost, 2, ([host, all]) => row(host, all), (rest) => row(counted(rest.length, 'more host'), rest.flatMap(([, all]) => all))))
}

function channelRows(topic, data) {
  const row = (channel) => {
    const title = link(['topics', topic.topic, channel.channel], channel.channel)
    const look = channel.depth >= BACKLOG_MIN && !channel.only_delays && 'warn'
    return h(
      'li',
      { key: channel.channel },
      step(topic.paused && channel.in_per_s == null ? 'paused' : rateSum(data, channel.in_per_s ?? topic.published_per_s)),
      box(look, title, [channel.paused && 'paused, ', backlog(channel.depth)], look && whereWaiting(channel)),
      !isDead(channel) && consumerHosts(channel, data),
    )
  }
  // A small backlog must not make the rows change places all the time.
  const channels = largestFirst(topic.channels.filter((one) => !isDead(one) || one.dead_letters > 0), (one) => (one.depth >= BACKLOG_MIN ? one.depth : 0))
  const rest = (all) => h('li', step(''), box(null, counted(all.length + topic.channel_count - topic.channels.length, 'more channel'), `${count(sumOf(all, (one) => one.depth))} waiting`))
  return capped(channels, CHANNELS_MAX, row, rest)
}

/** Whether a flow has so many rows that it would push what follows it off the screen. */
export const isTall = (topic, routes) => topic.channels.filter((one) => !isDead(one)).length + routes.length > 3

export function flow(topic, data, routes) {
  const { into = [], from = [] } = directed(topic.topic, routes)
  const more = (rest) => h('li', box(null, counted(rest.length, 'more route')))
  const sources = [
    publishers(topic, data, into),
    capped(into, ROUTES_MAX - 1, (route) => h('li', routedTopic(route.source, data, route.binding), routeStep(route, tileOf(data, route.source)?.per_s)), more),
  ].flat(2)
  const targets = [
    channelRows(topic, data),
    capped(from, ROUTES_MAX - 1, (route) => h('li', routeStep(route, topic.published_per_s), routedTopic(route.target, data, route.binding)), more),
  ].flat(2)
  const column = (look, label, rows, empty) => (rows.some(Boolean) ? h(`ul.${look}`, { 'aria-label': label }, rows) : h(`p.faint.${look}`, empty))
  return panel(
    { title: 'Flow', note: 'from the hosts that take its messages to the consumers' },
    h(
      'div.flow',
      column('sources', 'Where messages come from', sources, 'No host has taken a message.'),
      box(`topic${topic.depth >= BACKLOG_MIN ? ' warn' : ''}`, labelOf(topic.topic), `${rateSum(data, topic.published_per_s)} published`, topic.paused && 'paused', topic.depth > 0 && backlog(topic.depth)),
      column('targets', 'Where messages go', targets, isExchange(topic.topic) ? 'Nothing is bound to it.' : 'There is no channel yet.'),
    ),
  )
}
