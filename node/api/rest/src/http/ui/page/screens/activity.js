import { h } from '../dom.js'
import { dated } from '../format.js'
import { labelOf } from '../live.js'
import { finder, heading, isDead, link, listing } from '../parts.js'

const kinds = { topic: 'topic', channel: 'channel', messages: 'messages', policies: 'policy', mesh: '' }

/** The event's sentence without its author, who has a column. Nodes of 0.7.0 send none. */
function details({ text = '', who, from }) {
  const author = `${who || from} `
  const did = text.startsWith(author) ? text.slice(author.length) : text
  // Nodes store a route as a policy.
  const [, target, which] = /^(?:un)?set the policy \S+: route:([^:=]+)[^=]*(?:=(.*))?$/s.exec(did) ?? []
  return target ? `route to ${target}${which ? `: ${which}` : ''}` : did
}

/** A change by the word on its button. `channel pause` is said as `Pause channel`, and `mesh drain` as `Drain`. */
function words(change) {
  const { what, channel } = change
  if (what === 'messages finish') return isDead({ channel }) ? 'Purge dead letters' : 'Skip messages'
  if (what === 'messages give') return /^redelivered [\d,]+ messages? to \S+ out of /.test(details(change)) ? 'Redrive dead letters' : 'Replay messages'
  if (details(change).startsWith('route to ')) return what === 'policies set' ? 'Add route' : 'Remove route'
  const [kind, verb = ''] = what.replace('_', ' ').split(/ (.*)/)
  const said = kind in kinds ? `${verb} ${kinds[kind]}` : what
  return said.charAt(0).toUpperCase() + said.slice(1)
}

const place = ({ topic, channel, on }) => (topic ? [labelOf(topic), channel].filter(Boolean).join(' / ') : on)

/** Who changed what, on which node it was asked for. */
export const activity = {
  ask: () => ({ activity: 1 }),

  draw(data, state, set) {
    const text = (change) => [words(change), place(change), details(change), change.who || 'anyone', change.from, change.node].join(' ').toLowerCase()
    return [
      heading('Activity', h('span.space'), finder(state, set, 'Find a change')),
      data.who.open && h('p.absence', 'Anyone who reaches this port may change this mesh. ', h('code', 'bruit help security'), ' says how to guard it.'),
      listing({
        label: 'Who did what',
        id: (row) => `${row.at_ms} ${row.node} ${row.what} ${row.topic} ${row.channel} ${row.text}`,
        rows: data.activity.filter((change) => text(change).includes(state.find.toLowerCase())),
        empty: state.find ? `Nobody did anything with “${state.find}” lately.` : 'Nobody has changed anything lately.',
        columns: [
          { name: 'When', cell: (row) => h('time', dated(row.at_ms)) },
          { name: 'What', cell: words },
          { name: 'On', cell: (row) => (row.topic ? link(['topics', row.topic, row.channel], place(row)) : h('span.soft', place(row))) },
          { name: 'Details', small: true, cell: (row) => h('span.soft', details(row)) },
          { name: 'Who', small: true, cell: (row) => row.who || h('span.faint', 'anyone') },
          { name: 'From', small: true, cell: (row) => h('span.soft', row.from) },
          { name: 'Asked at', small: true, cell: (row) => h('span.soft', row.node) },
        ],
      }),
    ]
  },
}
