// What the map shows, from the nodes' reports: hosts, the links between them, and what is unusual in sentences.

import { count, counted } from '../format.js'

/** Fewer waiting messages than this are no backlog. */
export const BACKLOG_MIN = 100
/** Most hosts in one sentence, and most sentences about hosts that are away. */
const NAMES_MAX = 3

export const sumOf = (list, value) => list.reduce((total, one) => total + (value(one) ?? 0), 0)

export const isAway = ({ condition }) => ['down', 'left', 'forgotten'].includes(condition)

/** `latest` is a state that the node has told since it gathered the figures. */
function conditionOf({ state, why, draining }, latest = state) {
  if (['down', 'left'].includes(latest) && (why || latest !== state)) return latest
  if (latest === 'suspect') return latest
  return why ? 'silent' : draining ? 'draining' : 'alive'
}

/** A figure that is not known is `null`. */
function hostOf(row, states, isInMesh) {
  const condition = conditionOf(row, states?.unusual[row.id])
  const isKnown = !row.why && !isAway({ condition })
  const { have, wanted } = row.copies
  return {
    id: row.id,
    name: row.host,
    zone: row.zone,
    condition,
    row: isKnown ? row : null,
    published: isKnown && !row.figures.lacks_rates ? row.sums.published_per_s : null,
    waiting: isKnown ? (row.links?.waiting ?? row.sums.waiting) : null,
    lost: row.lost,
    isOnOneDisk: isKnown && isInMesh && !row.draining && wanted > 1 && have < 2,
    letsPublishesWait: isKnown && Boolean(row.figures.waiting),
    servers: [],
    serves: [],
  }
}

/** The links that begin at a host, and the failovers that end there. An owner that the mesh has forgotten is added to the `hosts`. */
function linksOf(host, hosts) {
  const { copies, links } = host.row
  const to = (kind, id, rate) => hosts.has(id) && id !== host.id && !isAway(hosts.get(id)) && { kind, from: host, to: hosts.get(id), rate }
  const copied = host.published == null ? null : (links?.copied_per_s ?? host.published)
  const served = copies.owners.filter((owner) => owner.handed_out && owner.node !== host.id && (owner.messages > 0 || hosts.has(owner.node)))
  const failover = ({ node: id, host: name, messages: left }) => {
    const unknown = { published: null, waiting: null, servers: [], serves: [] }
    if (!hosts.has(id)) hosts.set(id, { ...unknown, id, name: name || id, zone: host.zone, condition: 'forgotten' })
    const link = { kind: 'serve', from: hosts.get(id), to: host, left }
    link.from.servers.push(link)
    host.serves.push(link)
    return link
  }
  return [
    ...served.map(failover),
    ...copies.holders.map(({ node }) => to('copy', node, copied)),
    // These get only the topics whose policy wants more copies.
    ...copies.extra_holders.map(({ node }) => to('copy', node, null)),
    ...Object.entries(links?.delivered_per_s ?? {}).map(([id, rate]) => to('deliver', id, rate)),
  ].filter(Boolean)
}

/** The hosts with the largest parts of the backlog. */
function fullest(hosts) {
  const total = sumOf(hosts, (host) => host.waiting)
  const sorted = hosts.filter((host) => host.waiting >= BACKLOG_MIN).toSorted((one, other) => other.waiting - one.waiting)
  return sorted.slice(0, NAMES_MAX).filter((host, at) => at === 0 || host.waiting >= total / 10)
}

/** The mesh as the node that was asked sees it. */
export function survey(data, states) {
  const rows = [...data.nodes, ...(data.stopped ?? [])]
  const byId = new Map(rows.map((row) => [row.id, hostOf(row, states, rows.length > 1)]))
  const links = [...byId.values()].filter((host) => host.row).flatMap((host) => linksOf(host, byId))
  const hosts = [...byId.values()]
  return { hosts, links, backlogs: fullest(hosts), viewer: byId.get(data.node)?.name ?? data.host }
}

const names = (hosts) =>
  hosts.slice(0, NAMES_MAX).map((host) => host.name).join(', ') + (hosts.length > NAMES_MAX ? ` and ${count(hosts.length - NAMES_MAX)} more` : '')

function absence({ name, condition, servers, lost }) {
  const what = { down: 'is down', left: 'has stopped', forgotten: 'is gone' }[condition]
  const served = servers.map(({ to, left }) => ` ${to.name} serves its messages: ${left > 0 ? count(left) : 'none'} left.`)
  return `${name} ${what}.${served.join('')}${lost > 0 ? ` ${counted(lost, 'message')} out of reach.` : ''}`
}

/** What is unusual about the hosts, the worst first: `{ look, text }`. */
export function hostStory({ hosts, viewer }) {
  const left = (host) => sumOf(host.servers, (link) => link.left) + (host.lost ?? 0)
  const away = hosts.filter(isAway).toSorted((one, other) => left(other) - left(one))
  const members = hosts.filter((host) => host.condition !== 'forgotten')
  const reached = members.filter((host) => host.row).length
  const group = (look, some, one, many) => some.length > 0 && { look, text: `${names(some)} ${some.length === 1 ? one : many}` }
  const having = (condition) => hosts.filter((host) => host.condition === condition)
  const isParted = members.some((host) => ['down', 'suspect', 'silent'].includes(host.condition)) && 2 * reached <= members.length
  return [
    ...away.slice(0, NAMES_MAX).map((host) => ({ look: host.condition === 'down' ? 'bad' : 'warn', text: absence(host) })),
    isParted && { look: 'bad', text: `This is the view of ${viewer}, which reaches ${reached} of ${members.length} nodes. The others may run beyond a partition.` },
    group('bad', away.slice(NAMES_MAX), 'is away too.', 'are away too.'),
    group('warn', having('suspect'), 'is suspect.', 'are suspect.'),
    group('warn', having('silent'), 'does not respond: its figures are unknown.', 'do not respond: their figures are unknown.'),
    group('bad', hosts.filter((host) => host.letsPublishesWait), 'lets publishes wait.', 'let publishes wait.'),
    group('warn', hosts.filter((host) => host.isOnOneDisk), 'has no replica.', 'have no replica.'),
    group('info', having('draining'), 'is draining.', 'are draining.'),
  ].filter(Boolean)
}

export function backlogStory({ hosts, backlogs }) {
  const at = ({ name, waiting, serves }) => `${count(waiting)} at ${name}${serves.some((link) => link.left > 0) ? ', with those that it serves' : ''}`
  const elsewhere = sumOf(hosts, (host) => host.waiting) - sumOf(backlogs, (host) => host.waiting)
  const parts = [...backlogs.map(at), elsewhere >= BACKLOG_MIN && `${count(elsewhere)} at other hosts`]
  return backlogs.length > 0 ? [{ look: 'warn', text: `A backlog waits: ${parts.filter(Boolean).join('; ')}.` }] : []
}
