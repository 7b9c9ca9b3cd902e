// What can be done to messages that are picked by time, id, text or conditions: have a channel skip them or deliver them again, and the same
// for dead letters. The nodes count them before the last step.

import { confirm, field, quoted, written } from './confirm.js'
import { h } from './dom.js'
import { countedExactly as counted, exactly } from './format.js'
import { askPatiently, query } from './live.js'
import { atLeast, contentsOf, unheard } from './losses.js'

/** Most ids in one request. Proxies refuse an address of more than 8 KB. */
const IDS_AT_ONCE = 300

const inParts = (ids) => Array.from({ length: Math.ceil(ids.length / IDS_AT_ONCE) }, (_, at) => ids.slice(at * IDS_AT_ONCE, (at + 1) * IDS_AT_ONCE).join(','))

/** The node reads times as they are typed. Those without a zone are the ones of whoever looks. */
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone

/** When the messages were published, as the node has understood it. */
const period = ({ from, to }) => {
  const [since, until] = [from, to].map((time) => time && new Date(time).toLocaleString('sv'))
  if (!since && !until) return ''
  return ` Published ${[since && `from ${since}`, until && (since ? `to ${until}` : `before ${until}`)].filter(Boolean).join(' ')}.`
}

/**
 * Puts a request until no part of the messages is left, and yields each report. Each node stops a search for a text at another
 * time, so a dry run finds out how far all of them get, and the request ends there. Otherwise some messages would be taken twice.
 */
async function* reports(verb, wanted) {
  const send = (more) => askPatiently(`../messages/${verb}?${query({ ...wanted, ...more })}`, { method: 'POST' })
  const isFurther = (time) => time != null && !(time <= wanted.from)
  for (;;) {
    const trial = wanted.contains || wanted.only ? await send({ dry: true }) : null
    const isCut = isFurther(trial?.next_ms)
    const report = trial && wanted.dry && !isCut ? trial : await send(isCut ? { to: trial.next_ms } : {})
    const { from, to } = trial ?? report
    yield { ...report, from, to }
    const next = report.next_ms ?? trial?.next_ms
    if (!isFurther(next)) return
    wanted = { ...wanted, from: next, to }
  }
}

/** The sums of all reports, with the times of the first. A dry run takes the same way, but ends once nobody wants it. */
async function pick(verb, { ids, ...wanted }, isWanted = () => true) {
  const all = []
  for (const id of ids ? inParts(ids) : [null]) {
    for await (const report of reports(verb, { ...wanted, id })) {
      all.push(report)
      if (!isWanted()) return null
    }
  }
  const sum = (numbers) => all.flatMap(numbers).reduce((sum, number = 0) => sum + number, 0)
  return {
    ...all[0],
    ...Object.fromEntries(['deferred', 'unreached', 'retries', 'scheduled'].map((name) => [name, sum((report) => [report[name]])])),
    number: sum(({ done }) => done.map((place) => place.messages)),
    copies: sum(({ routed = {} }) => Object.values(routed)),
    shared_with: [...new Set(all.flatMap(({ shared_with = [] }) => shared_with))],
    away: [...new Set(all.flatMap(({ missing }) => missing.map(({ host }) => host)))],
  }
}

/** Whether a request would create its channel. Its name may be mistyped, or it may have been deleted. */
const isNewChannel = async ({ topic, channel, create }) => Boolean(create) && (await contentsOf(topic, channel)).channels === 0

/**
 * A dialog about messages. `wanted(form)` are the parameters of the request, `tells(number, report)` what will become of so many
 * messages, `told(number)` what became of them.
 */
