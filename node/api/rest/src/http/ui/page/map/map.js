// The map of the mesh. A few hosts get a card each, with arrows between them. Many get a cell each, with arrows between their
// zones, and only the unusual ones a card.

import { h } from '../dom.js'
import { count, counted, rate } from '../format.js'
import { button, link, panel } from '../parts.js'
import { CARD_HEIGHT, CELL, cardsAt, formatFor, routed, seated, withCards, withCells } from './layout.js'
import { BACKLOG_MIN, backlogStory, hostStory, isAway, sumOf, survey } from './model.js'

/** Most hosts that all get a card, and most cards among more hosts. */
const [FEW, NAMED] = [12, 8]
/** Most arrows of one kind. The largest are drawn. */
const ARROWS_MAX = 12

/** Once grouped, the map stays so, or a mesh at that limit would make it jump. */
let isGrouped = false

/** Each condition has a word and a sign, so that none depends on its colour. */
const conditions = {
  down: ['Down', '×'],
  retired: ['Retired', '–'],
  left: ['Stopped', '–'],
  suspect: ['Suspect', '?'],
  silent: ['No response', '?'],
  draining: ['Draining', '↓'],
  drained: ['Drained', '✓'],
}

/** What is unusual without a finding has a look that is no alarm. */
function looksOf(host) {
  const all = [conditions[host.condition], host.isOnOneDisk && ['One disk', '1']].filter(Boolean)
  if (host.gravity && all.length === 0) all.push(['Trouble', '!'])
  if (host.serves.length > 0) all.push(['Serving', 'S'])
  return { look: host.gravity ?? (all.length > 0 && 'info'), words: all.map(([word]) => word), sign: all[0]?.[1] }
}

/** Names mostly differ at one of their ends. */
function shortened(name, most) {
  const letters = [...name]
  return letters.length <= most ? name : `${letters.slice(0, most - 9).join('')}…${letters.slice(-8).join('')}`
}

const known = (value, show, what) => (value == null ? `${what} unknown` : `${show(value)} ${what}`)

/** The two lines of figures on a card. */
function figuresOf(host, most) {
  if (host.toDrain != null) return [`${count(host.toDrain)} left to drain`, known(host.waiting, count, 'waiting')]
  if (!isAway(host)) return [known(host.published, rate, 'published'), known(host.waiting, count, 'waiting')]
  const [served] = host.servers
  const lost = host.lost > 0 && `${count(host.lost)} out of reach`
  return served ? [`served by ${shortened(served.to.name, most - 8)}`, lost || `${count(served.left)} left`] : [lost]
}

/** All that is known of a host, for the pointer and for screen readers. */
const titleOf = (host) => h('title', [host.name, ...looksOf(host).words, ...figuresOf(host, Infinity)].filter(Boolean).join(', '))

/** What makes a drawing of a host selectable. On a wall, `select` is missing. */
function selectable(host, { selected, select }, isTabStop) {
  const named = { key: host.id, 'data-host': host.id }
  if (!select) return { ...named, role: 'img' }
  // Among many hosts, the cards change with the selection. The focus then goes to the host's cell.
  const choose = (id) => {
    select(id)
    requestAnimationFrame(() => document.activeElement === document.body && document.querySelector(`.map [data-host="${host.id}"]`)?.focus())
  }
  const toggle = () => choose(host === selected ? null : host.id)
  const onkeydown = (event) => {
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key]
    const all = [...document.querySelectorAll('.map [data-host]')]
    if (step) all[all.indexOf(event.currentTarget) + step]?.focus()
    else if (event.key === 'Enter' || event.key === ' ') toggle()
    else if (event.key === 'Escape') choose(null)
    else return
    event.preventDefault()
  }
  return { ...named, role: 'button', tabindex: isTabStop ? '0' : '-1', 'aria-pressed': String(host === selected), onclick: toggle, onkeydown }
}

