// Charts as SVG paths that stretch with their box; words and numbers around them are HTML, so they never do.
// Each quantity has one look everywhere: published (in), finished (out), waiting or retried (wait), died (bad).

import { h } from './dom.js'
import { clock, count, rate } from './format.js'
import { panel } from './parts.js'

/** The least round number that is not below `n`. */
function ceiling(n) {
  const step = 10 ** Math.floor(Math.log10(Math.max(n, 1)))
  return [1, 1.2, 1.6, 2, 2.4, 3, 4, 5, 6, 7, 8, 10].find((round) => round * step >= n) * step
}

/** 1.20 M is 1.2 M on an axis. */
const short = (text) => text.replace(/(\.\d*?)0+(?= )/, '$1').replace('. ', ' ')
const picture = (length, ...paths) =>
  h('svg', { viewBox: `0 0 ${length - 1} 100`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, paths)

/** How often nodes measure. */
const STEP_MS = 10_000
/** How many points a chart has. */
const LENGTHS = { '10m': 60, '1h': 120, '1d': 288 }

/**
 * The points of a series: `{ at, value, isPart }`. If no neighbour has kept a node's charts, a sum from before its restart is only a
 * part of the truth. If that part is 0, nothing is known, and the value is `null`. A depth ends with what waits now.
 */
function points(values, { pace_ms, until_ms, since_ms = 0, whole_from_ms = 0, lacks_counts }, isDepth) {
  return values.map((value, at) => {
    const back = values.length - 1 - at
    const begins = until_ms - (back === 0 ? STEP_MS : (back + 1) * pace_ms)
    const isPart = back === 0 && isDepth ? Boolean(lacks_counts) : begins < Math.max(since_ms, whole_from_ms)
    return { at, isPart, value: isPart && value === 0 ? null : value }
  })
}

/** A line through what is known, a dashed one through what is known in part, and gaps. */
function paths(all, top, look, isFilled) {
  const line = (has) => {
    const step = ({ at, value }) => `${at > 0 && has(all[at - 1]) ? 'L' : 'M'}${at} ${(100 - (100 * value) / top).toFixed(1)}h0`
    return all.filter(has).map(step).join('')
  }
  const whole = all.filter((point) => !point.isPart)
  const solid = line((point) => !point.isPart)
  return [
    isFilled && whole.length > 0 && h('path', { class: `area ${look}`, d: `${solid}V100H${whole[0].at}Z` }),
    h('path', { class: `line part ${look}`, d: line(({ at, value, isPart }) => value != null && (isPart || at === whole[0].at)) }),
    h('path', { class: `line ${look}`, d: solid }),
  ]
}

/** A row's last ten minutes. What stays far below `least` is drawn flat: small numbers always tremble. */
export const spark = (values, look, axis, least = 0) => {
  if (values.length === 0) return null
  const top = Math.max(1, least, ...values) * 1.1
  return h('span.spark', picture(values.length, paths(points(values, axis, look === 'wait'), top, look, true)))
}

/** A chart of a rate that fills its box, for the wall. */
export function wideChart(values, look, axis) {
  const all = values.length > 0 ? values : Array(LENGTHS[axis.range]).fill(0)
  const top = ceiling(Math.max(...all) * 1.13)
  return h('div.plot', h('i.rule'), picture(all.length, paths(points(all, axis, false), top, look, true)), h('small', short(rate(top))))
}

const looks = { Published: 'in', Finished: 'out', Waiting: 'wait', Retried: 'wait', Died: 'bad' }

/**
 * A panel with a chart of a few quantities, `{ Published: values }`, of which the first is filled. The legends of all
 * charts of a screen show the values of the moment under the pointer, so no box hides the lines.
 */
export function charted(quantities, { chart: axis }, { hover }, set, height = 148) {
  const { range, pace_ms, until_ms } = axis
  const length = LENGTHS[range]
  const names = Object.keys(quantities)
  // Nothing is kept of what never moved.
  const series = names.map((name) => ({ name, look: looks[name], values: quantities[name].length > 0 ? quantities[name] : Array(length).fill(0) }))
  const show = names[0] === 'Waiting' ? count : rate
  const onhover = (index) => index !== hover && set({ hover: index })
  const most = Math.max(...series.flatMap((one) => one.values))
  const top = most > 0 ? ceiling(most * 1.13) : 10
  const at = Math.min(hover ?? length, length - 1)
  const known = series.map((one) => points(one.values, axis, show === count))
  const legend = ({ value, isPart }) => (value == null ? '–' : `${isPart ? '≥ ' : ''}${show(value)}`)
  const when = (i) => until_ms - (length - 1 - i) * pace_ms
  const move = (event) => {
    const box = event.currentTarget.getBoundingClientRect()
    onhover(Math.round(Math.max(0, Math.min(1, (event.clientX - box.left) / box.width)) * (length - 1)))
  }
  const chart = h(
    'figure.chart',
    { 'aria-label': `Messages ${names.join(' and ').toLowerCase()}` },
    h(
      'figcaption',
      series.map((one, i) => h('span', { class: `key ${one.look}` }, one.name, ' ', h('b', legend(known[i][at])))),
      h('time', hover == null ? 'now' : clock(when(at))),
    ),
    h(
      'div.plot',
      { style: { height: `${height}px` }, onpointermove: move, onpointerleave: () => onhover(null) },
      [1, 0.5, 0].map((part) => h('i.rule', { style: { top: `${100 - part * 100}%` } })),
      picture(length, series.map((one, i) => paths(known[i], top, one.look, i === 0))),
      // Half a message would be labelled like a whole one.
      [1, 0.5].filter((part) => part === 1 || show === rate || top > 10 || top % 2 === 0).map((part) => h('small', { style: { top: `${100 - part * 100}%` } }, short(show(top * part)))),
      hover != null && h('i.cursor', { style: { left: `${(100 * at) / (length - 1)}%` } }),
    ),
    h(
      'div.times',
      [0, 0.25, 0.5, 0.75, 1].map((part) => h('span', clock(when(Math.round(part * (length - 1)))).slice(0, 5))),
    ),
  )
  return panel({}, chart)
}
