// What the map shows, from the nodes' reports: hosts, the links between them, and what is unusual in sentences.
// Only findings give anything a colour of trouble, so that the page cannot disagree with `bruit doctor`.

import { count, counted } from '../format.js'
import { aside } from '../live.js'

/** Fewer waiting messages than this are no backlog. */
export const BACKLOG_MIN = 100
/** Most hosts in one sentence, and most sentences about hosts that are away. */
const NAMES_MAX = 3

export const sumOf = (list, value) => list.reduce((total, one) => total + (value(one) ?? 0), 0)

export const isAway = ({ condition }) => ['down', 'left', 'retired'].includes(condition)

/** The gravity of the worst finding about a node. The worst come first. */
export const gravityOf = ({ findings }, id) => findings.find(({ at }) => at[0] === 'mesh' && at[1] === id)?.gravity

/** How far a node's drain is, by the drain's own figures: `{ condition, left }`, or nothing if it is not being drained. */
export function drainOf({ id, state, why, draining }, set) {
  if (!draining || why) return null
  if (state === 'left') return { condition: 'retired' }
  const { said, refused } = aside(`../mesh/drain?at=${id}`, set)
  if (!said || refused) return { condition: 'draining' }
  return { condition: said.left > 0 ? 'draining' : 'drained', left: said.only_changes ? 0 : said.left }
}

/** `latest` is a state that the node has told since it gathered the figures. */
function conditionOf({ state, why }, drain, latest = state) {
  if (['down', 'left'].includes(latest) && (why || latest !== state)) return latest
  if (latest === 'suspect') return latest
  return why ? 'silent' : (drain?.condition ?? 'alive')
}

/** A figure that is not known is `null`. */
function hostOf(row, states, drain, isInMesh) {
  const condition = conditionOf(row, drain, states?.unusual[row.id])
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
    toDrain: drain?.left ?? null,
    lost: row.lost,
    isOnOneDisk: isKnown && isInMesh && !row.draining && wanted > 1 && have < 2,
    letsPublishesWait: isKnown && Boolean(row.figures.waiting),
    servers: [],
    serves: [],
  }
}

/** An owner that is no member any more, as the node that serves it remembers it. Another host may have its name by now. */
function formerHost({ node: id, host }, zone = '', hosts) {
  const isTaken = [...hosts.values()].some(({ name }) => name === host)
  const name = isTaken ? `${host}@${id}` : host || id
  return { id, name, zone, condition: 'retired', published: null, waiting: null, servers: [], serves: [] }
}

/** The links that begin at a host, and the failovers that end there. An owner that the mesh has forgotten is added to the `hosts`. */
function linksOf(host, hosts) {
  const { copies, links } = host.row
  const to = (kind, id, rate) => hosts.has(id) && id !== host.id && !isAway(hosts.get(id)) && { kind, from: host, to: hosts.get(id), rate }
  const copied = host.published == null ? null : (links?.copied_per_s ?? host.published)
  const served = copies.owners.filter((owner) => owner.handed_out && owner.node !== host.id && (owner.messages > 0 || hosts.has(owner.node)))
  const failover = (owner) => {
    if (!hosts.has(owner.node)) hosts.set(owner.node, formerHost(owner, links?.zones?.[owner.node], hosts))
    const link = { kind: 'serve', from: hosts.get(owner.node), to: host, left: owner.messages }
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
export function survey(data, states, set) {
  const rows = [...data.nodes, ...(data.stopped ?? [])]
  const byId = new Map(rows.map((row) => [row.id, hostOf(row, states, drainOf(row, set), rows.length > 1)]))
  const links = [...byId.values()].filter((host) => host.row).flatMap((host) => linksOf(host, byId))
  const hosts = [...byId.values()]
  for (const host of hosts) host.gravity = gravityOf(data, host.id)
  return { hosts, links, backlogs: fullest(hosts), viewer: byId.get(data.node)?.name ?? data.host }
}

const names = (hosts) =>
  hosts.slice(0, NAMES_MAX).map((host) => host.name).join(', ') + (hosts.length > NAMES_MAX ? ` and ${count(hosts.length - NAMES_MAX)} more` : '')

export function absence({ name, condition, servers, lost }) {
  const what = { down: 'is down', left: 'has stopped', retired: 'has left the mesh' }[condition]
  const served = servers.map(({ to, left }) => ` ${to.name} serves its messages: ${left > 0 ? count(left) : 'none'} left.`)
  return `${name} ${what}.${served.join('')}${lost > 0 ? ` ${counted(lost, 'message')} out of reach.` : ''}`
}

const drainStory = ({ name, condition, toDrain }) =>
  condition === 'drained' ? `${name} is drained.` : `${name} is draining${toDrain > 0 ? `: ${counted(toDrain, 'message')} left` : ''}.`

/** What is unusual about the hosts, those with findings first: `{ look, text }`. */
export function hostStory({ hosts, viewer }) {
  const rank = ({ gravity }) => ['warn', 'bad'].indexOf(gravity)
  const left = (host) => sumOf(host.servers, (link) => link.left) + (host.lost ?? 0)
  const away = hosts.filter(isAway).toSorted((one, other) => rank(other) - rank(one) || left(other) - left(one))
  const members = hosts.filter((host) => host.condition !== 'retired')
  const reached = members.filter((host) => host.row).length
  const having = (...conditions) => hosts.filter((host) => conditions.includes(host.condition))
  const told = (some, text) => ({ look: some.toSorted((one, other) => rank(other) - rank(one))[0]?.gravity, text })
  const group = (some, one, many) => some.length > 0 && told(some, `${names(some)} ${some.length === 1 ? one : many}`)
  const isParted = having('down', 'suspect', 'silent').length > 0 && 2 * reached <= members.length
  const [others, draining] = [away.slice(NAMES_MAX), having('draining', 'drained')]
  return [
    ...away.slice(0, NAMES_MAX).map((host) => told([host], absence(host))),
    isParted && told([], `This is the view of ${viewer}, which reaches ${reached} of ${members.length} nodes. The others may run beyond a partition.`),
    group(others.filter((host) => host.condition !== 'retired'), 'is away too.', 'are away too.'),
    group(others.filter((host) => host.condition === 'retired'), 'has left the mesh.', 'have left the mesh.'),
    group(having('suspect'), 'is suspect.', 'are suspect.'),
    group(having('silent'), 'does not respond: its figures are unknown.', 'do not respond: their figures are unknown.'),
    group(hosts.filter((host) => host.letsPublishesWait), 'lets publishes wait.', 'let publishes wait.'),
    group(hosts.filter((host) => host.isOnOneDisk), 'has no replica.', 'have no replica.'),
    ...draining.slice(0, NAMES_MAX).map((host) => told([host], drainStory(host))),
    group(draining.slice(NAMES_MAX), 'is being drained too.', 'are being drained too.'),
  ].filter(Boolean)
}

export function backlogStory({ hosts, backlogs }) {
  const at = ({ name, waiting, serves }) => `${count(waiting)} at ${name}${serves.some((link) => link.left > 0) ? ', with those that it serves' : ''}`
  const elsewhere = sumOf(hosts, (host) => host.waiting) - sumOf(backlogs, (host) => host.waiting)
  const parts = [...backlogs.map(at), elsewhere >= BACKLOG_MIN && `${count(elsewhere)} at other hosts`]
  return backlogs.length > 0 ? [{ text: `A backlog waits: ${parts.filter(Boolean).join('; ')}.` }] : []
}
