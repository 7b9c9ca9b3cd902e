import { confirm, field, quoted, written } from '../confirm.js'
import { h } from '../dom.js'
import { count } from '../format.js'
import { aside, labelOf, post, query } from '../live.js'
import { button, isTopic, listing, may, topicLink } from '../parts.js'

/** Most routes in the table. */
const SHOWN = 200

export const routesOf = (topic, set) => aside(`../routes?${query({ topic })}`, set)

/** The routes to and from a topic, or all. On a topic's own screen, `isOptional` leaves out an empty table. */
export function routing(data, set, tools, topic, isOptional) {
  const { said, refused } = routesOf(topic, set)
  const routes = said?.routes ?? []
  if (isOptional && routes.length === 0) return null
  const named = (name) => (isTopic(name) ? topicLink(name) : h('b', labelOf(name)))
  return listing({
    title: 'Routes',
    class: 'policies',
    note: 'copy what is published to other topics',
    tools: [button('Add route…', () => set({ dialog: adding(tools, data, topic) }), may(data))],
    id: (row) => `${commandFor('add', row)} ${row.key}`,
    rows: routes.slice(0, SHOWN),
    empty: refused ? refused.message : said ? 'There are none.' : '',
    columns: [
      { name: 'From', cell: (row) => named(row.source) },
      { name: 'To', cell: (row) => named(row.target) },
      { name: 'Messages', cell: (row) => (row.binding ? ['binding ', h('code', row.binding)] : row.only ? h('code', row.only) : row.otherwise ? 'those that fit no condition' : 'all') },
      { name: 'By', small: true, cell: (row) => h('span.soft', row.by) },
      {
        name: h('span.hidden', 'Do'),
        number: true,
        cell: (row) => row.set_ms && !row.binding && button('Remove…', () => set({ dialog: removing(tools, data, row) }), { ...may(data), class: 'plain' }),
      },
    ],
    foot: routes.length > SHOWN && `${SHOWN} of ${count(routes.length)} routes; bruit route ls lists all`,
  })
}

/** The command that does something to a route. */
const commandFor = (verb, { source, target, only, otherwise }) =>
  written(`route ${verb}`, [quoted(source || 'SOURCE'), quoted(target || 'TARGET')], `${only ? ` --only ${quoted(only)}` : ''}${otherwise ? ' --otherwise' : ''}`)

const adding = (tools, { who }, topic) => {
  const values = ({ source = topic, target, only }) =>
    only?.trim() === 'otherwise' ? { source, target, otherwise: true } : { source, target, only }
  return confirm(
    {
      ...tools,
      title: 'Add a route',
      says: 'It applies on all nodes, to what is published from now on.',
      command: (form) => commandFor('add', values(form)),
      doing: 'Add route',
      act: async (form) => `The route is added. ${await post('routes/add', { ...values(form), by: who.name })}`.trim(),
    },
    (form) => field(form, 'source', 'From the topics, with * for any characters', { value: topic, autofocus: !topic, required: true }),
    (form) => field(form, 'target', 'To the topic', { autofocus: Boolean(topic), required: true }),
    (form) => field(form, 'only', 'Only these messages', { placeholder: 'all' }),
    () => h('p.note', 'A condition such as header:type ~ invoice.*, or the word otherwise for messages that fit no other route’s.'),
  )
}

const removing = (tools, { who }, { source, target, only, otherwise }) =>
  confirm({
    ...tools,
    title: `Remove the route from ${source} to ${target}?`,
    says: `${target} keeps what it has, and gets nothing more this way.`,
    command: commandFor('rm', { source, target, only, otherwise }),
    doing: 'Remove route',
    act: async () => `The route is removed. ${await post('routes/remove', { source, target, only, otherwise, by: who.name })}`.trim(),
  })
