import { confirm, field, quoted, written } from '../confirm.js'
import { h } from '../dom.js'
import { bytes, count, counted } from '../format.js'
import { aside, askPatiently, labelOf, post, query } from '../live.js'
import { badge, button, facts, finder, heading, link, listing, may, mayAdminister, panel } from '../parts.js'
import { routing } from './routes.js'

/** A pattern with the full name of its queue or exchange. */
const labelled = (pattern) => pattern.replace(/^[^/]+/, labelOf)

/** What holds for which topics and channels. The nodes say which policies there are. */
export const policies = {
  ask: () => ({}),

  draw(data, state, set, _, tools) {
    const [topic, channel] = state.find.split('/')
    const { said, refused } = aside(`../policies?${query({ topic, channel })}`, set)
    const keys = said?.keys ?? []
    const ask = (row) => set({ dialog: setting(tools, data, keys, row) })
    return [
      heading(
        'Policies',
        h('span.space'),
        finder(state, set, 'Explain TOPIC/CHANNEL'),
        // The nodes say first which policies there are to choose from.
        button('Set policy…', () => ask({}), said ? may(data) : { disabled: true }),
      ),
      listing({
        title: topic && `For ${state.find}`,
        note: topic && 'the most specific pattern decides',
        label: 'Policies',
        class: 'policies',
        id: (row) => `${row.pattern} ${row.key}`,
        rows: said?.policies.filter(({ key }) => !key.startsWith('route:')) ?? [],
        empty: refused ? refused.message : topic ? `No policy speaks of ${state.find}.` : said ? 'No policy is set. Every queue is as NSQ has it.' : '',
        columns: [
          { name: 'Pattern', cell: (row) => h('b', { title: row.pattern }, labelled(row.pattern)) },
          { name: 'Policy', cell: (row) => row.key },
          { name: 'Value', cell: (row) => [row.value, row.holds === false && badge('', 'Covered')] },
          { name: 'Set', small: true, cell: (row) => row.set_ms && h('time', new Date(row.set_ms).toLocaleString('en-GB')) },
          { name: 'By', small: true, cell: (row) => h('span.soft', row.by) },
          {
            name: h('span.hidden', 'Do'),
            number: true,
            // Others are settings of this node.
            cell: (row) => row.set_ms && [
              button('Change…', () => ask(row), { ...mayChange(data, row), class: 'plain' }),
              button('Unset…', () => set({ dialog: unsetting(tools, data, row) }), { ...mayChange(data, row), class: 'plain' }),
            ],
          },
        ],
      }),
      quotas(data, set, topic),
      routing(data, set, tools, topic),
      panel({ title: 'What can be decided' }, facts(keys.map(({ key, says }) => [h('code', key), says]))),
    ]
  },
}

/** How full the quotas are, or those of one topic. Nodes go through their topics for that, so only if there is a quota. */
export function quotas({ nodes }, set, topic) {
  if (!aside(`../policies?${query({ topic })}`, set).said?.policies.some(({ key }) => key === 'quota')) return null
  const { said } = aside(`../usage?${query({ topic })}`, set)
  if (!said?.quotas) return null
  const byShareOf = (figure, one, other) => other[figure] / other.limit - one[figure] / one.limit
  const worstFirst = said.quotas.toSorted((one, other) => other.refusing - one.refusing || byShareOf('unfinished', one, other) || byShareOf('bytes', one, other))
  const away = said.missing.map(({ host }) => host).join(', ')
  const used = (row) => {
    const percent = Math.floor((100 * row.bytes) / row.limit)
    return h('span.meter', { class: row.unfinished >= 0.8 * row.limit && 'warn' }, h('i', { style: { width: `${Math.min(100, percent)}%` } }), `${percent} % of ${bytes(row.limit)}`)
  }
  return listing({
    title: 'Quotas',
    note: 'each on the node where it is fullest',
    id: (row) => row.pattern,
    rows: [...Map.groupBy(worstFirst, (row) => row.pattern).values()].map(([worst]) => worst),
    foot: away && `Without ${away}, which does not respond.`,
    columns: [
      { name: 'Pattern', cell: (row) => [h('b', row.pattern), row.refusing && badge('warn', 'Refuses publishes')] },
      { name: 'Used', cell: used },
      { name: 'Unfinished', number: true, small: true, cell: (row) => bytes(row.unfinished) },
      { name: 'Largest topic', small: true, cell: (row) => row.largest && link(['topics', row.largest], row.largest) },
      { name: 'Node', small: true, cell: (row) => h('span.soft', nodes.find(({ id }) => id === row.node)?.host ?? row.host) },
    ],
  })
}

