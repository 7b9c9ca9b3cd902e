import { charted } from '../chart.js'
import { ruling } from '../dialogs.js'
import { h } from '../dom.js'
import { count, countSum, counted, dated, rateSum, span, trend } from '../format.js'
import { promoting, replaying, skipping } from '../history.js'
import { aside, query } from '../live.js'
import { brief, read } from '../messages.js'
import { badge, button, choice, crumbs, drops, figures, findings, heading, isForWorkers, link, listing, may, panel, ranges, waitReason, wallButton, wire } from '../parts.js'
import { holding } from './policies.js'
import { BROADCASTS, absent, topic as topicScreen } from './topic.js'

/** The screen of all broadcast channels is that of their topic, with a row for each. */
const seekingBroadcasts = (state) => ({ ...state, find: state.find || 'broadcast.' })

export const channel = {
  ask: (state, [topic, channel]) => (channel === BROADCASTS ? topicScreen.ask(seekingBroadcasts(state), [topic]) : { topic, channel }),

  draw(data, state, set, [topicName, name], tools) {
    if (name === BROADCASTS) return topicScreen.draw(data, seekingBroadcasts(state), set, [topicName], tools)
    const topic = data.topics[0]
    const channel = topic?.channels.find((one) => one.channel === name)
    if (!channel) return absent(name, data)
    const dead = topic.channels.find((one) => one.channel !== name)
    const unfinished = channel.depth + channel.in_flight + channel.deferred
    const [connected, workers] = [false, true].map((isWorker) => channel.clients.filter((client) => Boolean(client.via && client.via !== 'AMQP') === isWorker))
    const ready = connected.reduce((sum, client) => sum + client.ready, 0)
    const direct = connected.filter((client) => workers.length === 0 || !isForWorkers(client))
    const letters = (dead?.dead_letters ?? 0) + (channel.gets_letters ? (channel.dead_letters ?? 0) : 0)
    const found = data.findings.filter(({ at }) => at[2] === name || at[2] === BROADCASTS)
    return [
      crumbs(['topics'], ['topics', topicName]),
      heading(
        name,
        channel.paused && badge('', 'Paused'),
        waitReason(channel),
        ...drops(channel),
        channel.is_beyond_sorting && badge('warn', 'Too scattered to sort'),
        letters > 0 && link(['letters', topicName, name], badge('warn', `${count(letters)} dead`)),
        ranges(state, set),
        wallButton([topicName, name]),
        button('Replay…', () => set({ dialog: replaying(tools, topicName, name) }), may(data)),
        channel.depth > 0 && button('Skip…', () => set({ dialog: skipping(tools, topicName, name) }), may(data)),
        channel.deferred > 0 && button('Promote…', () => set({ dialog: promoting(tools, topicName, name) }), may(data)),
        ruling(data, tools, { paused: channel.paused, isEmpty: unfinished === 0, heldIn: dead?.channel }, topicName, name),
      ),
      findings(found),
      stall(channel),
      figures([
        {
          name: 'Waiting',
          value: countSum(data, channel.depth),
          note: trend(channel.change_per_s),
          alarm: found.length > 0 && channel.depth > 0 && 'warn',
        },
        { name: 'Oldest', value: channel.oldest_ms == null ? '–' : span(channel.oldest_ms / 1000), note: 'unfinished' },
        { name: 'Finished', value: rateSum(data, channel.finished_per_s ?? channel.out_per_s), note: channel.in_per_s == null ? `${rateSum(data, topic.published_per_s)} published` : `${rateSum(data, channel.in_per_s)} came` },
        { name: 'In flight', value: countSum(data, channel.in_flight), note: `of ${count(ready)} asked for` },
        { name: 'Deferred', value: countSum(data, channel.deferred), note: 'until they are due' },
        { name: 'Requeued', value: countSum(data, channel.requeue_count), note: `${countSum(data, channel.timeout_count)} timed out` },
        { name: 'Died', value: rateSum(data, channel.died_per_s), note: `${countSum(data, letters)} dead letters`, alarm: channel.died_per_s > 0 && !channel.only_delays && 'bad' },
      ]),
      h(
        'div.columns',
        charted({ Waiting: channel.waited }, data, state, set, 112),
        charted({ Published: topic.published, Finished: channel.finished }, data, state, set, 112),
      ),
      channel.failures.length + channel.deaths.length > 0 && charted({ Retried: retried(channel), Died: channel.deaths }, data, state, set, 112),
      channel.requeue_count > 0 && unfinished > 0 && latestErrors(topicName, name, set),
      (direct.length > 0 || workers.length === 0) && consumers(direct, data, channel.only_delays),
      workers.length > 0 && workerList(workers, data),
      messages(topicName, name, state, set),
      holding(data, set, tools, topicName, name, channel.clients.some((client) => client.fails)),
    ]
  },
}

const stalls = {
  earlier_home: 'The topic has moved to another home. Newer messages wait until the older ones there are finished, skipped or dead.',
  own_key: 'Messages wait for older ones of their keys, which are in flight or will be retried.',
  push: 'Messages wait for the application to which they are pushed.',
  unknown: 'Consumers have room and get nothing.',
}

/** Why messages wait beside idle consumers. A pause or a limit needs no more than its badge. */
const stall = ({ wait }) => stalls[wait?.reason] && h('p.absence', stalls[wait.reason])

/** Ten times slower than the quickest, and not just by a moment. */
const isSlow = (client, clients) => {
  if (client.in_flight === 0) return false
  const quickest = Math.min(...clients.map((one) => (one.via ? one.takes_ms || null : one.takes_ms) ?? Infinity))
  return client.takes_ms == null || (client.takes_ms > 1000 && client.takes_ms > 10 * Math.max(1, quickest))
}

