// One box for "where is this message?". The search is part of the address, so it can be passed on as a link.

import { aimed, quoted, written } from '../confirm.js'
import { h } from '../dom.js'
import { count, counted, dated } from '../format.js'
import { cancelling } from '../history.js'
import { ask, query } from '../live.js'
import { brief, headerLines, read, size, whole } from '../messages.js'
import { address, badge, button, facts, heading, isExchange, link, may, panel, search, table, topicLink } from '../parts.js'

/** Most messages that are shown, and how long the nodes may take for one part of a search. */
const [FOUND_MAX, PART] = [50, 30_000]

/** The search that is shown. It goes on only while it is this one. */
let current = null

/** Asks for one part after the other, and draws each. */
async function begin(pattern, sought, set) {
  const mine = (current = { pattern, sought, messages: [], missing: [], gone: {}, searched: 0, isRunning: true })
  try {
    for (let after = ''; after != null && current === mine; ) {
      const part = await ask(`../messages/find?${query({ pattern, q: sought, n: FOUND_MAX, after })}`, { signal: AbortSignal.timeout(PART) })
      const all = [...mine.messages, ...part.messages.map(read)].toSorted((one, other) => one.at - other.at)
      const more = part.more || all.length > FOUND_MAX
      Object.assign(mine, { messages: all.slice(-FOUND_MAX), more, only: part.only, hint: part.hint, searched: mine.searched + part.searched })
      Object.assign(mine.gone, part.gone)
      mine.missing.push(...part.missing)
      if (part.oldest_ms != null) mine.oldest = Math.min(mine.oldest ?? Infinity, part.oldest_ms)
      after = more ? null : part.after
      set({})
    }
  } catch (error) {
    mine.refused = error.status === 404 && pattern.includes('*') ? `No topic that you may read matches “${pattern}”.` : error.message
  }
  mine.isRunning = false
  set({})
}

export const stopSearching = () => (current = null)

export const find = {
  ask: () => ({}),

  draw(data, _, set, [pattern = '*', sought], tools) {
    if (sought && (current?.pattern !== pattern || current.sought !== sought)) begin(pattern, sought, set)
    const again = { ...tools, refresh: () => begin(pattern, sought, set) }
    return [
      heading('Find messages'),
      panel({}, searchForm(pattern, sought, again.refresh)),
      sought && [reach(current, tools.at), current.hint && !current.messages.length && h('p.note', `Hint: ${current.hint}.`), current.messages.map((one) => story(one, data, again))],
    ].flat(2).filter(Boolean)
  },
}

/** The fields keep what is typed while the screen is drawn again, and are made anew for another search. */
const searchForm = (pattern, sought, again) =>
  h(
    'form.seeking',
    {
      key: `${pattern} ${sought}`,
      role: 'search',
      onsubmit: (event) => {
        event.preventDefault()
        const form = Object.fromEntries(new FormData(event.target))
        const [topics, what] = [form.topics.trim() || '*', form.what.trim()]
        if (topics === pattern && what === sought) return what && again()
        location.hash = address('find', topics, what)
      },
      oninput: ({ currentTarget }) => (typed = { key: `${pattern} ${sought}`, ...Object.fromEntries(new FormData(currentTarget)) }),
    },
    h('label', 'What', search({ name: 'what', value: draft(pattern, sought).what ?? sought ?? '', required: true, autocomplete: 'off', spellcheck: 'false' })),
    h('label', 'In the topics', h('input', { name: 'topics', value: draft(pattern, sought).topics ?? pattern, required: true, spellcheck: 'false' })),
    h('button.main', 'Find'),
    h('p.note', 'A condition such as ', h('code', 'json:/id = 4711'), ' or ', h('code', 'header:customer = c17'), ', the id of a message or of a trace, or a text.'),
  )
let typed = {}
const draft = (pattern, sought) => (typed.key === `${pattern} ${sought}` ? typed : {})

