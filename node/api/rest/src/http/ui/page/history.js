// What can be done to messages that are picked by time, id, text or conditions: have a channel skip them or deliver them again, and the same
// for dead letters. The nodes count them before the last step.

import { confirm, field, quoted } from './confirm.js'
import { h } from './dom.js'
import { counted } from './format.js'
import { ask, query } from './live.js'

/** How long the nodes may take to look into bodies. */
const TIMEOUT = 15_000

const total = (report) => report.done.reduce((sum, place) => sum + place.messages, 0)

/** The node reads times as they are typed. Those without a zone are the ones of whoever looks. */
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone

/** When the messages were published, as the node has understood it. */
const period = ({ from, to }) => {
  const [since, until] = [from, to].map((time) => time && new Date(time).toLocaleString('sv'))
  if (!since && !until) return ''
  return ` Published ${[since && `from ${since}`, until && (since ? `to ${until}` : `before ${until}`)].filter(Boolean).join(' ')}.`
}

/**
 * Puts a request until no part of the messages is left. Each node stops a search for a text at another time, so a dry run finds
 * out how far all of them get, and the request ends there. Otherwise some messages would be taken twice.
 */
async function pick(verb, wanted) {
  const send = (more) => ask(`../messages/${verb}?${query({ ...wanted, ...more })}`, { method: 'POST', signal: AbortSignal.timeout(TIMEOUT) })
  const isFurther = (time) => time != null && !(time <= wanted.from)
  const searches = wanted.contains || wanted.only
  let number = 0
  for (;;) {
    const trial = searches ? await send({ dry: true }) : {}
    const report = await send(isFurther(trial.next_ms) ? { to: trial.next_ms } : {})
    number += total(report)
    const next = report.next_ms ?? trial.next_ms
    if (!isFurther(next)) return { number, missing: report.missing }
    wanted = { ...wanted, from: next, to: (searches ? trial : report).to }
  }
}

/**
 * A dialog about messages. `wanted(form)` are the parameters of the request, `tells(number, report)` what will become of so many
 * messages, `told(number)` what became of them.
 */
const picking = ({ verb, wanted, tells, told, doing, ...more }, ...fields) =>
  confirm(
    {
      ...more,
      counts: (form) => `../messages/${verb}?${query({ ...wanted(form), dry: true })}`,
      says: (_, report) => {
        if (!report) return 'Counting…'
        const away = report.missing.map(({ host }) => host).join(', ')
        // A search looks through a part of the messages at a time.
        const isPart = report.next_ms != null && total(report) > 0
        const gone = report.gone && ` Some from before ${new Date(report.gone.before_ms).toLocaleString('sv')} are gone: ${report.gone.why}.`
        return [isPart && 'At least ', tells(total(report), report), period(report), gone, away && ` Without those on ${away}, which does not respond.`]
      },
      doing: (_, report) => (report && total(report) > 0 ? `${doing} ${counted(total(report), 'message')}` : doing),
      act: async (form) => {
        const { number, missing } = await pick(verb, wanted(form))
        return [told(number), ...missing.map(({ host }) => `${host} did not respond.`)].join(' ')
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
        return `bruit replay ${topic}/${to}${flags({ ...more, rate: rate && `${rate}/s` })}${channels?.includes(to) === false ? ' --create' : ''}`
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
      tells: (number) =>
        number > 0
          ? `${counted(number, 'message')} will not be delivered. What consumers hold is left to them; a replay brings the others back for as long as the topic has them.`
          : 'No messages wait there.',
      told: (number) => `${counted(number, 'message')} skipped.`,
      command: (form) => {
        const { channel: of, ...more } = values(form)
        return `bruit skip ${topic}/${of}${flags(more)}`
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
    wanted: () => ({ topic, id }),
    tells: (number) => (number > 0 ? 'No channel will deliver it.' : 'It is not scheduled any more.'),
    told: (number) => `${counted(number, 'message')} cancelled.`,
    command: `bruit cancel ${topic} --id ${id}`,
    doing: 'Cancel',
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
      command: ({ which, ...more }) => `bruit promote ${topic}/${channel}${which === 'all' ? '' : ' --retrying'}${flags(more)}`,
      doing: 'Promote',
    },
    h('label', 'Which', h('select', { name: 'which' }, h('option', 'Only retries'), h('option', { value: 'all' }, 'Retries and scheduled messages'))),
    contains,
  )

/** The dead letters of a channel that are meant: with a `text` or an `id`, or all; and of these, `only` some. */
const deadLetters = ({ topic, held_in, text, id }, { only } = {}) => ({ topic, channel: held_in, contains: text, id, only })
const onlySome = ({ id }) => !id && ((form) => field(form, 'only', 'Only if', { placeholder: 'json:/country = ch' }))

export const redriving = (tools, chosen) => {
  const { topic, channel, text, id, error } = chosen
  const values = (form) => ({ into: channel, rate: '50', ...form })
  return picking(
    {
      ...tools,
      title: `Redrive dead letters of ${channel}`,
      verb: 'give',
      wanted: (form) => {
        const { into, rate } = values(form)
        return { ...deadLetters(chosen, form), channel: into, out_of: deadLetters(chosen).channel, create: true, rate }
      },
      tells: (number) =>
        `${counted(number, 'dead letter')} will be delivered by this channel alone, as if for the first time. Those that fail again come back here.`,
      told: (number) => `${counted(number, 'dead letter')} will be delivered again.`,
      command: (form) => {
        const { into, rate } = values(form)
        const more = { contains: text, only: form.only, id: !error && id, error, rate: rate && `${rate}/s`, into: into !== channel && into }
        return `bruit dead redrive ${topic}/${channel}${flags(more)}`
      },
      doing: 'Redrive',
    },
    onlySome(chosen),
    rate('50'),
    (form) => field(form, 'into', 'To the channel', { value: channel, required: true }),
  )
}

export const purging = (tools, chosen) =>
  picking({
    ...tools,
    title: `Purge dead letters of ${chosen.channel}?`,
    verb: 'finish',
    typed: chosen.id && !chosen.error ? null : chosen.channel,
    wanted: () => deadLetters(chosen),
    tells: (number) => `${counted(number, 'dead letter')} will be dropped on all nodes. This cannot be undone.`,
    told: (number) => `${counted(number, 'dead letter')} dropped.`,
    command: `bruit dead purge ${chosen.topic}/${chosen.channel}${flags({ contains: chosen.text, id: chosen.id })}`,
    doing: 'Purge',
  })
