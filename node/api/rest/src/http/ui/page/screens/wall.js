// A screen for a TV: `#/wall?show=orders,orders/billing&map`. Its address says all, and it has nothing to click.

import { wideChart } from '../chart.js'
import { h } from '../dom.js'
import { clock, count, counted, exactly, rateSum } from '../format.js'
import { labelOf } from '../live.js'
import { drawing } from '../map/map.js'
import { hostStory, sumOf, survey } from '../map/model.js'
import { figures } from '../parts.js'
import { hasKeptToken, stored } from '../session.js'
import { overview, totals } from './overview.js'

/** As many tiles as a node answers for, and as many sentences as can be read from afar. */
const [TILES_MAX, TROUBLES_MAX] = [24, 3]
/** The findings that the story of the hosts tells more briefly. */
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

  draw(data, state, _set, _names, { parameters, goneSince }) {
    const { queues, hasMap } = wishes(parameters)
    const mesh = survey(data, hasMap ? state.states : null)
    const isShown = ({ at: [, topic, channel] }) => queues.length === 0 || queues.some((queue) => [topic, `${topic}/${channel}`].includes(queue) || (!channel && queue.startsWith(`${topic}/`)))
    const found = data.findings.filter((one) => (one.at[0] === 'mesh' ? !TOLD.includes(one.kind) : isShown(one)))
    const shown = queues.slice(0, TILES_MAX)
    const missing = data.tiles ? shown.filter((queue) => !data.tiles.queues[queue]) : []
    const troubles = [
      ...hostStory(mesh),
      ...found.map(({ gravity, what, says }) => ({ look: gravity, text: `${what} ${says.split(/(?<=\.) /)[0]}` })),
      ...missing.map((queue) => ({ look: 'warn', text: `${queue} is not found.` })),
    ]
    const across = Math.ceil(shown.length / Math.ceil(shown.length / (hasMap ? 6 : Math.ceil(Math.sqrt(2 * shown.length)))))
    return [
      goneSince ? stale(data, goneSince) : banner(troubles, data),
      queues.length === 0
        ? figures(totals(data).map((one) => ({ ...one, note: null })), 'totals')
        : h('div.tiles', { style: { '--across': across } }, shown.map((queue) => tile(queue, data, found))),
      hasMap && !data.who.team && drawing(mesh).picture,
      foot(data, queues.length - shown.length, hasMap, mistakes(parameters)),
    ]
  },
}

const stale = ({ host }, since) =>
  h('div.banner.stale', { role: 'status' }, h('h1', `Stale: these figures are from ${clock(since)}`), h('p', `${host} does not respond. Trying again.`))

function banner(troubles, { nodes }) {
  const worstFirst = troubles.toSorted((one, other) => (other.look === 'bad') - (one.look === 'bad'))
  if (worstFirst.length === 0) return h('div.banner', { role: 'status' }, h('h1', `No trouble · ${counted(nodes.length, 'node')}`))
  const [first, ...others] = worstFirst.slice(0, TROUBLES_MAX)
  const more = worstFirst.length > TROUBLES_MAX && ` (${count(worstFirst.length - TROUBLES_MAX)} more)`
  return h('div.banner', { role: 'status', class: first.look }, h('h1', first.text), others.map(({ text }, at) => h('p', text, at === others.length - 1 && more)))
}

/** The count of a queue's day. A node's counters end with its process, so the browser remembers each that it has seen. */
function today(queue, { counts }, day) {
  const memory = stored('localStorage', `count ${queue}`)
  const before = memory.get()
  const all = before?.day === day ? { ...before.counts } : {}
  const risen = Object.entries(counts).filter(([counter, messages]) => messages > (all[counter] ?? 0))
  Object.assign(all, Object.fromEntries(risen))
  if (risen.length > 0) memory.set({ day, counts: all })
  return sumOf(Object.values(all), (messages) => messages)
}

function tile(queue, data, found) {
  const { queues = {}, since_ms: day, counted_from_ms: from = Infinity } = data.tiles ?? {}
  const own = queues[queue]
  const [topic, channel] = queue.split('/')
  if (!own) return h('section.tile', { key: queue }, h('h2', queue), h('p.absent', 'No node that responds has this.'))

  const atLeast = (isPart, text) => (isPart && text !== '–' ? `≥ ${text}` : text)
  const isPart = from > day
  const look = found.find(({ at }) => at[1] === topic && (!channel || at[2] === channel))?.gravity
  const figure = (name, value, className) => h('div', { class: className }, h('dt', name), h('dd', value))
  return h(
    'section.tile',
    { key: queue, class: look },
    h('h2', queue.replace(topic, labelOf)),
    h(
      'dl',
      figure(isPart ? 'today, partial' : 'today', atLeast(isPart, exactly(today(queue, own, day))), 'today'),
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
