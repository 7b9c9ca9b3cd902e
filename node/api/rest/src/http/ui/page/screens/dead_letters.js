import { h } from '../dom.js'
import { clock, count, counted, span } from '../format.js'
import { purging, redriving } from '../history.js'
import { aside, labelOf, query } from '../live.js'
import { brief, common, headerLines, read, size, whole } from '../messages.js'
import { address, button, facts, heading, link, may, panel, table } from '../parts.js'

/** Messages that are compared, and recent ones of the topic to which they are compared. */
const [COMPARED, RECENT] = [1000, 200]

/** Groups of errors that are shown. */
const ERRORS = 8
/** Characters of an error that fit into a row. */
const CAUSE = 60

/** What failed for good, and what the failures have in common. */
export const deadLetters = {
  ask: () => ({}),

  draw(data, state, set, [topic, channel], tools) {
    const all = data.letters
    const group = topic ? all.find((one) => one.topic === topic && one.channel === channel) : all[0]
    const sum = all.reduce((sum, one) => sum + one.count, 0)
    const title = heading('Dead letters', sum > 0 && h('p.soft', `${counted(sum, 'message')} that nobody could finish`))
    if (all.length === 0) return [title, panel({}, none())]
    return [
      title,
      h(
        'div.columns.letters',
        panel({ class: 'groups' }, h('ul', all.map((one) => choice(one, one === group)))),
        group ? chosen(group, data, state, set, tools) : panel({}, h('p.empty', `${topic} / ${channel} has no dead letters.`)),
      ),
    ]
  },
}

/** Nodes call every failed attempt a requeue. A letter that was moved has only its error. */
const cause = ({ died, error }) => (died === 'requeued' ? 'failed' : (died ?? error?.slice(0, CAUSE)))

const none = () =>
  h(
    'p.empty',
    'There are no dead letters. The policy ',
    link(['policies'], h('code', 'max-attempts')),
    ' puts messages aside that fail too often.',
  )

const choice = ({ topic, channel, count: number, oldest_ms }, isCurrent) =>
  h(
    'li',
    { key: `${topic}/${channel}` },
    h(
      'a',
      { href: address('letters', topic, channel), 'aria-current': isCurrent && 'true' },
      h('b', `${labelOf(topic)} / ${channel}`),
      h('b', count(number)),
      oldest_ms != null && h('span.soft', `oldest published ${span(oldest_ms / 1000)} ago`),
    ),
  )

/** The last answers are compared once, not each time something moves. */
let compared = null
function compare(dead, lately) {
  if (compared?.dead !== dead || compared?.lately !== lately || !compared) {
    const messages = (dead?.messages ?? []).map(read)
    const ids = new Set(messages.map((one) => one.id))
    const others = (lately?.messages ?? []).map(read).filter((one) => !ids.has(one.id))
    compared = { dead, lately, messages, shared: common(messages, others) }
  }
  return compared
}

function chosen({ topic, channel, held_in, count: number }, data, state, set, tools) {
  const path = `../messages?${query({ topic, channel: held_in, n: COMPARED })}`
  const { said, refused } = aside(path, set)
  const { messages, shared } = compare(said, aside(`../mesh/messages?${query({ topic, last: RECENT })}`, set).said)
  const errors = aside(`../messages/errors?${query({ topic, channel: held_in })}`, set).said?.groups ?? []
  const failed = errors.find((one) => one.error === state.error)
  const ids = new Set(failed?.ids)
  const alike = failed ? null : shared.find((one) => one.only === state.shared)
  const rows = failed ? messages.filter((one) => ids.has(one.id)) : (alike?.messages ?? messages)
  const open = rows.find((one) => one.id === state.chosen) ?? rows[0]
  const which = { topic, channel, held_in, only: alike?.only, ids: failed?.ids, error: failed?.error }
  // Only the dialogs have the nodes look into all.
  const among = (one) => `${count(one.messages.length)}${messages.length < number ? ` of the oldest ${count(messages.length)}` : ''}`
  const away = said?.missing.map(({ host }) => host).join(', ')
  return [
    panel(
      {
        title: failed ? `${count(failed.messages)} with this error` : alike ? `${among(alike)} with ${alike.name} ${alike.value}` : counted(number, 'message'),
        tools: [
          button('Purge…', () => set({ dialog: purging(tools, which) }), { ...may(data), class: 'plain' }),
          button('Redrive…', () => set({ dialog: redriving(tools, which) }), { ...may(data), class: 'main' }),
        ],
      },
      errors.length > 0 &&
        h(
          'ul.errors',
          { 'aria-label': 'Errors' },
          errors.slice(0, ERRORS).map((one) =>
            h('li', button([h('b', count(one.messages)), h('code', one.error)], () => set({ error: one === failed ? null : one.error }), { 'aria-pressed': String(one === failed) })),
          ),
          errors.length > ERRORS && h('li.soft', `and ${count(errors.length - ERRORS)} other errors`),
        ),
      messages.length > 1 && shared.length > 0 &&
        h(
          'p.common',
          'In common: ',
          shared.map((one) =>
            button([h('code', h('i', one.name), ` ${one.value}`), ` in ${among(one)}`], () => set({ error: null, shared: one === alike ? null : one.only }), {
              'aria-pressed': String(one === alike),
            }),
          ),
        ),
      table({
        label: 'Dead letters',
        id: (row) => row.id,
        rows: rows.slice(0, state.rows),
        current: open?.id,
        empty: refused ? refused.message : away ? `These messages lie on ${away}, which is not responding.` : said ? 'They have gone.' : '',
        columns: [
          { name: 'Published', cell: (row) => button(clock(row.at), () => set({ chosen: row.id }), { class: 'row' }) },
          { name: 'Why', small: true, cell: (row) => h('span.soft', cause(row)) },
          { name: 'Message', cell: (row) => h('code', brief(row)) },
        ],
      }),
      rows.length > state.rows && h('p.note.foot', button('Show more', () => set({ rows: state.rows + 100 }))),
    ),
    open && deadLetter(open, which, data, set, tools),
  ]
}

const deadLetter = (one, { topic, channel, held_in }, data, set, tools) => {
  const which = { topic, channel, held_in, ids: [one.id] }
  return panel(
    {
      title: 'Message',
      class: 'letter',
      tools: [
        button('Purge…', () => set({ dialog: purging(tools, which) }), { ...may(data), class: 'plain' }),
        button('Redrive…', () => set({ dialog: redriving(tools, which) }), may(data)),
      ],
    },
    facts([
      ['Published', `${new Date(one.at).toLocaleString('en-GB')}, on ${data.nodes.find(({ id }) => id === one.node)?.host ?? one.host}`],
      one.died && ['Died', `${new Date(one.died_ms).toLocaleString('en-GB')}: ${cause(one)}`],
      ['Channel', link(['topics', topic, channel], `${labelOf(topic)} / ${channel}`)],
      ['Id', link(['find', topic, one.id], h('code', one.id))],
    ]),
    one.error && [h('h3', 'Error'), h('pre.wrapped', one.error)],
    headerLines(one) && [h('h3', 'Headers'), headerLines(one)],
    h('h3', 'Body ', h('span.faint', size(one))),
    h('pre', { tabindex: '0' }, whole(one)),
  )
}