const picking = ({ verb, wanted, tells, told, doing, ...more }, ...fields) =>
  confirm(
    {
      ...more,
      counts: async (form, isWanted) => {
        const request = wanted(form)
        const report = await pick(verb, { ...request, dry: true }, isWanted)
        return report && { ...report, created: (await isNewChannel(request)) && request.channel }
      },
      says: (_, report) => {
        if (!report) return 'Counting…'
        const { number, gone, away, created, hint } = report
        return [
          number > 0 && away.length > 0 && verb !== 'cancel' && 'At least ',
          tells(number, report),
          period(report),
          gone && ` Some from before ${new Date(gone.before_ms).toLocaleString('sv')} ${gone.is_unsure ? 'may be' : 'are'} gone: ${gone.why}.`,
          unheard(report),
          hint && ` Hint: ${hint}.`,
          created && h('b', ` There is no channel ${created}. This creates it, and it gets every new message of the topic too.`),
        ]
      },
      doing: (_, report) => (report?.number > 0 ? `${doing} ${atLeast(report)}${counted(report.number, 'message')}` : doing),
      act: async (form, { from, to }) => {
        // “now” and “-1h” mean the times that were counted and shown.
        const request = wanted(form)
        const { number, away } = await pick(verb, { ...request, from: from ?? request.from, to: to ?? request.to })
        return [told(number), ...away.map((host) => `${host} did not respond.`)].join(' ')
      },
    },
    ...fields,
  )

/** The fields of a form as flags of a command; empty ones are left out. */
const flags = (values) =>
  Object.entries(values)
    .filter(([, value]) => value)
    .map(([name, value]) => ` --${name} ${quoted(String(value))}`)
    .join('')

const channelField = (channels) => (form) => [
  field(form, 'channel', 'Channel', { value: channels[0], list: 'channels', autofocus: true, required: true }),
  h('datalist', { id: 'channels' }, channels.map((name) => h('option', { value: name }))),
]

const contains = (form) => [
  field(form, 'only', 'Only if', { placeholder: 'json:/country = ch' }),
  field(form, 'contains', 'With this text', { placeholder: 'any' }),
]
const rate = (value) => (form) =>
  field(form, 'rate', 'Messages a second on each node', { value, type: 'number', min: 1, placeholder: 'as fast as consumers take them' })

/** A stretch of time for a channel once more. Without `channel`, one of `channels` is chosen, or a new one named. */
export const replaying = (tools, topic, channel, channels) => {
  const values = (form) => ({ channel: channel ?? channels[0], from: '-1h', to: 'now', contains: '', rate: '', ...form })
  return picking(
    {
      ...tools,
      title: `Replay messages of ${topic}`,
      verb: 'give',
      wanted: (form) => ({ topic, ...values(form), zone, create: !channel }),
      tells: (number) =>
        number > 0
          ? `${counted(number, 'message')} will be delivered again, while new ones go on.`
          : 'No messages: the channel is not done with them, or the topic has cleared them away. The policy “keep” has it keep them.',
      told: (number) => `${counted(number, 'message')} will be delivered again.`,
      command: (form) => {
        const { channel: to, rate, ...more } = values(form)
        return written('replay', [`${topic}/${to}`], flags({ ...more, rate: rate && `${rate}/s` }) + (channels?.includes(to) === false ? ' --create' : ''))
      },
      doing: 'Replay',
    },
    !channel && channelField(channels),
    (form) => field(form, 'from', 'Published from', { value: '-1h', autofocus: Boolean(channel), required: true }),
    (form) => field(form, 'to', 'Until', { value: 'now', required: true }),
    h('p.note', 'Such as -15m, -2h, 10:15, yesterday 10:15, 2026-12-10 10:15, first or now'),
    contains,
    rate(''),
  )
}

export const skipping = (tools, topic, channel, channels) => {
  const values = (form) => ({ channel: channel ?? channels[0], to: 'now', contains: '', ...form })
  return picking(
    {
      ...tools,
      title: `Skip messages of ${channel ?? topic}`,
      verb: 'finish',
      wanted: (form) => ({ topic, ...values(form), zone }),
      tells: (number, { deferred }) =>
        number > 0
          ? `${counted(number, 'message')} will not be delivered${deferred > 0 ? `, including ${exactly(deferred)} scheduled or deferred` : ''}. What consumers hold is left to them; a replay brings the others back for as long as the topic has them.`
          : 'No messages wait there.',
      told: (number) => `${counted(number, 'message')} skipped.`,
      command: (form) => {
        const { channel: of, ...more } = values(form)
        return written('skip', [`${topic}/${of}`], flags(more))
      },
      doing: 'Skip',
    },
    !channel && channelField(channels),
    (form) => field(form, 'to', 'Published before', { value: 'now', autofocus: Boolean(channel), required: true }),
    h('p.note', 'Such as -15m, -2h, 10:15 or now'),
    contains,
  )
}