/** What holds for one topic or channel, on its own screen. If a consumer `fails`, with what to do about its messages. */
export function holding(data, set, tools, topic, channel, fails) {
  const { said } = aside(`../policies?${query({ topic, channel })}`, set)
  if (!said) return null
  const pattern = [topic, channel].filter(Boolean).join('/')
  const holds = said.policies.filter((one) => one.holds)
  const ask = (row) => set({ dialog: setting(tools, data, said.keys, { pattern, ...row }) })
  const isStuck = fails && !holds.some((one) => one.key.replace(/^default:/, '') === 'max-attempts')
  return panel(
    { title: 'Policies', tools: [button('Set policy…', () => ask({}), may(data))] },
    isStuck &&
      h(
        'p.hint',
        'What fails comes again and again until the consumer is fixed. It can wait among the dead letters instead.',
        button('Put aside what fails…', () => ask({ key: 'max-attempts', value: '5' }), may(data)),
      ),
    holds.length > 0
      ? facts(holds.map((one) => [one.key, [one.value, h('span.faint', ` from ${labelled(one.pattern)}`)]]))
      : !isStuck && h('p.empty', `No policy speaks of ${pattern}.`),
    said.home && h('p.note.foot', housed(said.home, data, channel)),
  )
}

/** Which node stores all publishes of a topic. */
const housed = ({ node, host, waiting }, { nodes }, channel) => {
  const held = waiting.filter((one) => !channel || one === channel)
  const name = nodes.find(({ id }) => id === node)?.host ?? (host || node)
  return `The topic’s home is ${name}.${held.length > 0 ? ` Messages of earlier homes come first in ${held.join(', ')}.` : ''}`
}

const fates = {
  unclaimed: 'will no longer wait for a first channel',
  unused: 'will be deleted with channels that have no consumer',
}

/** What a change costs at once, as the nodes have counted it: `{ losses }`. */
const costs = (report, key) => {
  const sum = (dead) => report.losses.reduce((sum, lost) => sum + (lost.dead === dead ? lost.messages : 0), 0)
  const [dropped, dead] = [sum(false), sum(true)]
  const away = report.missing.map(({ host }) => host).join(', ')
  const least = away ? 'At least ' : ''
  const { only, value, filtered = [], notes = [] } = report
  const unseen = filtered.reduce((sum, lost) => sum + lost.messages, 0)
  return [
    value && ` The nodes read it as ${value}.`,
    only?.messages > 0 &&
      h(
        only.fit > 0 ? 'span' : 'b',
        ` It would have let through ${only.fit > 0 ? count(only.fit) : 'none'} of the last ${counted(only.messages, 'message')}, and finished the others unseen.`,
      ),
    unseen > 0 && h('b', ` ${report.filtered_more ? 'At least ' : least}${counted(unseen, 'waiting message')} will be finished unseen.`),
    notes.map((note) => ` Note that ${note}.`),
    dropped > 0 && h('b', ` ${least}${counted(dropped, 'message')} ${fates[key] ?? 'will be dropped'}. This cannot be undone.`),
    dead > 0 && h('b', ` ${least}${counted(dead, 'message')} will be put aside as dead.`),
    away && ` ${away} did not say what it loses.`,
  ]
}

const setting = (tools, { who }, keys, row) => {
  const values = (form) => ({ pattern: row.pattern ?? '', key: row.key ?? keys[0]?.key, value: row.value ?? '', ...form })
  return confirm(
    {
      ...tools,
      title: 'Set a policy',
      counts: (form) => {
        const { pattern, key, value } = values(form)
        return pattern && value ? askPatiently(`../policies/losses?${query({ pattern, key, value })}`) : null
      },
      says: (form, report) => ['It applies on all nodes, also on those that are away, when they are back.', report && costs(report, values(form).key)],
      command: (form) => {
        const { pattern, key, value } = values(form)
        return written('policy set', [quoted(pattern || 'PATTERN'), `${key}=${value ? quoted(value) : 'VALUE'}`])
      },
      doing: 'Set policy',
      act: async (form) => {
        const { pattern, key, value } = values(form)
        const warning = await post('policies/set', { pattern, key, value, by: who.name })
        return `${key} is ${value} for ${pattern}. ${warning}`.trim()
      },
    },
    (form) =>
      field(form, 'pattern', 'For the topics, or TOPIC/CHANNEL, with * for any characters', {
        value: row.pattern,
        autofocus: !row.pattern,
        required: true,
      }),
    (form) =>
      h('label', 'Policy', h('select', { name: 'key' }, keys.map(({ key }) => h('option', { selected: key === values(form).key }, key)))),
    (form) => field(form, 'value', 'Value', { value: row.value, autofocus: Boolean(row.pattern), required: true }),
    (form) => h('p.note', keys.find(({ key }) => key === values(form).key)?.says),
  )
}

const unsetting = (tools, { who }, { pattern, key, value }) =>
  confirm({
    ...tools,
    title: `Unset ${key} for ${pattern}?`,
    counts: () => askPatiently(`../policies/losses?${query({ pattern, key })}`),
    says: (_, report) => [`It is ${value} now. The next pattern that fits decides instead, or none.`, report && costs(report, key)],
    command: written('policy unset', [quoted(pattern), key]),
    doing: 'Unset policy',
    act: async () => {
      const warning = await post('policies/unset', { pattern, key, by: who.name })
      return `${key} is unset for ${pattern}. ${warning}`.trim()
    },
  })

const mayChange = (data, { key }) => (key === 'quota' ? mayAdminister(data) : may(data))
