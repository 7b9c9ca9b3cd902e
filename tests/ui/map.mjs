// The map and a topic's flow in a real browser, on nodes that die and return: `BRUIT_BIN=... node map.mjs few|zones|many`.

import assert from 'node:assert/strict'
import { hostname } from 'node:os'
import { Host, examine, open, run, shows, until, whole } from './fleet.mjs'
import { consumer, producer } from './nsq.mjs'

const [PHONE, DESK, TV] = [[390, 844], [1440, 900], [1920, 1080]].map(([width, height]) => ({ width, height }))
const STORY = '[aria-label="What is unusual"] li'
const zone = (name) => `--topology-zone=${name}`

/** Publishes so many messages a second, until the process ends or the host does. */
function steadily(host, topic, perSecond) {
  const send = producer(host.tcp, 'shop')
  setInterval(() => send(topic, Array(perSecond).fill('{"order":1}')), 1000)
}

const consume = (host, topic, channel, ms, ready) => consumer(host.tcp, channel, topic, channel, ready, (_, finish) => setTimeout(finish, ms))

const drawn = (page, { name }, kind = 'card') => page.locator(`.map .${kind}`, { hasText: new RegExp(`^${name},`) })

/** Where on the screen each host is. While the page's own node is late, a notice pushes the whole map down. */
const places = (page, kind) =>
  until('the page is up to date', () =>
    page.evaluate((kind) => {
      const place = (one) => `${one.dataset.host} ${one.getScreenCTM().e.toFixed()} ${(one.getScreenCTM().f + globalThis.scrollY).toFixed()}`
      return !document.querySelector('main.gone') && [...document.querySelectorAll(`.map .${kind}`)].map(place)
    }, kind),
  )

/** A style of the first arrow of a kind. It is found and read in one step, since the page reuses an element for another arrow. */
const styleOf = (page, kind, property) =>
  until(`an arrow of the kind ${kind} is drawn`, () =>
    page.evaluate(([kind, property]) => {
      const line = document.querySelector(`.map .${kind} .shaft`)
      return line && getComputedStyle(line)[property]
    }, [kind, property]),
  )

async function assertKept(page, kind, before) {
  const now = await places(page, kind)
  assert.deepEqual(before.filter((place) => !now.includes(place)), [], `hosts have moved to ${now}`)
}

async function onOtherScreens(page, host, name) {
  await page.setViewportSize(PHONE)
  await until('the map is narrow', async () => (await page.locator('.map').getAttribute('viewBox')).startsWith('0 0 380 '))
  await examine(page, `${name}-phone`)
  await page.setViewportSize(DESK)
  const wall = await open(host, 'wall?show=orders,orders/billing&map', { viewport: TV })
  await shows(wall, '.banner.bad', 'is down')
  await examine(wall, `${name}-wall`)
  await wall.close()
}

