// Long and foreign names on the page: `node names.mjs HTTP_ADDRESS TCP_ADDRESS` of a new node. Fails by an exception.

import assert from 'node:assert/strict'
import { browser } from './chromium.mjs'
import { consumer } from './nsq.mjs'

const [http, tcp] = process.argv.slice(2)
const OVERRIDE = '\u202e'
const [topic, channel, pod] = ['orders_', 'billing_', 'checkout_'].map((word) => word.padEnd(56, word))
const sentence = `${topic}: the token of this sidecar may not publish to that topic, so its messages wait in the buffer`

async function post(path, body, headers) {
  const response = await fetch(`http://${http}/${path}`, { method: 'POST', body, headers })
  const text = await response.text()
  assert.ok(response.ok, `${path}: ${text}`)
  return text
}

/** `fetch` sends each character of a header as one byte. */
const utf8 = (text) => Buffer.from(text).toString('latin1')

/** Fill each kind of table with such names. */
async function fill() {
  for (const queue of ['topic=orders&channel=billing-in-europe', `topic=${topic}&channel=${channel}`]) {
    await post(`declare?${queue}&only=json:/type+%3D+paid`)
    await post(`mpub?${queue.split('&')[0]}`, `unwanted\n${`{"type":"paid","note":"${OVERRIDE}${sentence}"}\n`.repeat(5)}`)
    for (const fate of ['dead=true', 'delay=30m']) {
      const { messages } = JSON.parse(await post(`pull?${queue}&wait=20s`, null, { 'Bruit-Client': pod, 'User-Agent': pod }))
      await post(`nack?${queue}&receipt=${messages[0].receipt}&${fate}&error=${OVERRIDE}${sentence}`)
    }
    await post(`channel/pause?${queue}&by=${pod}`)
  }
  await post(`policies/set?pattern=${topic}&key=quota&value=1GB&by=${pod}`)
  await post(`routes/add?source=${topic}&target=${channel}&by=${pod}`)
  for (const name of [pod + pod, `till${OVERRIDE}7`]) {
    const contents = { waiting: 12, bytes: 1e6, limit_bytes: 1e9, refusal: sentence, damaged: true }
    await post('mesh/buffers', JSON.stringify({ run: { key: name, sequence: 1 }, name, stopped: name.startsWith(pod), contents }))
  }
  return consumer(tcp, pod + OVERRIDE, topic, channel, 1, () => {})
}

/** What cannot be read on the screen. It runs in the browser. */
function findFlaws() {
  const flaws = []
  for (const table of document.querySelectorAll('table')) {
    const excess = table.offsetWidth - table.parentElement.clientWidth
    if (excess > 1) flaws.push(`${table.ariaLabel} is ${excess} pixels too wide`)
    const squeezed = [...table.querySelectorAll('td')].find((cell) => cell.textContent.length > 40 && cell.offsetWidth < 120)
    if (squeezed) flaws.push(`column ${squeezed.cellIndex} of ${table.ariaLabel} has ${squeezed.offsetWidth} pixels`)
  }
  const texts = [document.body.textContent, ...[...document.querySelectorAll('[title]')].map(({ title }) => title)]
  if (texts.join().includes('\u202e')) flaws.push('a text is reversed')
  return flaws
}

const chromium = await browser()
const page = await chromium.newPage({ viewport: { width: 1440, height: 900 } })
page.setDefaultTimeout(60_000)

/** Open a screen, and wait for these texts in its tables. */
async function open(place, texts) {
  await page.goto(`http://${http}/ui/#/${place}`)
  for (const hasText of texts) await page.locator(`main[data-place="${place}"] table`, { hasText }).first().waitFor()
  console.log(`${place} is open`)
}

const stop = await fill()
const screens = {
  [`topics/${topic}/${channel}`]: ['Worker', 'Consumer', 'Error'],
  clients: ['till', 'Programs'],
  overview: [channel],
  topics: [topic],
  'topics/orders': ['dropped'],
  [`topics/${topic}`]: ['dropped'],
  [`letters/${topic}/${channel}`]: ['note'],
  [`find/${topic}/note`]: [channel],
  policies: ['quota', 'Largest topic'],
  activity: [channel],
}
const flaws = []
for (const [place, texts] of Object.entries(screens)) {
  await open(place, texts)
  for (const flaw of await page.evaluate(findFlaws)) flaws.push(`${place}: ${flaw}`)
}
assert.deepEqual(flaws, [])

await open('overview', [])
await page.locator('.findings', { hasText: 'till\\u202e7' }).waitFor()

// The second is in Latin-1, which is no UTF-8. The last is cut after 64 bytes, which is within a character. `/pub` may keep one name for a whole connection.
for (const name of [utf8('shop-köln'), 'shop-zürich', utf8('חנות'), utf8('店'.repeat(30))]) {
  await post('publish?topic=orders', 'x', { 'Bruit-Client': name, 'User-Agent': utf8('bücher/1') })
}
await open('clients', ['till\\u202e7', 'shop-köln', 'shop-z\ufffdrich', 'חנות', /[^店]店{21}bücher/])
stop()
await chromium.close()