/** A card that does not stand in its zone names it. */
function card({ host, x, y, width, height }, view, namesZone = false) {
  const { look, words } = looksOf(host)
  const most = Math.floor(width / 8.2)
  const [first, second] = figuresOf(host, most + 4)
  const isFull = view.backlogs.includes(host)
  const lines = [
    h('text.name', shortened(host.name, most), namesZone && host.zone && host.name.length + host.zone.length < most && h('tspan', ` in ${host.zone}`)),
    words.length > 0 && h('text.state', [conditions[host.condition]?.[1], words.join(' · ')].filter(Boolean).join(' ')),
    first && h('text', first),
    second && h('text', { class: isFull ? 'backlog' : null }, isFull ? `Backlog: ${count(host.waiting)}` : second),
  ].filter(Boolean)
  const top = (height - lines.length * 18) / 2 + 13
  return h(
    'g.card',
    { ...selectable(host, view, true), class: [look, host.condition, view.isDimmed(host) && 'dimmed'].filter(Boolean).join(' '), transform: `translate(${x} ${y})` },
    titleOf(host),
    h('rect', { width, height, rx: 8 }),
    // An inner picture cuts off what is still too wide.
    h('svg', { width: width - 6, height }, lines.map((line, at) => ({ ...line, attributes: { ...line.attributes, x: 12, y: top + 18 * at } }))),
  )
}

function cell({ host, x, y }, view, isTabStop) {
  const { look, sign } = looksOf(host)
  const size = CELL - 4
  const filled = host.waiting >= BACKLOG_MIN && Math.max(3, (size * host.waiting) / view.backlogs[0].waiting)
  return h(
    'g.cell',
    { ...selectable(host, view, isTabStop), class: [look, host.condition, view.isDimmed(host) && 'dimmed'].filter(Boolean).join(' '), transform: `translate(${x} ${y})` },
    titleOf(host),
    h('rect', { width: size, height: size, rx: 4 }),
    filled && h('rect.backlog', { y: size - filled, width: size, height: filled, rx: 3 }),
    sign && h('text', { x: size / 2, y: 15 }, sign),
  )
}

const verbs = { copy: 'copies', deliver: 'delivers' }
const said = ({ kind, rate: perSecond, left }) => (kind === 'serve' ? `${count(left)} left` : [verbs[kind], perSecond != null && rate(perSecond)].filter(Boolean).join(' '))

/** The lines come first, so that none crosses out a label. A failover's label lies on top. */
function arrows(ways) {
  const line = ({ kind, from, to, points }) => {
    const [before, tip] = points.slice(-2)
    const angle = (Math.atan2(tip.y - before.y, tip.x - before.x) * 180) / Math.PI
    return h(
      `g.arrow.${kind}`,
      { class: kind === 'serve' && from.host.gravity, 'data-from': from.host?.id, 'data-to': to.host?.id },
      h('path.shaft', { d: `M${points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join('L')}` }),
      h('path.head', { d: 'M1 0-10-5v10z', transform: `translate(${tip.x} ${tip.y}) rotate(${angle})` }),
    )
  }
  const label = (way) => {
    const width = 6.4 * said(way).length + 8
    // A failover's arrow may be as short as its label.
    const y = way.label.y - (way.kind === 'serve' ? 17 : 0)
    return h(`g.label.${way.kind}`, { class: way.kind === 'serve' && way.from.host.gravity, transform: `translate(${way.label.x} ${y})` }, h('rect', { x: -width / 2, y: -8, width, height: 16, rx: 8 }), h('text', { y: 4 }, said(way)))
  }
  return [h('g', ways.map(line)), h('g', ways.toReversed().map(label))]
}

