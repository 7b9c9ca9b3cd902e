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
const line = (values, top, first) =>
  'M' + values.slice(first).map((value, i) => `${first + i} ${(100 - (100 * value) / top).toFixed(1)}`).join('L')
const area = (values, top, first) => `${line(values, top, first)}L${values.length - 1} 100L${first} 100Z`
const picture = (length, ...paths) =>
  h('svg', { viewBox: `0 0 ${length - 1} 100`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, paths)

/** The first of `length` points that is known: before it, no node ran. */
const known = (length, { pace_ms, until_ms, since_ms = 0 }) =>
  Math.max(0, Math.min(length - 1, length - 1 - Math.floor((until_ms - since_ms) / pace_ms)))

/** A row's last ten minutes. What stays far below `least` is drawn flat: small numbers always tremble. */
export const spark = (values, look, axis, least = 0) => {
  if (values.length === 0) return null
  const [top, first] = [Math.max(1, least, ...values) * 1.1, known(values.length, axis)]
  return h(
    'span',
    { class: `spark ${look}` },
    picture(values.length, h('path.area', { d: area(values, top, first) }), h('path.line', { d: line(values, top, first) })),
  )
}

const looks = { Published: 'in', Finished: 'out', Waiting: 'wait', Retried: 'wait', Died: 'bad' }

/**
 * A panel with a chart of a few quantities, `{ Published: values }`, of which the first is filled. The legends of all
 * charts of a screen show the values of the moment under the pointer, so no box hides the lines.
 */
export function charted(quantities, { chart: { range, pace_ms, until_ms, since_ms } }, { hover }, set, height = 148) {
  const length = { '10m': 60, '1h': 120, '1d': 288 }[range]
  const names = Object.keys(quantities)
  // Nothing is kept of what never moved.
  const series = names.map((name) => ({ name, look: looks[name], values: quantities[name].length > 0 ? quantities[name] : Array(length).fill(0) }))
  const show = names[0] === 'Waiting' ? count : rate
  const onhover = (index) => index !== hover && set({ hover: index })
  const most = Math.max(...series.flatMap((one) => one.values))
  const top = most > 0 ? ceiling(most * 1.13) : 10
  const at = hover ?? length - 1
  const first = known(length, { pace_ms, until_ms, since_ms })
  const when = (i) => until_ms - (length - 1 - i) * pace_ms
  const move = (event) => {
    const box = event.currentTarget.getBoundingClientRect()
    onhover(Math.round(((event.clientX - box.left) / box.width) * (length - 1)))
  }
  const chart = h(
    'figure.chart',
    { 'aria-label': `Messages ${names.join(' and ').toLowerCase()}` },
    h(
      'figcaption',
      series.map((one) => h('span', { class: `key ${one.look}` }, one.name, ' ', h('b', at < first || until_ms < since_ms ? '–' : show(one.values[at])))),
      h('time', hover == null ? 'now' : clock(when(at))),
    ),
    h(
      'div.plot',
      { style: { height: `${height}px` }, onpointermove: move, onpointerleave: () => onhover(null) },
      [1, 0.5, 0].map((part) => h('i.rule', { style: { top: `${100 - part * 100}%` } })),
      picture(
        length,
        series.map((one, i) => [
          i === 0 && h('path', { class: `area ${one.look}`, d: area(one.values, top, first) }),
          h('path', { class: `line ${one.look}`, d: line(one.values, top, first) }),
        ]),
      ),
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
