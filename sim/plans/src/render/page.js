// Draws the page of a report from the JSON inside it. Times are in milliseconds.
const $ = (id) => document.getElementById(id)
const data = JSON.parse($('data').textContent)
const { report } = data
const { timeline, compared } = report
const step = timeline.step_ms
const length = step * timeline.on_one_disk.length
const queues = Object.keys(report.channels)

const safe = (text) => String(text).replace(/[&<>"]/g, (c) => `&#${c.charCodeAt(0)};`)
const each = (items, html) => items.map(html).join('')
const exact = new Intl.NumberFormat('en').format
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 }).format
const count = (n) => n < 10000 ? exact(n) : compact(n).replace('K', 'k').replace(/\D$/, ' $&')
const clock = (ms) => `${Math.floor(ms / 60000)}:${String(Math.floor(ms / 1000) % 60).padStart(2, '0')}`
const file = (path) => safe(path.split('/').pop())
const share = (ms) => Math.min(ms / length, 1) * 100
const place = (from, to) => `left:${share(from)}%;width:${share(to) - share(from)}%`

let at = null
let beside = Boolean(compared)
let queue = queues.find((name) => report.channels[name].longest_wait_ms === report.longest_wait_ms)

/** The round number at the top of a chart. */
function ceiling (most) {
  const power = 10 ** Math.floor(Math.log10(Math.max(most, 10)))
  return power * [1, 2, 3, 4, 5, 6, 8, 10, 20].find((times) => times * power >= most * 1.05)
}

/** A chart with its legend. The other plan adds a line, which `pick` takes from its timeline. */
function lane ({ title, height, lines, pick, band, steady }) {
  const others = beside && pick(compared.timeline)
  if (others) lines.push({ name: file(compared.plan).replace(/\.toml$/, ''), look: 'in other dash', values: others, pace: compared.timeline.step_ms })
  const top = ceiling(Math.max(...lines.flatMap((line) => line.values), ...band?.[1] ?? []))
  const points = (values, pace = step) => [steady ? values[0] : 0, ...values].slice(0, length / pace + 1)
    .map((value, i) => `${share(i * pace).toFixed(2)} ${(100 - 100 * value / top).toFixed(1)}`)
  const shown = ({ values, pace = step }) => at === null
    ? steady ? '' : `at most ${count(Math.max(...values))}`
    : count(values[Math.max(Math.ceil(at / pace) - 1, 0)] ?? 0)
  const keys = each(lines, (line) => `<div class="key ${line.look}">${line.name}<b>${shown(line)}</b></div>`)
  const paths = each(lines, ({ values, pace, look }) => `<path class="${look}" d="M${points(values, pace).join('L')}"/>`)
  const area = steady ? '' : `<path class="area ${lines[0].look}" d="M${points(lines[0].values).join('L')}V100Z"/>`
  const spread = band ? `<path class="band wait" d="M${[...points(band[1]), ...points(band[0]).reverse()].join('L')}Z"/>` : ''
  const grid = each(height > 60 ? [0, 50] : [0], (y) => `<i style="top:${y}%"></i><small style="top:${y}%">${count(top * (1 - y / 100))}</small>`)
  return `<div class="lane"><div><h2>${title}</h2>${keys}${band ? '<p>band: 9 of 10 runs</p>' : ''}</div>
    <div class="plot" style="height:${height}px">${grid}<i style="top:100%"></i>
    <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">${area}${spread}${paths}</svg></div></div>`
}

/** Faults that overlap or touch get rows of their own. */
function faultRows () {
  const rows = [[]]
  for (const fault of [...timeline.faults].sort((one, other) => one[0] - other[0])) {
    const row = rows.find((it) => !it.length || share(fault[0] - it.at(-1)[1]) > 0.5)
    if (row) row.push(fault)
    else rows.push([fault])
  }
  return rows
}

/** A fault's name goes inside its bar, or behind it if there is more room. */
function faultBar ([from, to, text], i, row) {
  const gap = (row[i + 1]?.[0] ?? length) - to
  const isShort = share(to - from) < 10 && gap > to - from
  const room = $('axis').clientWidth * (isShort ? gap : to - from) / length
  const label = room < 48 ? '' : `<span style="max-width:${room}px">${safe(text.split(' ', 2).join(' '))}</span>`
  return `<div class="fault ${isShort ? 'short' : ''}" style="${place(from, to)}" title="${safe(text)}">${label}</div>`
}

function nodeLane () {
  const outages = (node) => timeline.outages.filter((it) => it.node === node)
    .map((it) => [it.from_ms, it.failover_ms ?? it.until_ms ?? length, it.until_ms ?? length])
  const state = (node) => {
    const now = at !== null && outages(node).find(([from, , until]) => at >= from && at < until)
    return now ? (at < now[1] ? 'off' : 'served by others') : ''
  }
  const bar = (node) => `<div class="node" data-name="${safe(node)}">${each(outages(node), ([from, failover, until]) =>
    `<i style="${place(from, failover)}"></i><i class="served" style="${place(failover, until)}"></i>`)}</div>`
  return `<div class="lane"><ul class="names">${each(report.nodes, (node) => `<li>${safe(node)}<span>${state(node)}</span></li>`)}</ul>
    <div class="nodes">${each(report.nodes, bar)}</div></div>`
}

function channelLanes () {
  const { published, finished, waiting } = timeline.channels[queue]
  const rates = [{ name: 'published', look: 'in', values: published }, { name: 'finished', look: 'out', values: finished }]
  const backlog = [{ name: 'messages', look: 'wait', values: waiting }]
  const band = beside ? null : report.seeds?.waiting[queue]
  return lane({ title: 'Messages a second', height: 88, lines: rates, steady: true, pick: (it) => it.channels[queue]?.finished }) +
    lane({ title: 'Waiting', height: 148, lines: backlog, band, pick: (it) => it.channels[queue]?.waiting })
}

