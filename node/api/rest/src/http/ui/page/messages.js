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

/** A name that can stand in a condition as it is, and the longest value that is offered as one. */
const [PLAIN_NAME, VALUE_MAX] = [/^[\p{L}\p{N}_.:@$/-]+$/u, 200]

/** The values of a message's fields, those of fields too, by their JSON pointers. As in conditions, `null` is none, and 2 is "2". */
function fields({ pieces }) {
  const found = new Map()
  // The name or the index at each level.
  const path = []
  for (const piece of pieces ?? []) {
    if (found.size >= FIELDS) break
    if (isName(piece)) path[path.length - 1] = said(piece)
    else if (step(piece) > 0) path.push(piece === '[' ? 0 : '')
    else if (step(piece) < 0) path.pop()
    else if (piece === ',' && typeof path.at(-1) === 'number') path[path.length - 1] += 1
    else if (piece !== ',' && piece !== 'null' && path.every((name) => PLAIN_NAME.test(name))) {
      const pointer = path.map((name) => `/${String(name).replaceAll('/', '~1')}`).join('')
      if (!found.has(pointer)) found.set(pointer, said(piece))
    }
  }
  return found
}

/** Even in quotes, conditions are cut at `&&`, and a `*` is refused. */
const isOffered = (value) => value.length <= VALUE_MAX && !/&&|\*/.test(value)

/** The condition that a field has a value. Nodes read escapes only after `where`. */
function condition(pointer, value) {
  const written = /^[\w.-]+$/.test(value) ? value : JSON.stringify(value)
  return `${written.includes('\\') ? 'where ' : ''}json:${pointer} = ${written}`
}

/** The messages that have each value, by the condition that selects them. */
function byValue(messages) {
  const groups = new Map()
  for (const message of messages) {
    for (const [pointer, value] of fields(message)) {
      if (!isOffered(value)) continue
      const only = condition(pointer, value)
      if (!groups.has(only)) groups.set(only, { name: pointer.slice(1).replaceAll('/', '.').replaceAll('~1', '/'), value, only, messages: [] })
      groups.get(only).messages.push(message)
    }
  }
  return groups
}

/**
 * The field values that most of `messages` share and `others` do not, up to three: `{ name, value, only, messages }`, where `only`
 * is the condition by which nodes select them.
 */
export function common(messages, others) {
  const there = byValue(others)
  const share = (group, all) => (group?.messages.length ?? 0) / Math.max(1, all.length)
  const more = (group) => share(group, messages) - share(there.get(group.only), others)
  return [...byValue(messages).values()]
    .filter((group) => share(group, messages) >= COMMON && more(group) >= COMMON / 2)
    .toSorted((one, other) => more(other) - more(one))
    .slice(0, 3)
}
