// Whether the wall, the map and a flow can be read and used on screens of all sizes: `BRUIT_BIN=... node sizes.mjs`.
// One real node stands for many, since only the layout matters.

import assert from 'node:assert/strict'
import { Host, examine, open, run, shows, until, whole } from './fleet.mjs'
import { consumer, producer } from './nsq.mjs'

const [PHONE, SIDEWAYS, TABLET, DESK, TV] = [[390, 844], [844, 390], [1024, 768], [1440, 900], [1920, 1080]].map(([width, height]) => ({ width, height }))
const LONG = 'payments.checkout.completed.events.v2'
const CHANNELS = ['billing', 'mail', 'fraud', 'audit', 'search']

/** The zone of each host that the pages are told of. The fifth is down. */
let zones = []

function multiply(data) {
  const [real] = data.nodes
  const id = (at) => (at % zones.length).toString(16).padStart(16, '0')
  data.nodes = zones.map((zone, at) => ({
    ...real,
    id: id(at),
    host: `web-${at + 1}`,
    zone,
    copies: { ...real.copies, wanted: 2, have: 2, holders: [{ node: id(at + 1) }], owners: at === 5 ? [{ node: id(4), messages: 4000, handed_out: true }] : [] },
    ...(at === 4 && { state: 'down', why: 'is down' }),
  }))
  data.findings = [{ gravity: 'bad', kind: 'down', at: ['mesh', id(4)], what: 'web-5', says: 'is down.' }]
  return data
}

async function visit(host, place, viewport) {
  const page = await open(host, 'topics', { viewport })
  await page.route(/\/ui\/data\?.*links=1/, async (route) => route.fulfill({ json: multiply(await (await route.fetch()).json()) }).catch(() => {}))
  await page.goto(`http://${host.http}/ui/#/${place}`)
  await shows(page, '.map [data-host]', 'web-12')
  return page
}

async function close(page) {
  await page.unrouteAll({ behavior: 'ignoreErrors' })
  await page.close()
}

/** Checks the smallest text within `selector`, in pixels on the screen. */
async function assertReadable(page, selector, least, name) {
  const smallest = await page.locator(`${selector} *`).evaluateAll((all) => {
    const texts = all.filter((one) => one.tagName !== 'title' && one.checkVisibility() && [...one.childNodes].some((child) => child.data?.trim()))
    return Math.min(...texts.map((one) => parseFloat(getComputedStyle(one).fontSize) * (one.getScreenCTM?.().a ?? 1)))
  })
  console.log(`the smallest text of ${name} has ${smallest.toFixed(1)} px`)
  assert.ok(smallest >= least && smallest < Infinity, name)
}

const isInView = (locator) =>
  locator.evaluate((one) => {
    const { top, bottom } = one.getBoundingClientRect()
    return top >= 0 && bottom <= globalThis.innerHeight
  })

async function walls(host) {
  const many = [LONG, ...CHANNELS.map((channel) => `${LONG}/${channel}`), ...Array.from({ length: 18 }, (_, at) => `topic-${at}`)]
  for (const topic of many.slice(6)) await host.publish(topic, 1)
  const cases = { 'one-zone': [1, many.slice(0, 2)], 'four-zones': [4, many.slice(0, 2)], 'many-tiles': [3, many] }
  for (const [name, [count, queues]] of Object.entries(cases)) {
    zones = Array.from({ length: 12 }, (_, at) => `fra-${(at % count) + 1}`)
    const page = await visit(host, `wall?show=${queues}&map`, TV)
    await assertReadable(page, '.wall', 14, name)
    const cut = await page.locator('.tile').evaluateAll((all) => all.filter((one) => one.scrollHeight > one.clientHeight + 1).map((one) => one.textContent))
    assert.deepEqual(cut, [])
    assert.ok(await isInView(page.locator('.wall > footer')))
    await examine(page, `wall-${name}`)
    if (queues === many) {
      await page.setViewportSize(PHONE)
      await shows(page, '.map.narrow', 'web-12')
      await assertReadable(page, '.wall', 11, 'the wall on a phone')
      await examine(page, 'wall-many-phone')
    }
    await close(page)
  }

  console.log('any name may be asked for, and Backspace leaves the wall as a whole')
  const page = await open(host, `topics/${LONG}`, { viewport: PHONE })
  await page.getByRole('button', { name: 'Wall' }).click()
  await shows(page, '.tile', `${LONG}today`)
  await page.goto(`http://${host.http}/ui/#/wall?show=toString,${LONG}/mail`)
  await shows(page, '.tile', 'toStringNo node that responds has this.')
  await page.keyboard.press('Backspace')
  await until('the topic is back', () => page.url().endsWith(`#/topics/${LONG}`))
  await page.close()
}

async function maps(host) {
  const page = await visit(host, 'mesh', DESK)
  for (const [name, viewport, format] of [['tablet', TABLET, 'medium'], ['sideways', SIDEWAYS, 'medium'], ['phone', PHONE, 'narrow']]) {
    await page.setViewportSize(viewport)
    await shows(page, `.map.${format}`, 'web-12')
    await assertReadable(page, '.map', 10, `the map on a ${name}`)
    if (name === 'tablet') await examine(page, 'map-tablet')
  }
  await page.locator('.map .card', { hasText: 'web-12' }).click()
  assert.ok(await isInView(page.getByRole('link', { name: 'Open web-12' })))
  await examine(page, 'map-phone')
  await page.getByRole('button', { name: 'Show all' }).click()

  console.log('the focus outlasts the card that had it')
  await page.setViewportSize(DESK)
  zones.push('fra-1')
  const cell = page.locator('.map .cell', { hasText: 'web-13' })
  await cell.click()
  await page.locator('.map .card', { hasText: 'web-13' }).focus()
  await page.keyboard.press('Escape')
  await until('its cell has the focus', () => cell.evaluate((one) => one === document.activeElement))
  await close(page)

  const wall = await visit(host, `wall?show=${LONG},${LONG}/mail&map`, TV)
  await assertReadable(wall, '.wall', 14, 'a wall with cells')
  await examine(wall, 'wall-cells')
  await close(wall)
}

async function flows(host) {
  const page = await open(host, 'topics/copy')
  await shows(page, '.flow .sources', /route [1-9]/)
  assert.equal(await page.locator('.flow .sources > li').count(), 1, 'nobody publishes to it')

  await page.goto(`http://${host.http}/ui/#/topics/${LONG}`)
  await shows(page, '.flow .targets', 'search')
  assert.ok(await isInView(page.getByRole('heading', { name: /tail/i })))
  await host.post(`topic/pause?topic=${LONG}`)
  await shows(page, '.flow .targets > li', /^pausedmail/)
  await page.locator('.flow').scrollIntoViewIfNeeded()
  await examine(page, 'flow-paused')
}

await run(async () => {
  const host = new Host('web-1')
  await whole([host])
  for (const channel of CHANNELS) await host.post(`declare?topic=${LONG}&channel=${channel}`)
  await host.post('declare?topic=copy&channel=archive')
  await host.post(`routes/add?source=${LONG}&target=copy`)
  const send = producer(host.tcp, 'shop')
  setInterval(() => send(LONG, Array(20).fill('{}')), 1000)
  consumer(host.tcp, 'mailer', LONG, 'mail', 10, (_, finish) => finish())
  await walls(host)
  await maps(host)
  await flows(host)
})
