// Messages of a topic as they come, a few a second however many there are. Looking takes nothing from consumers.

import { h } from './dom.js'
import { clock, count } from './format.js'
import { ask, isDenied, query } from './live.js'
import { brief, headerLines, read, size, whole } from './messages.js'
import { button, icon, panel, search } from './parts.js'

const EVERY = 1000
/** Most messages of a look on average, most that are kept, and most bytes of each. */
const [NEW, KEPT, CUT] = [20, 200, 65_536]

const fresh = { topic: null, messages: [], paused: false, filter: '', open: null, seen: 0, passed: 0, refused: null, hint: null }
let tail = fresh
let after = null
/** How many the next look may bring. Quiet looks save up for a burst, as from a node that was cut off. */
let allowance = KEPT
let timer = null
let round = 0

const change = (set, changes) => {
  tail = { ...tail, ...changes }
  set({})
}

/** Looks again and again while the topic is on the screen. */
async function look(set) {
  clearTimeout(timer)
  const mine = (round += 1)
  const { topic, filter } = tail
  if (!topic || tail.paused) return
  if (!document.hidden) {
    try {
      const wanted = { topic, filter, cut: CUT, last: after == null ? 40 : allowance, after }
      const found = await ask(`../mesh/messages?${query(wanted)}`)
      if (mine !== round) return
      const first = after == null
      after = found.after
      const came = found.messages.map(read).reverse()
      allowance = first ? KEPT : Math.min(allowance - came.length + NEW, KEPT)
      change(set, {
        refused: null,
        hint: found.hint,
        messages: [...came, ...tail.messages].slice(0, KEPT),
        // Half of what was before is forgotten, so that the share follows the traffic.
        seen: tail.seen / 2 + came.length,
        passed: first ? 0 : tail.passed / 2 + came.length + found.skipped,
      })
    } catch (error) {
      if (mine !== round) return
      if (error.status === 404) after = null
      else if (isDenied(error)) change(set, { messages: [], refused: 'Your token may not read the messages of this topic.' })
      else change(set, { refused: error.status === 400 ? error.message : null })
    }
  }
  timer = setTimeout(look, EVERY, set)
}

/** Ends the tail when another screen comes. */
export function leave() {
  clearTimeout(timer)
  round += 1
  tail = fresh
  after = null
}

export const toggle = (set) => {
  if (!tail.topic) return false
  change(set, { paused: !tail.paused })
  look(set)
  return true
}

export function liveTail(topic, set) {
  if (tail.topic !== topic) {
    leave()
    tail = { ...fresh, topic }
    look(set)
  }
  const { messages, paused, filter, open, refused, hint, seen, passed } = tail
  const share = seen > 0 ? Math.round(passed / seen) : 1
  const find = ({ target }) => {
    after = null
    change(set, { filter: target.value, messages: [], seen: 0, passed: 0, hint: null })
    look(set)
  }
  return panel(
    {
      title: 'Live tail',
      note: paused ? 'paused' : share > 1 && !filter ? `shows 1 in ${count(share)}` : '',
      class: 'tail',
      tools: [button([icon(paused ? 'play' : 'pause'), paused ? 'Go on' : 'Pause'], () => toggle(set), { 'aria-keyshortcuts': 'Space' })],
    },
    search({ placeholder: 'Filter: Lyon, or items > 3', 'aria-label': 'Filter messages', value: filter, oninput: find }),
    h(
      'ol',
      { tabindex: '0', 'aria-label': 'Messages' },
      messages.map((one) =>
        h(
          'li',
          { key: one.id, class: open === one.id && 'open' },
          h(
            'button',
            { type: 'button', 'aria-expanded': String(open === one.id), onclick: () => change(set, { open: open === one.id ? null : one.id }) },
            h('time', clock(one.at)),
            h('code', brief(one)),
          ),
          open === one.id &&
            h('div', headerLines(one), h('pre', whole(one)), h('p.note', `${one.id} · ${size(one)}`)),
        ),
      ),
      messages.length === 0 &&
        h('li.empty', refused ?? (hint ? `Hint: ${hint}.` : filter ? `No message with “${filter}” among the latest.` : 'Waiting for the next message…')),
    ),
  )
}