async function few() {
  const hosts = [['web-1', 'fra-1'], ['web-2', 'fra-2'], ['web-3', 'fra-3']].map(([name, at]) => new Host(name, zone(at)))
  const [first, second, third] = hosts
  await whole(hosts)
  for (const queue of ['topic=orders&channel=billing', 'topic=orders&channel=mail', 'topic=audit&channel=archive']) await first.post(`declare?${queue}`)
  await first.post('routes/add?source=orders&target=audit')
  hosts.forEach((host, at) => steadily(host, 'orders', 20 * (at + 1)))
  consume(first, 'orders', 'billing', 10, 1)
  consume(third, 'orders', 'mail', 0, 100)
  consume(third, 'audit', 'archive', 0, 100)
  await second.publish('orders', 12_000)

  const page = await open(first, 'mesh')
  await shows(page, '.map .label.copy', /copies [1-9]/)
  await shows(page, '.map .label.deliver', /delivers [1-9]/)
  await shows(page, STORY, /A backlog waits: [\d., k]+ at web-2/)
  assert.notEqual(await styleOf(page, 'copy', 'strokeDasharray'), await styleOf(page, 'deliver', 'strokeDasharray'))
  const before = await places(page, 'card')

  const flow = await open(first, 'topics/orders')
  await shows(flow, '.flow .box.warn', /billing[\d., k]+ waiting.*at web-2/)
  await shows(flow, '.flow .sources li', /web-3[1-9]/)
  await shows(flow, '.flow .targets li', /^[1-9].*mail.*[1-9][\d.,]*\/s.+1 consumer/)
  await shows(flow, '.flow .targets li li', hostname())
  await shows(flow, '.flow .targets li', /^route [1-9].*audit[1-9].* published/)
  await examine(flow, 'flow')
  await flow.setViewportSize(PHONE)
  await examine(flow, 'flow-phone')
  await flow.close()
  await examine(page, 'calm')

  console.log('the keyboard selects a host, and only its links stay')
  await drawn(page, first).focus()
  await page.keyboard.press('ArrowRight')
  await page.keyboard.press('Enter')
  await page.getByRole('link', { name: 'Open web-2' }).waitFor()
  const id = await drawn(page, second).getAttribute('data-host')
  const ends = await page.locator('.map .arrow').evaluateAll((all) => all.map(({ dataset }) => [dataset.from, dataset.to]))
  assert.ok(ends.length > 0 && ends.every((both) => both.includes(id)), JSON.stringify(ends))
  await examine(page, 'selected')
  await page.keyboard.press('Escape')
  await page.getByText('Select a host').click()

  const published = async () => (await first.get('ui/data?topic=orders&again=1')).topics[0].published.reduce((sum, rate) => sum + rate, 0)
  await until('the neighbours have seen two more points of the chart', async () => (await first.get('ui/data?topic=orders')).topics[0].published.filter(Boolean).length > 2)
  const charted = await published()
  await second.kill()
  await shows(page, STORY, /web-2 is down\. web-[13] serves its messages: [\d., k]+ left/)
  await shows(page, '.map .label.serve', 'left')
  await assertKept(page, 'card', before)
  await until('the chart has the past of the dead host', async () => (await published()) >= charted)
  await until('the two others copy to each other', async () => (await page.locator('.map .arrow.copy').count()) === 2)
  await examine(page, 'failover')
  const animation = async (reducedMotion) => {
    await page.emulateMedia({ reducedMotion })
    return styleOf(page, 'serve', 'animationName')
  }
  assert.deepEqual([await animation('no-preference'), await animation('reduce')], ['serving', 'none'])
  await onOtherScreens(page, first, 'failover')

  console.log('a host that hangs is unknown, and the last one says whose view this is')
  third.process.kill('SIGSTOP')
  await shows(page, STORY, 'This is the view of web-1, which reaches 1 of 3 nodes')
  assert.doesNotMatch(await drawn(page, third).textContent(), /\b0(\/s| waiting)/)
  await shows(page, STORY, 'web-1 has no replica')
  await shows(page, STORY, 'web-1 lets publishes wait')
  await examine(page, 'alone')
  third.process.kill('SIGCONT')

  second.start()
  const newcomer = new Host('<img src=x onerror=alert(1)>', zone('fra-1'))
  await whole([...hosts, newcomer])
  await shows(page, '.map .card', newcomer.name)
  await until('no host is down', async () => (await page.locator('.map .card.down').count()) === 0)
  await until('the newcomer has told its zone', async () => (await page.locator('.map .zone').count()) === 3)
  assert.equal(await page.locator('.map img, .map image').count(), 0)
  await assertKept(page, 'card', before)
  await drawn(page, second).click()
  await page.getByRole('link', { name: 'Open web-2' }).click()
  await page.getByRole('heading', { name: 'web-2' }).waitFor()
}

/** The same failover among `count` hosts in three zones. */
async function among(count, kind) {
  const hosts = []
  while (hosts.length < count) {
    const batch = Array.from({ length: Math.min(10, count - hosts.length) }, (_, at) => hosts.length + at)
    hosts.push(...batch.map((at) => new Host(`web-${at + 1}`, zone(`fra-${(at % 3) + 1}`))))
    await until(`${hosts.length} hosts run`, async () => (await Promise.all(hosts.slice(-10).map((host) => host.get('info')))).every(Boolean))
  }
  await whole(hosts)
  const [first, dying, full, draining] = [0, 4, count - 1, 5].map((at) => hosts[at])
  for (const queue of ['topic=orders&channel=billing', 'topic=reports&channel=nightly']) await first.post(`declare?${queue}`)
  hosts.filter((_, at) => at < 4 || at % 10 === 7).forEach((host) => steadily(host, 'orders', 5))
  consume(hosts[1], 'orders', 'billing', 0, 200)
  await dying.publish('reports', 4_000)
  await full.publish('reports', 9_000)
  await draining.post('mesh/drain')

  const page = await open(first, 'mesh')
  await until('all hosts are drawn', async () => (await page.locator(`.map .${kind}`).count()) === count)
  await shows(page, '.map .label.deliver', /delivers [1-9]/)
  const before = await places(page, kind)
  await dying.kill()
  await shows(page, STORY, /web-5 is down\. web-\d+ serves its messages: 4,000 left/)
  await shows(page, STORY, `at ${full.name}`)
  await shows(page, STORY, /web-6 is drain(ing|ed)/)
  await shows(page, '.map .card.bad', kind === 'cell' ? /web-5 in fra-2× Down/ : /web-5× Down/)
  await assertKept(page, kind, before)
  assert.ok((await page.locator('.map .arrow').count()) <= 30)
  await examine(page, `${count}-failover`)
  await drawn(page, hosts[1], kind).click()
  await page.getByRole('link', { name: 'Open web-2' }).waitFor()
  await examine(page, `${count}-selected`)
  await page.getByRole('button', { name: 'Show all' }).click()
  await onOtherScreens(page, first, `${count}-failover`)
}

await run({ few, zones: () => among(9, 'card'), many: () => among(100, 'cell') }[process.argv[2]])