/** The arrows for the largest `links` between `boxes`, and how many links have none. */
function drawn(links, boxOf, boxes, frame) {
  const between = links.map((one) => ({ ...one, from: boxOf(one.from), to: boxOf(one.to) })).filter(({ from, to }) => from && to)
  const largest = (kind) => between.filter((one) => one.kind === kind).toSorted((one, other) => (other.rate ?? 0) - (one.rate ?? 0)).slice(0, ARROWS_MAX)
  // In an order that does not depend on the rates, so that the arrows stay where they are.
  const place = ({ from, to }) => boxes.indexOf(from) * boxes.length + boxes.indexOf(to)
  const chosen = ['serve', 'deliver', 'copy'].flatMap((kind) => largest(kind).toSorted((one, other) => place(one) - place(other)))
  return { picture: arrows(routed(chosen, boxes, frame)), hidden: links.length - chosen.length }
}

const cardOf = (cards) => (host) => cards.find((one) => one.host === host)
const outline = ({ x, y, width, height }) => h('rect.zone', { x, y, width, height, rx: 10 })
const zoneName = ({ zone, x, y, width }) => h('text.name', { x: x + 12, y: y + 21 }, shortened(zone.name || 'No zone', Math.floor(width / 9)))

function fewHosts(zones, format, view) {
  const { zones: boxes, cards, height } = withCards(zones, format)
  const { picture, hidden } = drawn(view.links, cardOf(cards), cards, { x: 0, y: 0, width: format.width, height })
  const isNamed = boxes.some(({ zone }) => zone.name)
  return { height, hidden, parts: [h('g', isNamed && boxes.map((box) => [outline(box), zoneName(box)])), picture, h('g', cards.map((one) => card(one, view)))] }
}

/** The sums of the copies and deliveries from zone to zone. */
function betweenZones(links) {
  const groups = Map.groupBy(links.filter(({ kind }) => kind !== 'serve'), ({ kind, from, to }) => JSON.stringify([kind, from.zone, to.zone]))
  return [...groups.values()].map((all) => ({ ...all[0], rate: all.some((one) => one.rate != null) ? sumOf(all, (one) => one.rate) : null }))
}

function zoneGroup(box, sums, view, firstCell) {
  const hosts = box.cells.map(({ host }) => host)
  const atLeast = hosts.some((host) => !isAway(host) && host.published == null) ? '≥ ' : ''
  const inside = sums.filter(({ from, to }) => from.zone === box.zone.name && to.zone === box.zone.name)
  const line = (y, text) => h('text', { x: box.x + 12, y }, text)
  return h(
    'g',
    { key: box.zone.name },
    outline(box),
    zoneName(box),
    line(box.y + 38, `${counted(hosts.length, 'host')} · ${atLeast}${rate(sumOf(hosts, (host) => host.published))} published`),
    h('g', box.cells.map((one) => cell(one, view, one === firstCell))),
    inside.toSorted((one, other) => (one.kind < other.kind ? -1 : 1)).map((one, at) => line(box.y + box.height - 26 + 16 * at, `${said(one)} inside`)),
  )
}

/** The hosts that get a card among many: the selected one with its peers, or else the unusual ones, each server behind its owner. */
function namedHosts({ hosts, links, selected, backlogs }) {
  const rank = ({ kind, rate }) => (kind === 'deliver' ? rate : Infinity)
  if (selected) {
    const peers = links.toSorted((one, other) => rank(other) - rank(one) || 0).map(({ from, to }) => (from === selected ? to : from))
    return [...new Set([peers[0], selected, ...peers])].filter(Boolean).slice(0, NAMED)
  }
  const failovers = links.filter(({ kind }) => kind === 'serve').toSorted((one, other) => other.left - one.left).slice(0, 2)
  const unusual = hosts.filter((host) => looksOf(host).look).toSorted((one, other) => isAway(other) - isAway(one))
  return [...new Set([...failovers.flatMap(({ from, to }) => [from, to]), ...backlogs, ...unusual])].slice(0, NAMED)
}

