import { h } from '../dom.js'
import { dated } from '../format.js'
import { labelOf } from '../live.js'
import { finder, heading, link, listing } from '../parts.js'

const kinds = { topic: 'topic', channel: 'channel', messages: 'messages', policies: 'policy', mesh: '' }

/** `channel pause` is said as `Pause channel`, and `mesh drain` as `Drain`. */
function words(what) {
  const [kind, verb = ''] = what.replace('_', ' ').split(/ (.*)/)
  const said = kind in kinds ? `${verb} ${kinds[kind]}` : what
  return said.charAt(0).toUpperCase() + said.slice(1)
}

/** Who changed what, on which node it was asked for. */
export const activity = {
  ask: () => ({ activity: 1 }),

  draw(data, state, set) {
    const text = (change) => `${change.what} ${change.topic} ${change.channel} ${change.on} ${change.who} ${change.from}`.toLowerCase()
    return [
      heading('Activity', h('span.space'), finder(state, set, 'Find a name, or who did it')),
      data.who.open && h('p.absence', 'Anyone who reaches this port may change this mesh. ', h('code', 'bruit help security'), ' says how to guard it.'),
      listing({
        label: 'Who did what',
        id: (row) => `${row.at_ms} ${row.node} ${row.what} ${row.topic} ${row.channel}`,
        rows: data.activity.filter((change) => text(change).includes(state.find.toLowerCase())),
        empty: state.find ? `Nobody did anything with “${state.find}” lately.` : 'Nobody has changed anything lately.',
        columns: [
          { name: 'When', cell: (row) => h('time', dated(row.at_ms)) },
          { name: 'What', cell: (row) => words(row.what) },
          {
            name: 'On',
            cell: (row) =>
              row.topic
                ? link(['topics', row.topic, row.channel].filter(Boolean), [labelOf(row.topic), row.channel].filter(Boolean).join(' / '))
                : h('span.soft', row.on),
          },
          { name: 'Who', small: true, cell: (row) => row.who || h('span.faint', 'anyone') },
          { name: 'From', small: true, cell: (row) => h('span.soft', row.from) },
          { name: 'Asked at', small: true, cell: (row) => h('span.soft', row.node) },
        ],
      }),
    ]
  },
}
