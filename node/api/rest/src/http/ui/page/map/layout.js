// Where things lie on the map. Boxes are `{ x, y, width, height }` in the units of its picture, which is scaled to its panel.

export const CARD_HEIGHT = 88
export const CELL = 24
/** The room of a zone's name, and of the lines of figures above and below its cells. */
const [ZONE_HEAD, GROUP_HEAD, GROUP_FOOT] = [32, 48, 44]
const PADDING = 12

/**
 * For a wide, a medium and a narrow screen. `columns` of cards go by the number of zones in a row. Every other column is `stagger`
 * lower, so that an arrow between three cards passes none. So many `groups` of cells stand in a row, with a `gap` for arrows.
 */
const FORMATS = {
  wide: { name: 'wide', width: 1160, columns: [3, 4, 3, 4], card: 196, row: 180, stagger: 112, groups: 4, gap: 140 },
  medium: { name: 'medium', width: 560, columns: [3, 2, 3], card: 156, row: 220, stagger: 110, groups: 2, gap: 110 },
  narrow: { name: 'narrow', width: 380, columns: [2], card: 156, row: 280, stagger: 140, groups: 1, gap: 110 },
}

/** Most columns of cards on a wall in one row, and in two. */
const [ONE_ROW, TWO_ROWS] = [6, 8]

/**
 * A wall cannot scroll, and its map is scaled to half the screen's height. So each zone gets the columns that it needs for two
 * rows at most. If that is too wide, the hosts are `isCrowded` into cells, with one row of `named` cards.
 */
function wallFormat(zones) {
  const widths = (rows) => zones.map((zone) => Math.ceil((zone?.seats.length ?? 1) / rows))
  const sum = (all) => all.reduce((total, one) => total + one, 0)
  const spans = widths(sum(widths(1)) > ONE_ROW ? 2 : 1)
  const width = sum(spans) > 4 || sum(widths(1)) > ONE_ROW ? 1600 : 1160
  const card = Math.min(196, width / Math.min(sum(spans), TWO_ROWS) - 32)
  const isCrowded = sum(spans) > TWO_ROWS
  return { name: 'wide', width, spans, card, row: 180, stagger: 84, groups: 5, gap: 130, named: 6, isCrowded }
}

/** The format for a window of so many `pixels`. A wall names its zones. */
export function formatFor(pixels, zonesOfWall) {
  if (pixels < 1250) return pixels > 720 ? FORMATS.medium : FORMATS.narrow
  return zonesOfWall ? wallFormat(zonesOfWall) : FORMATS.wide
}

/** Gives each new key the first free seat. Those that are still there keep theirs. */
function seat(seats = [], keys) {
  const [wanted, seated] = [new Set(keys), new Set(seats)]
  const next = seats.map((key) => (wanted.has(key) ? key : null))
  for (const key of keys.filter((key) => !seated.has(key))) {
    const free = next.indexOf(null)
    next[free < 0 ? next.length : free] = key
  }
  return next
}

const inOrder = new Intl.Collator('en', { numeric: true }).compare
/** The seats of the zones, and of the hosts in each, for as long as the page is open. */
let zoneSeats = []
let hostSeats = new Map()

/** The zones in their seats, each as `{ name, seats }`. A free seat is `null`. */
export function seated(hosts) {
  // A host that has just started may not have told its zone yet.
  const lastZone = ({ id }) => [...hostSeats].find(([, seats]) => seats.includes(id))?.[0]
  for (const host of hosts.filter(({ zone, row }) => !zone && !row)) host.zone = lastZone(host) ?? host.zone
  const zones = Map.groupBy(hosts.toSorted((one, other) => inOrder(one.name, other.name)), (host) => host.zone)
  const byId = new Map(hosts.map((host) => [host.id, host]))
  zoneSeats = seat(zoneSeats, [...zones.keys()].toSorted(inOrder))
  // Otherwise a newcomer that had no zone for a moment would leave an empty column.
  while (zoneSeats.at(-1) === null) zoneSeats.pop()
  hostSeats = new Map([...zones].map(([name, members]) => [name, seat(hostSeats.get(name), members.map((host) => host.id))]))
  return zoneSeats.map((name) => (name == null ? null : { name, seats: hostSeats.get(name).map((id) => byId.get(id) ?? null) }))
}

const bottomOf = (boxes, least) => Math.max(least, ...boxes.map((box) => box.y + box.height))

/** Cards for `seats`, in so many `columns` from the column `first` on. */
export function cardsAt(seats, format, { top, first = 0, columns, pitch }) {
  const card = (host, at) => {
    const column = first + (at % columns)
    const y = top + Math.floor(at / columns) * format.row + (column % 2) * format.stagger
    return host && { host, x: (column + 0.5) * pitch - format.card / 2, y, width: format.card, height: CARD_HEIGHT }
  }
  return seats.map(card).filter(Boolean)
}

/** Lays the zones out in rows of `across`. `place(zone, column, top)` returns its box, and all of a row get the same height. */
function inRows(zones, across, { top, gap }, place) {
  const boxes = []
  for (let first = 0; first < zones.length; first += across) {
    const row = zones.slice(first, first + across).flatMap((zone, column) => (zone ? place(zone, column, top) : []))
    const bottom = bottomOf(row, top)
    boxes.push(...row.map((box) => ({ ...box, height: bottom - box.y })))
    top = bottom + gap
  }
  return boxes
}

