import { spark } from '../chart.js'
import { creating } from '../dialogs.js'
import { h } from '../dom.js'
import { count, counted, rateSum } from '../format.js'
import { labelOf } from '../live.js'
import { ailment, backlogOf, badge, button, finder, heading, listing, may, topicLink } from '../parts.js'

/** A page of a hundred; finding and sorting is the nodes' work, so 10,000 topics cost what ten do. */
export const topics = {
  ask: ({ find, sort, rows }) => ({ find, sort, rows }),

  draw(data, state, set, _, tools) {
    const orders = {
      name: (one, other) => (labelOf(one.topic) < labelOf(other.topic) ? -1 : 1),
      published: (one, other) => other.published_per_s - one.published_per_s,
      waiting: (one, other) => backlogOf(other) - backlogOf(one),
    }
    const rows = data.topics.toSorted(orders[state.sort])
    return [
      heading(
        'Topics',
        h('span.space'),
        finder(state, set, 'Find a topic or channel'),
        button('New topic…', () => set({ dialog: creating(tools) }), may(data)),
      ),
      listing({
        label: 'Topics',
        id: (row) => row.topic,
        rows,
        empty: state.find
          ? `No topic or channel has “${state.find}” in its name.`
          : 'There are no topics yet. The first message to a name makes one.',
        sort: state.sort,
        onsort: (sort) => set({ sort }, true),
        columns: [
          {
            name: 'Topic',
            sort: 'name',
            cell: (row) => [
              topicLink(row.topic),
              row.paused && badge('', 'Paused'),
              ailment(data, row.topic),
            ],
          },
          { name: 'Published', number: true, sort: 'published', cell: (row) => rateSum(data, row.published_per_s) },
          { name: 'Last 10 min', small: true, cell: (row) => spark(row.published, 'in', data.chart) },
          { name: 'Waiting', number: true, sort: 'waiting', cell: (row) => backlogOf(row) > 0 && count(backlogOf(row)) },
          { name: 'Dead', number: true, small: true, cell: (row) => row.waiting > backlogOf(row) && count(row.waiting - backlogOf(row)) },
          { name: 'Channels', number: true, small: true, cell: (row) => count(row.channel_count) },
        ],
        foot: rows.length > 0 && foot(rows, data, state, set),
      }),
    ]
  },
}

function foot(rows, { found, topic_count }, state, set) {
  const more = state.rows < 500 && button('Show more', () => set({ rows: state.rows + 100 }, true))
  if (rows.length < found) return [`${count(rows.length)} of ${count(found)}. `, more]
  return found < topic_count ? `${count(found)} of ${count(topic_count)} topics` : counted(found, 'topic')
}