function manyHosts(zones, format, view) {
  const { zones: boxes, height: top } = withCells(zones, format)
  const sums = betweenZones(view.links)
  const across = sums.filter(({ from, to }) => from.zone !== to.zone)
  const ofZones = drawn(across, (host) => boxes.find(({ zone }) => zone.name === host.zone), boxes, { x: 0, y: 0, width: format.width, height: top })

  const columns = format.named ?? format.columns.at(-1)
  const grid = view.selected || columns < 3 ? format : { ...format, row: CARD_HEIGHT + 48, stagger: 0 }
  const cards = cardsAt(namedHosts(view).slice(0, format.named), { ...grid, card: format.card - 20 * (columns > 2) }, { top: top + 12, columns, pitch: format.width / columns })
  const height = Math.max(top, ...cards.map(({ y }) => y + CARD_HEIGHT + 28))
  const links = view.links.filter(({ kind }) => view.selected || kind === 'serve')
  const ofCards = drawn(links, cardOf(cards), cards, { x: 0, y: top, width: format.width, height: height - top })

  const groups = boxes.map((box) => zoneGroup(box, sums, view, boxes[0].cells[0]))
  return { height, hidden: ofZones.hidden + ofCards.hidden, parts: [h('g', groups), ofZones.picture, ofCards.picture, h('g', cards.map((one) => card(one, view, boxes.length > 1)))] }
}

/** The picture alone, and how many links it leaves out. With `select`, a host can be `selected`, and only its links are drawn. Without it, this is a wall. */
export function drawing(mesh, selected, select) {
  const links = mesh.links.filter(({ from, to }) => !selected || from === selected || to === selected)
  const linked = new Set(links.flatMap(({ from, to }) => [from, to]))
  const view = { ...mesh, links, selected, select, isDimmed: (host) => selected && host !== selected && !linked.has(host) }
  isGrouped ||= mesh.hosts.length > FEW
  const zones = seated(mesh.hosts)
  const format = formatFor(innerWidth, !select && zones)
  const hasCells = isGrouped || format.isCrowded
  const { parts, height, hidden } = (hasCells ? manyHosts : fewHosts)(zones, format, view)
  const attributes = { key: `grouped ${hasCells}`, class: format.name, viewBox: `0 0 ${format.width} ${height}`, role: 'group', 'aria-label': `The mesh as ${mesh.viewer} sees it` }
  return { hidden, picture: h('svg.map', attributes, parts) }
}

function legend(hidden) {
  const sample = (kind, text) =>
    h('li', h('svg', { viewBox: '0 -6 44 12', 'aria-hidden': 'true' }, h(`g.arrow.${kind}`, h('path.shaft', { d: 'M0 0h36' }), h('path.head', { d: 'M43 0 32-5v10z' }))), text)
  return h(
    'ul.legend',
    sample('copy', 'copies to a replica'),
    sample('deliver', 'delivers to consumers'),
    sample('serve', 'is served by'),
    isGrouped && h('li', '× down   – stopped or retired   ? unknown   ↓ draining   ✓ drained   ! trouble   1 one disk   S serving   filled: backlog'),
    hidden > 0 && h('li', `${counted(hidden, 'smaller link')} not drawn`),
  )
}

export function meshMap(data, { states, chosen }, set) {
  const mesh = survey(data, states, set)
  const selected = mesh.hosts.find(({ id }) => id === chosen)
  const { picture, hidden } = drawing(mesh, selected, (id) => set({ chosen: id }))
  const story = [...hostStory(mesh), ...backlogStory(mesh)]
  const tools = selected ? [link(['mesh', selected.id], `Open ${shortened(selected.name, 24)}`), button('Show all', () => set({ chosen: null }))] : h('p', 'Select a host to see its links')
  return panel(
    { title: 'Map', note: `as ${shortened(mesh.viewer, 40)} sees it`, tools, class: 'mapped' },
    picture,
    story.length > 0 && h('ul.findings', { 'aria-label': 'What is unusual' }, story.map(({ look, text }) => h('li', { class: look ?? 'info' }, h('b', text)))),
    legend(hidden),
  )
}