export const cancelling = (tools, topic, id) =>
  picking({
    ...tools,
    title: `Cancel this message of ${topic}?`,
    verb: 'cancel',
    wanted: () => ({ topic, ids: [id] }),
    tells: (number, { unreached, copies }) => [
      number > 0 ? 'No channel will deliver it.' : unreached > 0 ? 'It has reached no channel yet: resume the topic, and cancel it then.' : 'It is not scheduled any more.',
      copies > 0 && ` That also cancels ${counted(copies, 'message')} in the topics to which routes have copied it.`,
    ],
    told: (number) => `${counted(number, 'message')} cancelled.`,
    command: written('cancel', [topic], flags({ id })),
    doing: 'Cancel',
    leaving: 'Keep it',
  })

/** What promoted messages have been waiting for. */
const delays = ({ retries, scheduled }) => `${counted(retries, 'message')} waiting for a retry and ${counted(scheduled, 'scheduled message')}`

export const promoting = (tools, topic, channel) =>
  picking(
    {
      ...tools,
      title: `Deliver the deferred messages of ${channel} now`,
      verb: 'promote',
      wanted: ({ which, ...more }) => ({ topic, channel, retrying: which !== 'all', ...more }),
      tells: (number, report) => `${delays(report)} will be due now. This cannot be undone.`,
      told: (number) => `${counted(number, 'message')} promoted.`,
      command: ({ which, ...more }) => written('promote', [`${topic}/${channel}`], (which === 'all' ? '' : ' --retrying') + flags(more)),
      doing: 'Promote',
    },
    h('label', 'Which', h('select', { name: 'which' }, h('option', 'Only retries'), h('option', { value: 'all' }, 'Retries and scheduled messages'))),
    contains,
  )

/** The dead letters of a channel that are meant: those with these `ids`, those that meet the condition `only`, or all. */
const deadLetters = ({ topic, held_in, ids, only }) => ({ topic, channel: held_in, ids, only })
const onlySome = ({ ids, only }) => !ids && ((form) => field(form, 'only', 'Only if', { value: only, placeholder: 'json:/country = ch' }))

/** What becomes of dead letters that were moved to another queue. */
const sentBack = ({ shared_with: others }) => `published again where they failed${others.length > 0 ? `, so these get them too: ${others.join(', ')}` : ''}`

export const redriving = (tools, chosen) => {
  const { topic, channel, ids, error } = chosen
  const isMoved = chosen.held_in === channel
  const values = (form) => ({ into: channel, rate: '50', only: chosen.only, ...form })
  return picking(
    {
      ...tools,
      title: `Redrive dead letters of ${channel}`,
      verb: 'give',
      wanted: (form) => {
        const { into, rate, only } = values(form)
        return { ...deadLetters(chosen), only, channel: into, out_of: deadLetters(chosen).channel, create: true, rate }
      },
      tells: (number, report) =>
        `${counted(number, 'dead letter')} will be ${isMoved ? sentBack(report) : 'delivered by this channel alone, as if for the first time'}. Those that fail again come back here.`,
      told: (number) => `${counted(number, 'dead letter')} will be delivered again.`,
      command: (form) => {
        const { into, rate, only } = values(form)
        const more = { only, id: !error && ids?.join(','), error, rate: rate && `${rate}/s`, into: into !== channel && into }
        return written('dead redrive', [`${topic}/${channel}`], flags(more))
      },
      doing: 'Redrive',
    },
    onlySome(chosen),
    rate('50'),
    (form) => !isMoved && field(form, 'into', 'To the channel', { value: channel, required: true }),
  )
}

export const purging = (tools, chosen) =>
  picking({
    ...tools,
    title: `Purge dead letters of ${chosen.channel}?`,
    verb: 'finish',
    typed: chosen.ids && !chosen.error ? null : chosen.channel,
    wanted: () => deadLetters(chosen),
    tells: (number) => `${counted(number, 'dead letter')} will be dropped on all nodes. This cannot be undone.`,
    told: (number) => `${counted(number, 'dead letter')} dropped.`,
    command: (chosen.ids ? inParts(chosen.ids) : [null]).map((id) => written('dead purge', [`${chosen.topic}/${chosen.channel}`], flags({ only: chosen.only, id }))),
    doing: 'Purge',
  })