/** A last attempt fails too, but is not retried. */
const retried = ({ failures, deaths }) => failures.map((failed, at) => Math.max(0, failed - (deaths[at] ?? 0)))

const verdict = (row, clients) => (row.fails ? badge('warn', 'Fails') : isSlow(row, clients) && badge('warn', 'Slow'))

const measured = (name, cell, small) => ({ name, number: true, small, cell })

const workerList = (workers, data) =>
  listing({
    title: 'Workers',
    note: 'sidecars, and programs that pull over HTTP or SQS',
    id: (row) => [row.at, row.via, row.address, row.id, row.agent, row.identity].join(' '),
    rows: workers,
    columns: [
      { name: 'Worker', cell: (row) => [h('b', { title: `${row.agent} at ${row.address}` }, row.id), verdict(row, workers)] },
      workers.some((row) => row.identity) && { name: 'Identity', small: true, cell: (row) => row.identity },
      measured('In flight', (row) => count(row.in_flight), true),
      measured('Finished', (row) => rateSum(data, row.finished_per_s)),
      measured('Takes', (row) => (row.takes_ms ? span(row.takes_ms / 1000) : '–')),
      measured('Failed', (row) => `${count(row.requeued)} of ${count(row.taken)}`),
      measured('Timed out', (row) => row.timed_out > 0 && count(row.timed_out), true),
      { name: 'Through', small: true, cell: (row) => [row.node, ' ', h('span.soft', wire(row))] },
      { name: 'Last request', number: true, small: true, cell: (row) => `${span((data.now_ms - row.seen_ms) / 1000)} ago` },
    ].filter(Boolean),
  })

function latestErrors(topic, channel, set) {
  const { said } = aside(`../messages/errors?${query({ topic, channel })}`, set)
  const away = said?.missing.map(({ host }) => host).join(', ')
  return (
    said?.groups.length > 0 &&
    listing({
      title: 'Latest errors',
      note: 'of messages that will be retried',
      class: 'retrying',
      id: (row) => row.error,
      rows: said.groups,
      foot: away && `Without those on ${away}, which does not respond.`,
      columns: [
        { name: 'Error', cell: (row) => link(['find', topic, row.ids[0]], h('code', row.error)) },
        { name: 'Messages', number: true, cell: (row) => count(row.messages) },
      ],
    })
  )
}

/** How many messages are listed. */
const LISTED = 50

/** The oldest messages in one state. Nodes read their disks for that, so only on request. */
function messages(topic, channel, { listed }, set) {
  const states = [['waiting', 'Waiting'], ['deferred', 'Scheduled or retrying'], ['in-flight', 'In flight']]
  const tools = choice('Which messages', states, listed, (one) => set({ listed: one === listed ? null : one }))
  if (!listed) return panel({ title: 'Messages', tools })
  const { said, refused } = aside(`../messages?${query({ topic, channel, state: listed, n: LISTED })}`, set)
  const away = said?.missing.map(({ host }) => host).join(', ')
  return listing({
    title: 'Messages',
    note: `the oldest ${LISTED}`,
    class: 'queued',
    tools,
    id: (row) => row.id,
    rows: (said?.messages ?? []).map(read),
    empty: refused?.message ?? (said ? 'There are none.' : 'Asking…'),
    foot: away && `Without those on ${away}, which does not respond.`,
    columns: [
      { name: 'Published', cell: (row) => link(['find', topic, row.id], dated(row.at)) },
      listed === 'deferred' && { name: 'Due', cell: (row) => row.due_ms && dated(row.due_ms) },
      { name: 'Attempts', number: true, small: true, cell: (row) => row.attempts || '' },
      { name: 'Message', cell: (row) => h('code', brief(row)) },
    ].filter(Boolean),
  })
}

const consumers = (clients, data, isDelay) =>
  listing({
    title: 'Consumers',
    note: clients.length > 0 && `${count(clients.length)} on ${counted(new Set(clients.map((client) => client.node)).size, 'node')}`,
    id: (row) => `${row.node} ${row.address}`,
    rows: clients,
    empty: isDelay ? 'Messages wait until they expire, and then go to the dead-letter exchange.' : 'No consumer is connected. Messages wait.',
    columns: [
      { name: 'Consumer', cell: (row) => [h('b', { title: row.address }, row.id || row.address), verdict(row, clients)] },
      {
        name: 'In flight',
        number: true,
        cell: (row) =>
          h('span.meter', h('i', { style: { width: `${(100 * row.in_flight) / Math.max(row.in_flight, row.ready, 1)}%` } }), `${row.in_flight} of ${row.ready}`),
      },
      { name: 'Finished', number: true, cell: (row) => rateSum(data, row.finished_per_s) },
      {
        name: 'Takes',
        number: true,
        cell: (row) => h('span', { class: isSlow(row, clients) ? 'warn' : null }, row.takes_ms == null ? '–' : row.in_flight > 0 ? span(row.takes_ms / 1000) : ''),
      },
      { name: 'Requeued', number: true, small: true, cell: (row) => (row.requeued ? count(row.requeued) : '') },
      { name: 'Through', small: true, cell: (row) => row.node },
      { name: 'Client', small: true, cell: (row) => h('span.soft', row.agent) },
      { name: 'Connected', number: true, small: true, cell: (row) => span((data.now_ms - row.since_ms) / 1000) },
    ],
  })