function figure ({ label, value, detail, limit, missed, other }) {
  const note = beside ? `<p class="other">${file(compared.plan)}: ${other}</p>` : `<p>${safe(detail)}</p>`
  const check = limit ? `<p><i>${missed ? '✗' : '✓'}</i> ${limit} ${limit === '0' ? 'expected' : 'at most'}</p>` : ''
  return `<div class="${missed ? 'bad' : ''}"><dt>${label}</dt><dd>${value.replace(/[a-z]+/gi, '<small>$&</small>')}</dd>${note}${check}</div>`
}

function draw () {
  const alone = [{ name: 'messages', look: 'bad', values: timeline.on_one_disk }]
  $('figures').innerHTML = each(data.figures, figure)
  $('lanes').innerHTML = `
    <div class="over">${each(timeline.faults, ([from, to]) => `<div class="shade" style="${place(from, to)}"></div>`)}</div>
    <div class="lane"><h2>Faults</h2><div>${each(faultRows(), (row) => `<div class="plot faults">${each(row, faultBar)}</div>`)}</div></div>
    ${nodeLane()}${queue ? channelLanes() : ''}
    ${lane({ title: 'On one disk only', height: 48, lines: alone, pick: (it) => it.on_one_disk })}
    <div class="over">${at === null ? '' : `<div class="cursor" style="left:${share(at)}%"><time>${clock(at)}</time></div>`}</div>`
  $('alone').ariaPressed = !beside
  $('beside').ariaPressed = beside
  for (const event of $('events').querySelectorAll('button')) event.ariaCurrent = Number(event.value) === at
}

function trust () {
  if (!report.simulated) return '<p><b>Measured:</b> these were real nodes on one machine. The seed repeats the faults, and the figures vary.</p>'
  return `<p><b>To the second:</b> when nodes notice, take over and come back. The simulation runs the same program as your hosts.</p>
    <p><b>As good as the plan:</b> what waits, and for how long. It follows from the rates and times in ${file(report.plan)}.</p>
    <p><b>Not simulated:</b> CPU, the bandwidth of clients, and anything quicker than 5 ms.
    ${report.bundle > 1 ? `One simulated message stands for ${report.bundle}.` : ''}</p>`
}

/** Fill in what does not change. */
function write () {
  const tick = 1000 * ([1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600].find((seconds) => seconds * 12000 >= length) ?? 14400)
  const ticks = Array.from({ length: length / tick + 1 }, (_, i) => i * tick)
  const says = (text) => timeline.faults.some((fault) => fault[2] === text) ? `<b>${safe(text)}</b>` : safe(text)
  const row = ([name, it], i) => `<tr><td>${safe(name)}<td>${exact(it.finished)}<td>${exact(it.repeated)}<td>${data.waits[i]}`
  const parts = {
    subject: `${report.simulated ? 'simulation' : 'run'} of <b>${file(report.plan)}</b>`,
    summary: `<h1>${safe(data.headline)}</h1>${each(data.lead, (line) => `<p class="lead">${safe(line)}</p>`)}`,
    length: data.length,
    channel: each(queues, (name) => `<option ${name === queue ? 'selected' : ''}>${safe(name)}</option>`),
    alone: file(report.plan),
    beside: `beside ${file(compared?.plan ?? '')}`,
    axis: each(ticks, (ms) => `<span style="left:${share(ms)}%">${clock(ms)}</span>`),
    events: each(report.events, (it) => `<li><button value="${it.at_ms}"><time>${clock(it.at_ms)}</time><span>${says(it.text)}</span></button></li>`),
    channels: `<table><tr><th>Channel<th>Finished<th>Repeated<th>Longest wait${each(Object.entries(report.channels), row)}</table>
      ${data.disk ? `<p class="foot">${safe(data.disk)}</p>` : ''}
      ${each(data.traffic, (line) => `<p class="foot">${safe(line)}</p>`)}`,
    trust: trust(),
    footer: `<span>The same run again: <code>bruit ${report.simulated ? 'simulate' : 'dev --chaos'} ${safe(report.plan)}
      --seed ${data.seed}</code></span><span>bruit ${data.version}</span>`
  }
  for (const [id, html] of Object.entries(parts)) $(id).innerHTML = html
  document.title = `${report.plan}: ${data.headline}`
  $('choice').hidden = !compared
  $('channel').hidden = !queue
}

function go (to) {
  at = to === null ? null : Math.max(0, Math.min(length, to))
  draw()
}

$('lanes').onpointermove = (event) => {
  const box = $('axis').getBoundingClientRect()
  go(Math.round((event.clientX - box.left) / box.width * length / step) * step)
}
$('lanes').onpointerleave = () => go(null)
$('lanes').onkeydown = (event) => {
  const to = { ArrowLeft: (at ?? length + step) - step, ArrowRight: (at ?? -step) + step, Escape: null }[event.key]
  if (to === undefined) return
  event.preventDefault()
  go(to)
}
$('events').onclick = (event) => {
  const button = event.target.closest('button')
  if (button) go(Number(button.value))
}
$('channel').onchange = () => { queue = $('channel').value; draw() }
$('alone').onclick = () => { beside = false; draw() }
$('beside').onclick = () => { beside = true; draw() }
$('theme').onclick = () => {
  const { dataset } = document.documentElement
  const isDark = dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches
  dataset.theme = isDark ? 'light' : 'dark'
}
window.onresize = draw
write()
draw()
