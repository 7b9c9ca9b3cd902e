// A deploy that fails at a quarter of all orders, as the page shows it: `node bad_deploy.mjs HTTP_ADDRESS... `. The addresses are
// two nodes of one mesh. With PICTURES set to a folder, it runs for longer and writes the manual's pictures. Fails by an exception.

import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { axe, browser } from './chromium.mjs'

const nodes = process.argv.slice(2)
const folder = process.env.PICTURES
const pause = (ms) => new Promise((done) => setTimeout(done, ms))
const traceOf = (id) => id.toString(16).padStart(32, 'a')

async function post(node, path, body, headers) {
  const answer = await fetch(`http://${nodes[node]}/${path}`, { method: 'POST', body, headers })
  assert.ok(answer.ok, `${path}: ${answer.status}`)
  return answer.json().catch(() => null)
}

for (const topic of ['orders', 'mails']) await post(0, `topic/create?topic=${topic}`)
for (const channel of ['orders&channel=billing', 'orders&channel=audit', 'mails&channel=send']) await post(0, `channel/create?topic=${channel}`)
await post(0, 'policies/set?pattern=orders/billing&key=max-attempts&value=3')
await post(0, 'policies/set?pattern=orders&key=keep&value=1h')

let isRunning = true
async function shop() {
  for (let id = 4700; isRunning; id += 1) {
    const headers = { 'Bruit-Client': 'shop-1', 'Content-Type': 'application/json', traceparent: `00-${traceOf(id)}-00f067aa0ba902b7-01` }
    await post(0, 'publish?topic=orders', JSON.stringify({ id, country: ['de', 'at', 'fr', 'ch'][id % 4] }), headers)
    if (id === 4711) await post(1, 'publish?topic=mails&delay=50m', JSON.stringify({ order: id, template: 'reminder' }), headers)
    await pause(50)
  }
}
async function worker(node, name) {
  const queue = 'topic=orders&channel=billing'
  while (isRunning) {
    for (const { body, receipt } of (await post(node, `pull?${queue}&wait=1s`, null, { 'Bruit-Client': name })).messages) {
      const verb = JSON.parse(body).country === 'ch' ? `nack?error=${encodeURIComponent("KeyError: 'vat_id'")}&` : 'ack?'
      await post(node, `${verb}${queue}&receipt=${receipt}`)
    }
  }
}
const programs = Promise.all([shop(), worker(0, 'billing-1'), worker(1, 'billing-2')])
if (folder) await pause(Number(process.env.SECONDS_BEFORE ?? 150) * 1000)

const chromium = await browser()
const page = await chromium.newPage({ viewport: { width: 1280, height: 720 } })
page.setDefaultTimeout(60_000)
const complaints = []
page.on('pageerror', (error) => complaints.push(String(error)))
const press = (name) => page.getByRole('button', { name, exact: true }).click()
const figure = async (name) => parseFloat(await page.locator('.figures > div', { hasText: name }).locator('dd').first().textContent())

async function check(name, { fullPage = true } = {}) {
  const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ['violations'] }))
  assert.deepEqual(violations.map(({ id, nodes: [{ html }] }) => `${id}: ${html}`), [], name)
  if (folder) await page.screenshot({ path: join(folder, `${name}.png`), fullPage })
  await page.setViewportSize({ width: 390, height: 844 })
  assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= 390, `${name} fits a phone`)
  await page.setViewportSize({ width: 1280, height: 720 })
  console.log(`${name} is sound`)
}

await page.goto(`http://${nodes[1]}/ui/#/topics/orders/billing`)
await page.evaluate(await readFile(axe(), 'utf8'))
await page.getByRole('figure', { name: 'Messages retried and died' }).waitFor()
await page.locator('.figures > .bad', { hasText: 'Died' }).waitFor()
for (const name of ['billing-1', 'billing-2']) await page.getByRole('table', { name: 'Workers' }).getByText(name).waitFor()
assert.ok((await figure('Died')) > 0)
await check('bad-deploy')

await page.goto(`http://${nodes[1]}/ui/#/letters/orders/billing`)
await page.getByRole('list', { name: 'Errors' }).getByRole('button', { name: /KeyError/ }).click()
await page.getByRole('heading', { name: /with this error/ }).waitFor()
await page.getByRole('heading', { name: /^Body/ }).waitFor()
await check('dead-letters', { fullPage: false })

await page.getByRole('link', { name: 'Find', exact: true }).click()
await page.getByLabel('What').pressSequentially('json:/id = 4711', { delay: 150 })
await press('Find')
await page.getByRole('row', { name: /billing Dead .*KeyError: 'vat_id'/ }).waitFor()
await page.getByRole('row', { name: /audit Waiting Behind 11 / }).waitFor()
await page.getByRole('link', { name: traceOf(4711) }).click()
await page.getByRole('row', { name: /send Scheduled/ }).waitFor()
assert.deepEqual(await page.locator('.story h2 a').allTextContents(), ['orders', 'mails'])
await check('finding')

await press('Cancel…')
await press('Cancel 1 message')
await page.getByText('1 message cancelled.').waitFor()
await page.getByRole('row', { name: /send Scheduled/ }).waitFor({ state: 'detached' })

await page.goto(`http://${nodes[1]}/ui/#/topics/mails`)
await press('Publish…')
await page.getByLabel('Headers').fill('City: Zürich')
await page.getByLabel('Deliver after').fill('600')
await press('Publish')
await page.getByText('Accepted.').waitFor()
const { messages } = await (await fetch(`http://${nodes[0]}/messages/find?pattern=mails&q=hello`)).json()
assert.deepEqual(messages[0].headers, { city: 'Zürich' })
await page.goto(`http://${nodes[1]}/ui/#/topics/mails/send`)
await press('Scheduled or retrying')
await page.getByRole('table', { name: 'Messages' }).getByText('world').waitFor()
await page.goto(`http://${nodes[1]}/ui/#/clients`)
await page.getByRole('button', { name: 'shop-1' }).waitFor()

isRunning = false
await programs
assert.deepEqual(complaints, [])
await chromium.close()
