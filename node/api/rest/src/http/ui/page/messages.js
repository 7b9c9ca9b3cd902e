// Messages as screens show them, and what some of them have in common.

import { h } from './dom.js'
import { bytes } from './format.js'

/** Most characters of a body that are shown, and most bytes if it is no text. */
const [CHARACTERS, BYTES] = [65_536, 4096]

/** Deeper JSON is shown as it came: indenting it would take far more room than the text has. */
const DEEP = 50

/** A message. Of a body that was cut, the beginning is there; what can be read in a body that is no text often says what it is. */
export function read({ id, timestamp, body, body_base64, size, ...more }) {
  const binary = body == null ? atob(body_base64) : null
  const text = body ?? binary.slice(0, BYTES).replace(/[^ -~]+/g, '·')
  const length = size ?? binary?.length ?? new TextEncoder().encode(body).length
  const cut = size != null || (binary ? binary.length > BYTES : body.length > CHARACTERS)
  return { ...more, id, at: timestamp / 1e6, text, pieces: binary ? null : pieces(text), binary, length, cut }
}

/**
 * The pieces of a JSON text as they are written: a name with its colon, a value, or a sign. `null` if it is none. Reading the
 * values would change them: a browser makes 1234567890123456800 of 1234567890123456789, and 10 of 10.0.
 */
function pieces(text) {
  if (!/^\s*[[{]/.test(text)) return null
  try {
    JSON.parse(text)
  } catch {
    return null
  }
  const all = text.match(/"(?:[^"\\]|\\.)*"(?:\s*:)?|[{}[\],]|[^\s"{}[\],:]+/g)
  let depth = 0
  return all.every((piece) => (depth += step(piece)) <= DEEP) ? all : null
}

const isName = (piece) => piece.startsWith('"') && piece.endsWith(':')
const step = (piece) => ('{['.includes(piece) ? 1 : '}]'.includes(piece) ? -1 : 0)
/** What a string or a name says. */
const said = (piece) => (piece.startsWith('"') ? JSON.parse(piece.replace(/\s*:$/, '')) : piece)

/** The headers of a message, a line each, or nothing if it has none. */
export function headerLines({ headers, headers_base64 }) {
  const binary = Object.entries(headers_base64 ?? {}).map(([name, value]) => [name, `${value} (base64)`])
  const all = [...Object.entries(headers ?? {}), ...binary]
  return all.length > 0 && h('pre.headers', { tabindex: '0' }, all.map(([name, value]) => [h('i', `${name}:`), ` ${value}\n`]))
}

/** A body over several lines, names of fields in the background. */
export function whole({ text, pieces, binary, cut }) {
  if (binary) return dump(binary.slice(0, BYTES))
  if (cut || !pieces) return text.slice(0, CHARACTERS)
  const lines = []
  let [depth, before] = [0, '']
  for (const piece of pieces) {
    const by = step(piece)
    if (by < 0) depth -= 1
    const isEmpty = by < 0 && step(before) > 0
    if (before && !isEmpty && piece !== ',' && !isName(before)) lines.push(`\n${'  '.repeat(depth)}`)
    if (isName(before)) lines.push(' ')
    if (by > 0) depth += 1
    lines.push(isName(piece) ? h('i', piece) : piece)
    before = piece
  }
  return lines
}

/** The beginning of a body on one line, names of fields in the background. */
export function brief({ text, pieces }) {
  if (!pieces) return text.slice(0, 300)
  const line = []
  for (const piece of pieces) {
    if (line.length >= 40) break
    if (isName(piece)) line.push(h('i', said(piece)))
    else if (!'{}[],'.includes(piece)) line.push(`${typeof line.at(-1) === 'string' ? ' ' : ''}${said(piece).slice(0, 300)}`)
  }
  return line
}

/** How long a body is, and whether that is more than is shown. */
export const size = ({ length, cut }) => `${bytes(length)}${cut ? ', the beginning' : ''}`

/** Eight bytes a line, as numbers and as text. */
const dump = (binary) =>
  binary
    .match(/[^]{1,8}/g)
    .map((line) => `${[...line].map((one) => one.charCodeAt(0).toString(16).padStart(2, '0')).join(' ').padEnd(25)}${line.replace(/[^ -~]/g, '·')}`)
    .join('\n')

/** Most fields of a message that are compared, and least share of messages that have something in common. */
const [FIELDS, COMMON] = [100, 0.5]

/** The fields of a message, those of fields too, each as `"name": value` is written, without spaces between. */
function fields({ pieces }) {
  const found = new Set()
  let name = null
  for (const piece of pieces ?? []) {
    if (found.size >= FIELDS) break
    if (name && !'{['.includes(piece)) found.add(name + piece)
    name = isName(piece) ? piece.replace(/\s*:$/, ':') : null
  }
  return found
}

function shares(all) {
  const counts = new Map()
  for (const fields of all) for (const field of fields) counts.set(field, (counts.get(field) ?? 0) + 1)
  return (field) => (counts.get(field) ?? 0) / Math.max(1, all.length)
}

/** How a field stands in a body, so that a search finds it there: a number with what ends it, or 5 would be found in 55. */
function written(name, value, body) {
  for (const colon of [':', ': ']) {
    const text = name + colon + value
    const at = body.indexOf(text)
    if (at >= 0) return value.startsWith('"') ? text : body.slice(at, at + text.length + 1)
  }
  return null
}

/**
 * The field values that most of `messages` share and `others` do not, up to three: `{ name, value, text, count }`, where `text`
 * finds them in a body.
 */
export function common(messages, others) {
  const all = messages.map(fields)
  const [here, there] = [shares(all), shares(others.map(fields))]
  return [...new Set(all.flatMap((fields) => [...fields]))]
    .map((field) => ({ field, more: here(field) - there(field) }))
    .filter(({ field, more }) => here(field) >= COMMON && more >= COMMON / 2)
    .toSorted((one, other) => other.more - one.more)
    .slice(0, 3)
    .flatMap(({ field }) => {
      const bare = /^"(?:[^"\\]|\\.)*"/.exec(field)[0]
      const value = field.slice(bare.length + 1)
      const text = written(bare, value, messages[all.findIndex((fields) => fields.has(field))].text)
      return text ? [{ name: said(bare), value: said(value), text, count: messages.filter((one) => one.text.includes(text)).length }] : []
    })
}
