// A new user's first five minutes: `node begins.mjs ADDRESS`, which `bruit dev` has named. Publish from the page and see the
// message arrive; break a consumer, find out on the page why nothing is finished, and mend it. Fails by an exception.

import assert from 'node:assert/strict'
import { browser } from './chromium.mjs'
import { consumer } from './nsq.mjs'

const [address] = process.argv.slice(2)
const chromium = await browser()
const page = await chromium.newPage()
page.setDefaultTimeout(60_000)
const complaints = []
page.on('console', (message) => complaints.push(message.text()))
page.on('pageerror', (error) => complaints.push(`${error}`))

/** The test that runs this has a time limit from one line to the next. */
async function click(name, found) {
  await found.click()
  console.log(`clicked ${name}`)
}
const press = (name) => click(name, page.getByRole('button', { name, exact: true }))
const follow = (name) => click(name, page.getByRole('link', { name, exact: true }).first())

await page.goto(address)
await follow('greetings')
await page.locator('.tail code', { hasText: 'hello from node 1' }).waitFor()
await press('Publish…')
await page.locator('textarea[name=body]').fill('{"order": 1, "country": "FR"}')
await press('Publish')
await page.locator('.tail code', { hasText: /FR/ }).waitFor()

// A consumer at another node than the one that has the messages, which can do nothing with them.
const { nodes } = await (await fetch(new URL('ui/data', address))).json()
const { producers } = await (await fetch(new URL('nodes', address))).json()
const away = producers.find((one) => one.http_port !== Number(new URL(address).port))
assert.equal(nodes.length, producers.length)
const consume = (handle) => consumer(`127.0.0.1:${away.tcp_port}`, 'billing-1', 'greetings', 'billing', 5, handle)
let stop = consume((_, finish, requeue) => requeue(200))

await follow('Overview')
await page.getByText('billing-1 requeues every message and finishes none.').waitFor()
// Commands and metrics follow the same rules as the page.
const { topics } = await (await fetch(new URL('mesh/queues?topic=greetings', address))).json()
assert.equal(topics[0].channels.find(({ channel }) => channel === 'billing').trouble, 'failing')
const metrics = await Promise.all(nodes.map(async ({ http }) => (await fetch(`http://${http}/metrics`)).text()))
assert.ok(metrics.some((text) => text.includes('channel="billing",trouble="failing"} 1')))
await follow('greetings / billing')
await page.getByRole('row', { name: 'billing-1' }).getByText('Fails').waitFor()

// Until it is mended, what fails is put aside.
await press('Put aside what fails…')
await page.locator('dialog .main').click()
await page.getByRole('link', { name: /dead$/ }).first().click()
await page.locator('.letters td code', { hasText: /FR/ }).waitFor()

stop()
const done = []
stop = consume((body, finish) => {
  done.push(body.toString())
  finish()
})
await page.locator('button.main', { hasText: 'Redrive…' }).click()
await page.locator('dialog .main').click()
await page.getByText(/There are no dead letters|has no dead letters/).waitFor()
await follow('Overview')
// In its first minute a mesh cannot say that.
await page.getByText(/^(Every channel keeps up|Not known yet)/).waitFor()
assert.ok(done.some((body) => body.includes('FR')), `the consumer got ${done}`)
stop()
assert.deepEqual(complaints, [])
await chromium.close()