/** What was searched, and what could not be. */
function reach({ pattern, sought, messages, searched, isRunning, more, oldest, gone, missing, refused }, at) {
  const looked = `${counted(searched, 'message')} searched${oldest == null ? '' : `; the oldest that is stored is from ${dated(oldest)}`}.`
  const outcome = more ? `More than these ${messages.length} match: narrow the search.` : `${count(messages.length)} found, ${looked}`
  return panel(
    { class: 'reach', key: 'reach' },
    refused
      ? h('p.fault.bad', { role: 'alert' }, refused)
      : h('p', { role: 'status' }, isRunning ? `Searching… ${count(messages.length)} found in ${counted(searched, 'message')} so far.` : outcome),
    [...new Map(missing.map((one) => [one.node, one])).values()].map(({ host, why }) => h('p.warn.answer', `What ${host} has may be missing: ${why}.`)),
    !more && Object.entries(gone).slice(0, 5).map(([topic, { before_ms, why }]) => h('p.soft', `${topic} may lack messages from before ${dated(before_ms)}: ${why}.`)),
    h('code', aimed(written('find', [quoted(pattern), quoted(sought)]), at)),
  )
}

const hostOf = ({ node, host }, { nodes }) => nodes.find(({ id }) => id === node)?.host ?? (host || node)
const traceOf = ({ headers }) => /^..-([0-9a-f]{32})-/.exec(headers.traceparent ?? '')?.[1] ?? /1-[0-9a-f]{8}-[0-9a-f]{24}/.exec(headers['aws.trace'] ?? '')?.[0]

const story = (one, data, tools) =>
  panel(
    {
      key: `${one.topic} ${one.id}`,
      class: 'story',
      title: [topicLink(one.topic), ' ', h('span.soft', one.id)],
      tools: one.channels.some(({ state }) => state === 'scheduled') && button('Cancel…', () => tools.set({ dialog: cancelling(tools, one.topic, one.id) }), may(data)),
    },
    facts([
      ['Published', `${dated(one.at)}, at ${hostOf(one.owner, data)}`],
      ['Size', size(one)],
      ['Stored on', one.stored.map((node) => hostOf(node, data)).join(', ')],
      traceOf(one) && ['Trace', h('a.trace', { href: address('find', '*', traceOf(one)) }, traceOf(one))],
    ]),
    h('details', h('summary', h('code', brief(one))), headerLines(one), h('pre', { tabindex: '0' }, whole(one))),
    table({
      label: `Channels of ${one.topic} ${one.id}`,
      id: (row) => row.channel,
      rows: one.channels,
      empty: one.has_hidden_channels
        ? 'Your token opens none of its channels.'
        : isExchange(one.topic)
          ? 'The exchange has passed it on to the queues whose bindings it fits.'
          : 'The topic has no channel there yet.',
      columns: [
        { name: 'Channel', cell: (row) => link([row.state === 'dead' ? 'letters' : 'topics', one.topic, row.channel], row.channel) },
        { name: 'State', cell: (row) => badge(...(states[row.state] ?? ['', row.state])) },
        { name: 'What is known', cell: known },
      ],
    }),
    one.has_hidden_channels && one.channels.length > 0 && h('p.note.foot', 'Further channels are not shown.'),
  )

const states = {
  unreached: ['', 'Not there yet'],
  waiting: ['wait', 'Waiting'],
  scheduled: ['in', 'Scheduled'],
  retrying: ['warn', 'Retrying'],
  'in-flight': ['in', 'In flight'],
  dead: ['bad', 'Dead'],
  filtered: ['', 'Not wanted'],
  finished: ['', 'Done'],
}

function known({ state, behind, attempts, due_ms, since_ms, client, died, died_ms, error }) {
  const since = (ms) => (ms == null ? '' : ` since ${dated(ms)}`)
  const after = attempts > 0 ? `, after ${counted(attempts, 'attempt')}` : ''
  return {
    unreached: () => (due_ms ? `Scheduled for ${dated(due_ms)}, but the topic is paused. Resume it to have this delivered, or to cancel it` : 'The topic is paused. Resume it to have this delivered'),
    waiting: () => `${behind > 0 ? `Behind ${count(behind)}` : 'The oldest'} at its node${after}`,
    scheduled: () => `For ${dated(due_ms)}`,
    retrying: () => `At ${dated(due_ms)}${after}`,
    'in-flight': () => `At ${client ?? 'an unknown worker'}${since(since_ms)}, attempt ${attempts}`,
    dead: () => [`Dead${since(died_ms)}: `, error ? h('code', error.split('\n')[0]) : died === 'requeued' ? 'it failed; its error is not recorded, out of reach, or not open to your token' : (died ?? 'the cause is not known')],
    filtered: () => 'The policy “only” leaves it out',
    finished: () => 'Finished, cancelled or dropped: which, when and by whom is not recorded',
  }[state]?.()
}