/** A few hosts: a card for each, inside its zone. */
export function withCards(zones, format) {
  const evenly = (across) => Array(across).fill(format.columns[across - 1] / across)
  const spans = format.spans ?? evenly(Math.min(zones.length, format.columns.length))
  const columnsBefore = (place) => spans.slice(0, place).reduce((sum, span) => sum + span, 0)
  const pitch = format.width / columnsBefore(spans.length)
  const boxes = inRows(zones, spans.length, { top: 2, gap: 2 * PADDING }, (zone, place, top) => {
    const [first, columns] = [columnsBefore(place), spans[place]]
    const cards = cardsAt(zone.seats, format, { top: top + ZONE_HEAD + 2 * PADDING, first, columns, pitch })
    const height = bottomOf(cards, top) + 3 * PADDING - top
    return { zone, cards, x: first * pitch + 4, y: top, width: columns * pitch - 8, height }
  })
  return { zones: boxes, cards: boxes.flatMap((box) => box.cards), height: bottomOf(boxes, 0) + 2 }
}

/** Many hosts: a box for each zone, with a cell for each host. */
export function withCells(zones, format) {
  const across = Math.min(zones.length, format.groups)
  // Arrows pass above and below the box in the middle, or beside it on a narrow screen.
  const [margin, side] = [across > 2 ? 76 : 4, across < zones.length ? 44 : 4]
  const width = (format.width - 2 * side - (across - 1) * format.gap) / across
  const perRow = Math.floor((width - 2 * PADDING) / CELL)
  const boxes = inRows(zones, across, { top: margin, gap: format.gap }, (zone, column, y) => {
    const x = side + column * (width + format.gap)
    const cell = (host, at) => host && { host, x: x + PADDING + (at % perRow) * CELL, y: y + GROUP_HEAD + Math.floor(at / perRow) * CELL }
    const height = GROUP_HEAD + Math.ceil(zone.seats.length / perRow) * CELL + GROUP_FOOT
    return { zone, cells: zone.seats.map(cell).filter(Boolean), x, y, width, height }
  })
  return { zones: boxes, height: bottomOf(boxes, 0) + margin }
}

/** How far the control point of an arrow may lie beside the straight line, and where along it its label may stand. */
const BENDS = [22, 64, 106, 160, 230, 310, 390, 470].flatMap((bend) => [bend, -bend])
const LABEL_PLACES = [0.5, 0.38, 0.62, 0.26, 0.74]
const LABEL = { width: 104, height: 18 }
const POINTS = 48

const overlap = (one, other, margin = 0) =>
  one.x < other.x + other.width + margin && other.x < one.x + one.width + margin && one.y < other.y + other.height + margin && other.y < one.y + one.height + margin
const isIn = ({ x, y }, box, margin) => overlap({ x, y, width: 0, height: 0 }, box, margin)
const squareOf = ({ x, y }) => `${Math.round(x / 12)} ${Math.round(y / 12)}`

/** The points of a curve between the middles of two boxes, from edge to edge. */
function curve(from, to, bend) {
  const [start, end] = [from, to].map(({ x, y, width, height }) => ({ x: x + width / 2, y: y + height / 2 }))
  const length = Math.hypot(end.x - start.x, end.y - start.y)
  const control = { x: (start.x + end.x) / 2 + (bend * (end.y - start.y)) / length, y: (start.y + end.y) / 2 - (bend * (end.x - start.x)) / length }
  const at = (t, axis) => (1 - t) ** 2 * start[axis] + 2 * t * (1 - t) * control[axis] + t ** 2 * end[axis]
  const points = Array.from({ length: POINTS * 2 + 1 }, (_, step) => ({ x: at(step / POINTS / 2, 'x'), y: at(step / POINTS / 2, 'y') }))
  return points.filter((point) => !isIn(point, from, 1) && !isIn(point, to, 3))
}

/**
 * Finds a way and a label's place for each arrow `{ from, to }` between two of the `boxes`. The first ones choose first. Each
 * takes the flattest curve that stays in the `frame`, crosses no box, and keeps off the lines and labels so far.
 */
export function routed(arrows, boxes, frame) {
  const [squares, labels, lines] = [new Set(), [], []]
  const isOut = (point) => !isIn(point, frame, 0)
  const labelAt = (points, place) => {
    const { x, y } = points[Math.floor(place * points.length)]
    const box = { x: x - LABEL.width / 2, y: y - LABEL.height / 2, ...LABEL }
    const hits = [...boxes, ...labels].filter((other) => overlap(box, other)).length + [box, { x: box.x + box.width, y: box.y + box.height }].filter(isOut).length
    const crossed = lines.filter((line) => line.some((point) => isIn(point, box, 0))).length
    return { box, x, y, cost: 300 * hits + 40 * crossed + 50 * Math.abs(place - 0.5) }
  }
  const cheapest = (all) => all.reduce((best, one) => (one.cost < best.cost ? one : best))
  const way = ({ from, to }, bend) => {
    const points = curve(from, to, bend)
    if (points.length < 2) return { cost: Infinity }
    const label = cheapest(LABEL_PLACES.map((place) => labelAt(points, place)))
    const cost = (point) =>
      100 * (isOut(point) || boxes.some((box) => isIn(point, box, 0))) + 12 * squares.has(squareOf(point)) + 6 * labels.some((box) => isIn(point, box, 0))
    return { points, label, cost: points.reduce((sum, point) => sum + cost(point), label.cost + Math.abs(bend) / 4) }
  }
  return arrows.flatMap((arrow) => {
    // The bends grow, so the rest need no look once a way costs less than they do by themselves.
    const { points, label } = BENDS.reduce((best, bend) => (best.cost <= Math.abs(bend) / 4 ? best : cheapest([best, way(arrow, bend)])), { cost: Infinity })
    if (!points) return []
    points.forEach((point) => squares.add(squareOf(point)))
    labels.push(label.box)
    lines.push(points)
    return { ...arrow, points, label }
  })
}
