// A screen for a TV: `#/wall?show=orders,orders/billing&map`. Its address says all, and it has nothing to click.

import { wideChart } from '../chart.js'
import { h } from '../dom.js'
import { clock, count, counted, exactly, rateSum } from '../format.js'
import { labelOf } from '../live.js'
import { drawing } from '../map/map.js'
import { absence, hostStory, isAway, sumOf, survey } from '../map/model.js'
import { figures } from '../parts.js'
import { hasKeptToken } from '../session.js'
import { overview, totals } from './overview.js'

/** As many tiles as a node answers for, and as many sentences as can be read from afar. */
const [TILES_MAX, TROUBLES_MAX] = [24, 3]
/** The findings that the story of a host's absence tells more briefly. */
const TOLD = ['down', 'stopped']

const RANGES = { '10m': '10 minutes', '1h': 'one hour', '1d': 'one day' }

/** What the address has that means nothing. */
const mistakes = (parameters) =>
  [...parameters].filter(([name, value]) => (name === 'range' ? !Object.hasOwn(RANGES, value) : !['show', 'map', 'theme'].includes(name))).map(([name]) => name)

const wishes = (parameters) => ({
  queues: [...new Set(parameters.getAll('show').flatMap((list) => list.split(',')).map((name) => name.trim()).filter(Boolean))],
  hasMap: parameters.has('map') && !['false', '0', 'no'].includes(parameters.get('map')),
})

export const wall = {
  ask(state, _, parameters) {
    const { queues, hasMap } = wishes(parameters)
    const tiles = { queues: queues.slice(0, TILES_MAX).join(','), since: new Date().setHours(0, 0, 0, 0) }
    return { ...(queues.length > 0 ? tiles : overview.ask()), links: hasMap && 1, range: parameters.get('range') ?? state.range }
  },

  hasMap: (parameters) => wishes(parameters).hasMap,

  draw(data, state, set, _names, { parameters, goneSince }) {
    const { queues, hasMap } = wishes(parameters)
    const mesh = survey(data, hasMap ? state.states : null, set)
    const isShown = ({ at: [, topic, channel] }) => queues.length === 0 || queues.some((queue) => [topic, `${topic}/${channel}`].includes(queue) || (!channel && queue.startsWith(`${topic}/`)))
    const found = data.findings.filter((one) => one.at[0] === 'mesh' || isShown(one))
    const shown = queues.slice(0, TILES_MAX)
    const missing = data.tiles ? shown.filter((queue) => !tileOf(data, queue)) : []
    const notes = [...hostStory(mesh).filter(({ look }) => !look).map(({ text }) => text), ...missing.map((queue) => `${queue} is not found.`)]
    const across = Math.ceil(shown.length / Math.ceil(shown.length / (hasMap ? 6 : Math.ceil(Math.sqrt(2 * shown.length)))))
    return [
      goneSince ? stale(data, goneSince) : banner(found, notes, mesh, data),
      queues.length === 0
        ? figures(totals(data).map((one) => ({ ...one, note: null })), 'totals')
        : h('div.tiles', { class: shown.length > across && 'rows', style: { '--across': across } }, shown.map((queue) => tile(queue, data, found))),
      hasMap && !data.who.team && drawing(mesh).picture,
      foot(data, queues.length - shown.length, hasMap, mistakes(parameters)),
    ]
  },
}

const stale = ({ host }, since) =>
  h('div.banner.stale', { role: 'status' }, h('h1', `Stale: these figures are from ${clock(since)}`), h('p', `${host} does not respond. Trying again.`))

/** Only findings colour the bar, and the worst come first. `notes` say what is unusual and no trouble. */
function banner(findings, notes, { hosts }, { nodes, unanswered }) {
  const briefly = ({ kind, at, what, says }) => {
    const host = TOLD.includes(kind) && hosts.find((one) => one.id === at[1] && isAway(one))
    return host ? absence(host) : `${what} ${says.split(/(?<=\.) /)[0]}`
  }
  const calm = unanswered.length > 0 ? `No trouble known · ${count(nodes.length - unanswered.length)} of ${counted(nodes.length, 'node')}` : `No trouble · ${counted(nodes.length, 'node')}`
  const lines = [...(findings.length > 0 ? findings.map(briefly) : [calm]), ...notes]
  const [first, ...others] = lines.slice(0, TROUBLES_MAX)
  const more = lines.length > TROUBLES_MAX && ` (${count(lines.length - TROUBLES_MAX)} more)`
  return h('div.banner', { role: 'status', class: findings[0]?.gravity }, h('h1', first), others.map((text, at) => h('p', text, at === others.length - 1 && more)))
}

/** A queue may have a name that every object has, such as `toString`. */
const tileOf = ({ tiles }, queue) => (tiles && Object.hasOwn(tiles.queues, queue) ? tiles.queues[queue] : null)

/** So many of a topic's last letters stay with the channel where a tile has no room for the whole name. */
const TAIL = 8

function title(queue) {
  const [topic, channel] = queue.split('/')
  const letters = [...labelOf(topic)]
  const [head, tail] = [letters.slice(0, -TAIL).join(''), letters.slice(-TAIL).join('') + (channel == null ? '' : `/${channel}`)]
  return h('h2', { style: { '--letters': head.length + tail.length } }, h('span', head), h('span', tail))
}

function tile(queue, data, found) {
  const own = tileOf(data, queue)
  const [topic, channel] = queue.split('/')
  if (!own) return h('section.tile', { key: queue }, title(queue), h('p.absent', 'No node that responds has this.'))

  const atLeast = (isPart, text) => (isPart && text !== '–' ? `≥ ${text}` : text)
  const isPart = data.tiles.counted_from_ms > data.tiles.since_ms
  const today = sumOf(Object.values(own.counts), (messages) => messages)
  const look = found.find(({ at }) => at[0] !== 'mesh' && at[1] === topic && (!channel || at[2] === channel))?.gravity
  const figure = (name, value, className) => h('div', { class: className }, h('dt', name), h('dd', value))
  return h(
    'section.tile',
    { key: queue, class: look },
    title(queue),
    h(
      'dl',
      figure(isPart ? 'today, partial' : 'today', atLeast(isPart, exactly(today)), 'today'),
      figure(channel ? 'finished' : 'published', atLeast(data.chart.lacks_rates, rateSum(data, own.per_s))),
      figure('waiting', atLeast(data.chart.lacks_counts, count(own.waiting)), look),
    ),
    wideChart(own.rates, channel ? 'out' : 'in', data.chart),
  )
}

const foot = ({ host, who, now_ms: now, chart }, left, hasMap, ignored) =>
  h(
    'footer',
    [
      `As ${host} sees it at ${clock(now)}`,
      `charts: ${RANGES[chart.range]}`,
      ignored.length > 0 && `not understood: ${ignored.join(', ')}. Write show=TOPIC,TOPIC/CHANNEL, map, and range=10m, 1h or 1d`,
      left > 0 && `${count(left)} more queues do not fit`,
      hasMap && who.team && 'the map needs a token with the scope read',
      who.known && !(who.reads_only && hasKeptToken()) && 'signed in for 12 hours at most: sign in from this tab with a read-only token to stay',
    ]
      .filter(Boolean)
      .join(' · '),
  )
