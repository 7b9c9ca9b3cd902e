// Numbers as operators read them: exact while they are short, three digits and a unit afterwards.

const exact = new Intl.NumberFormat('en')

/** 9,412 · 48.2 k · 1.24 M */
export function count(n) {
  if (Math.abs(n) < 10_000) return exact.format(Math.round(n))
  const [by, unit] = Math.abs(n) < 999_500 ? [1e3, 'k'] : Math.abs(n) < 999.5e6 ? [1e6, 'M'] : [1e9, 'G']
  return `${(n / by).toPrecision(3)} ${unit}`
}

/** 1,204,812 */
export const exactly = (n) => exact.format(n)

/** 1 topic · 4,812 topics */
export const counted = (n, noun) => `${count(n)} ${noun}${n === 1 ? '' : 's'}`

/** 48,213 messages, before and after something is done to them */
export const countedExactly = (n, noun) => `${exactly(n)} ${noun}${n === 1 ? '' : 's'}`

/** 4,812/s */
export const rate = (n) => `${n > 0 && n < 9.95 ? n.toFixed(1) : count(n)}/s`

/** A sum of rates or of counts. If it lacks a node's part, a 0 says nothing, and is not shown. */
export const rateSum = ({ chart }, n) => (n === 0 && chart.lacks_rates ? '–' : rate(n))
export const countSum = ({ chart }, n) => (n === 0 && chart.lacks_counts ? '–' : count(n))

/** +312/s, for changes */
export const change = (n) => `${n < 0 ? '−' : '+'}${rate(Math.abs(n))}`

/** What a number does that has this change; `null` if the node cannot tell yet. */
export const trend = (n) => (n == null ? 'change not known yet' : Math.abs(n) < 0.1 ? 'steady' : change(n))

/** Seconds: 180 ms · 4.2 s · 6 min 12 s · 21 min · 3 h 4 min · 2 days */
export function span(s) {
  if (s <= 0) return '0 s'
  if (s < 0.001) return `${Math.round(s * 1e6)} µs`
  const short = (n) => (n < 9.95 ? n.toFixed(1) : Math.round(n))
  if (s < 1) return `${short(s * 1000)} ms`
  if (s < 60) return `${short(s)} s`
  if (s < 600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`
  if (s < 3600) return `${Math.floor(s / 60)} min`
  if (s < 36_000) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`
  if (s < 172_800) return `${Math.floor(s / 3600)} h`
  return `${Math.round(s / 86_400)} days`
}

/** 1.4 GB */
export function bytes(n) {
  const step = Math.min(4, Math.floor(Math.log10(Math.max(n, 1)) / 3))
  return `${Number((n / 1000 ** step).toPrecision(3))} ${['B', 'KB', 'MB', 'GB', 'TB'][step]}`
}

/** 12:04:31, by the clock of whoever looks */
export const clock = (ms) => new Date(ms).toLocaleTimeString('en-GB')

/** 12:04:31 today, 24 Dec 12:04:31 on other days */
export function dated(ms) {
  const day = (date) => date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })
  return day(new Date(ms)) === day(new Date()) ? clock(ms) : `${day(new Date(ms))} ${clock(ms)}`
}
