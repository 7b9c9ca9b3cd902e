// The web UI in a real browser: `node browser.mjs looks|acts|enters|many PID HTTP_ADDRESS...`. The addresses are nodes of one
// mesh, which has a load for `looks` and `acts`; the process is the last of them, and is killed at the end of `acts`. For
// `enters`, the node wants the token `reader` or `shop`. Fails by an exception.

import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { axe, browser } from './chromium.mjs'

/** The requests for a screen's figures. The map also asks for the hosts' states alone. */
const SCREENS = /\/ui\/data\?(?!states=)/

const [part, pid, ...nodes] = process.argv.slice(2)
const home = `http://${nodes[0]}/ui/#/`
const chromium = await browser()
const rules = await readFile(axe(), 'utf8')
const complaints = []

async function open(place, options) {
  const page = await chromium.newPage(options)
  page.setDefaultTimeout(60_000)
  page.on('console', (message) => {
    // The browser itself notes each request that is refused.
    const said = `${message.text()} ${message.location().url}`
    // The live tail may ask once more for a topic that was just deleted.
    const refused = { enters: /status of 401/, acts: /status of 400|status of 404.*mesh\/messages/ }[part]
    if (!refused?.test(said)) complaints.push(`${place}: ${said}`)
  })
  page.on('pageerror', (error) => complaints.push(`${place}: ${error}`))
  await page.goto(home + place)
  await page.waitForSelector('main .panel, main.login')
  return page
}

const put = async (path, body) => {
  const answer = await fetch(`http://${nodes[0]}/${path}`, { method: 'POST', body })
  assert.ok(answer.ok, `${path}: ${answer.status} ${await answer.text()}`)
}

const hostile = '<img src=x onerror="document.title=1">'
/** Four messages that have failed, three of them with the same country, and one that nobody has read. */
async function fail(topic) {
  await put(`topic/create?topic=${topic}`)
  await put(`channel/create?topic=${topic}&channel=mail`)
  // What is done with may be replayed.
  await put(`policies/set?pattern=${topic}&key=keep&value=1h`)
  for (const country of ['XI', 'XI', 'XI', 'FR']) await put(`pub?topic=${topic}`, JSON.stringify({ country, city: hostile, currency: 'EUR' }))
  await put(`messages/give?topic=${topic}&channel=mail.dead&create=true&from=first`)
  await put(`messages/finish?topic=${topic}&channel=mail&to=now`)
  await put(`pub?topic=${topic}`, JSON.stringify({ country: 'DE', city: 'Bremen', currency: 'EUR' }))
}

/** A figure of a topic, or of its channel, on all nodes together, as `/stats` has it. */
async function stats(topic, channel, figure) {
  const all = nodes.map(async (node) => (await fetch(`http://${node}/stats?format=json&topic=${topic}`)).json())
  const topics = (await Promise.all(all)).flatMap((told) => told.topics ?? [])
  const rows = channel ? topics.flatMap((row) => row.channels.filter((one) => one.channel_name === channel)) : topics
  return rows.length === 0 ? null : rows.map((row) => Number(row[figure])).reduce((sum, one) => sum + one)
}

async function until(what, check) {
  for (let i = 0; i < 1200; i += 1) {
    if (await check()) return
    await new Promise((done) => setTimeout(done, 50))
  }
  throw new Error(`it never came to pass that ${what}`)
}

async function checkAccessibility(page, what) {
  for (const colorScheme of ['light', 'dark']) {
    await page.emulateMedia({ colorScheme })
    // Only contrast differs between the themes.
    const only = colorScheme === 'dark' ? { runOnly: ['color-contrast'] } : {}
    const { violations } = await page.evaluate((only) => globalThis.axe.run({ resultTypes: ['violations'], ...only }), only)
    const found = violations.map(({ id, nodes: [{ html }] }) => `${id}: ${html}`)
    assert.deepEqual(found, [], `${what} in ${colorScheme}`)
  }
}

const step = async (of, name, work) => {
  if (of !== part) return
  const begun = Date.now()
  try {
    await work()
  } catch (error) {
    for (const page of chromium.contexts().flatMap((context) => context.pages())) console.log(await page.locator('body').innerText().catch(String))
    throw error
  }
  console.log(`${name}: ${Date.now() - begun} ms`)
}

await step('looks', 'every screen is sound in both themes and on a phone', async () => {
  await fail('ui.failed')
  await put('policies/set?pattern=ui.*/*&key=max-attempts&value=5')
  // There are more topics than the overview shows, so the nodes are asked twice.
  const { node } = await (await fetch(`http://${nodes[0]}/ui/data`)).json()
  const queue = 'orders.paid/invoices'
  const of = { topics: ['orders.paid', queue], letters: ['ui.failed/mail'], mesh: [node] }
  const screens = ['overview', 'topics', 'find', 'letters', 'clients', 'policies', 'mesh', 'activity'].flatMap((place) => [
    place,
    ...(of[place] ?? []).map((names) => `${place}/${names}`),
  ])
  const page = await open('overview')
  await page.getByText('has 4 dead letters.').waitFor()
  await page.getByText('2 copies of each').waitFor()
  await page.getByRole('row', { name: 'there are no new dead letters' }).getByText('Fails').waitFor()
  await page.getByRole('button', { name: 'List them' }).click()
  await page.getByRole('row', { name: 'no node has found damaged records' }).getByText('OK', { exact: true }).waitFor()
  await page.evaluate(rules)
  for (const place of screens) {
    await page.setViewportSize({ width: 1280, height: 720 })
    await page.goto(home + place)
    await page.locator(`main[data-place="${place}"] .panel`).first().waitFor()
    await checkAccessibility(page, place)
    await page.setViewportSize({ width: 390, height: 844 })
    const wide = await page.evaluate(() => document.documentElement.scrollWidth)
    assert.ok(wide <= 390, `${place} is ${wide} pixels wide on a phone`)
    console.log(`${place} is sound`)
  }
  // On a busy machine, any of the screens above may be in this state.
  await page.setViewportSize({ width: 1280, height: 720 })
  await page.goto(`${home}overview`)
  await page.getByText('has 4 dead letters.').waitFor()
  await page.route('**/ui/data?*', () => {})
  await page.getByText('has not responded since').waitFor()
  await checkAccessibility(page, 'the overview of a silent node')
  await page.close()
})

// Which of these the screens show depends on what the load has done so far.
await step('looks', 'every colour of a text or a badge can be read on every background', async () => {
  const page = await open('overview')
  await page.evaluate(rules)
  await page.evaluate(() => {
    const samples = Object.assign(document.createElement('dialog'), { ariaLabel: 'Samples' })
    const add = (parent, tag, properties) => parent.appendChild(Object.assign(document.createElement(tag), properties))
    for (const surface of ['page', 'paper', 'sunken']) {
      const row = add(samples, 'p')
      row.style.background = `var(--${surface})`
      for (const look of ['', 'info', 'out', 'warn', 'bad']) add(row, 'span', { className: `badge ${look}`, textContent: surface })
      for (const ink of ['soft', 'faint', 'in', 'out', 'wait', 'bad']) add(row, 'div', { textContent: surface }).style.color = `var(--${ink})`
    }
    document.body.appendChild(samples).showModal()
  })
  await checkAccessibility(page, 'the samples')
  await page.close()
})

await step('acts', 'a channel shows what its filter has dropped', async () => {
  await put('declare?topic=sieve&channel=c&only=body+%3D+a')
  await put('mpub?topic=sieve', 'b\nb\na')
  await put('pull?topic=sieve&channel=c')
  for (const place of ['topics/sieve', 'topics/sieve/c']) {
    const page = await open(place)
    await page.getByText('2 dropped by policy “only”').waitFor()
    await page.close()
  }
  await put('topic/delete?topic=sieve')
})

await step('acts', 'what is done on the page is done on every node', async () => {
  const page = await open('topics')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  const figure = (name) => page.locator('.figures > div', { hasText: name }).locator('dd').first().textContent()
  await press('New topic…')
  await page.getByLabel('Name').pressSequentially('ui.test')
  await press('Create')
  await page.getByRole('heading', { name: 'ui.test', exact: true }).waitFor()
  await press('New channel…')
  await page.getByLabel('Name').fill('reader')
  await press('Create')
  await page.getByRole('heading', { name: 'reader', exact: true }).waitFor()
  await page.getByRole('link', { name: 'ui.test' }).first().click()
  for (let i = 1; i <= 3; i += 1) {
    await press('Publish…')
    await page.locator('textarea[name=body]').fill(`message ${i}`)
    await press('Publish')
    await until(`${i} messages are published`, async () => (await stats('ui.test', null, 'message_count')) === i)
    await page.waitForSelector('dialog:not([open])', { state: 'attached' })
  }
  await page.getByRole('table', { name: 'Channels' }).getByRole('link', { name: 'reader' }).click()
  // The topic's own screen has the same figure and buttons.
  await page.getByRole('heading', { name: 'reader', exact: true }).waitFor()
  await until('the page shows what waits', async () => (await figure('Waiting')) === '3')
  assert.equal(await stats('ui.test', 'reader', 'depth'), 3)

  await press('Pause…')
  await press('Pause channel')
  await until('it is paused', async () => (await stats('ui.test', 'reader', 'paused')) > 0)
  await press('Resume')
  await until('it goes on', async () => (await stats('ui.test', 'reader', 'paused')) === 0)

  await press('Empty…')
  assert.equal(await page.getByRole('button', { name: 'Empty channel' }).isDisabled(), true)
  await page.getByLabel('Type').fill('reader')
  await press('Empty channel')
  await until('it is empty', async () => (await stats('ui.test', 'reader', 'depth')) === 0)
  await page.getByText('3 messages are gone').waitFor()

  await press('Delete…')
  await page.getByLabel('Type').fill('reader')
  await press('Delete channel')
  await until('the channel is gone', async () => (await stats('ui.test', 'reader', 'depth')) === null)
  await page.getByRole('heading', { name: 'ui.test', exact: true }).waitFor()
  await press('Delete…')
  await page.getByLabel('Type').fill('ui.test')
  await press('Delete topic')
  await until('the topic is gone', async () => (await stats('ui.test', null, 'depth')) === null)
  await page.close()
})

await step('looks', 'messages are shown as they come, and stay text', async () => {
  const page = await open('topics/orders.paid')
  await page.locator('.tail li time').first().waitFor()
  await page.getByLabel('Filter messages').fill('onerror')
  await fetch(`http://${nodes[1]}/pub?topic=orders.paid`, { method: 'POST', body: hostile })
  await page.locator('.tail li code', { hasText: hostile }).waitFor()
  assert.equal(await page.locator('.tail img').count(), 0)
  await fetch(`http://${nodes[1]}/pub?topic=orders.paid`, { method: 'POST', body: `onerror${'x'.repeat(1_000_000)}` })
  await page.locator('.tail li button', { hasText: 'onerrorxxx' }).click()
  await page.getByText('1 MB, the beginning').waitFor()
  // A browser would round the first number, and shorten the second.
  await page.getByLabel('Filter messages').fill('exact')
  await put('pub?topic=orders.paid', '{"exact":1234567890123456789,"price":10.0}')
  await page.locator('.tail li button', { hasText: '1234567890123456789' }).click()
  await page.locator('.tail pre', { hasText: /"exact": 1234567890123456789,\s+"price": 10\.0\s/ }).waitFor()
  await page.close()
})

await step('looks', 'the live tail shows the whole first batch of another node', async () => {
  await put('pub?topic=ui.burst', 'first')
  const page = await open('topics/ui.burst')
  await page.locator('.tail li time').waitFor()
  await fetch(`http://${nodes[1]}/mpub?topic=ui.burst`, { method: 'POST', body: 'more\n'.repeat(100) })
  await page.locator('.tail li time').nth(100).waitFor()
  await page.close()
  await put('topic/delete?topic=ui.burst')
})

await step('looks', 'binary, long and deeply nested bodies are shown', async () => {
  await put('topic/create?topic=ui.bodies')
  await put('channel/create?topic=ui.bodies&channel=mail')
  const bodies = { '8.19 KB, the beginning': Uint8Array.from({ length: 8192 }, (_, i) => i), '1.05 MB, the beginning': 'x'.repeat(2 ** 20), '100 KB, the beginning': '['.repeat(50_000) + ']'.repeat(50_000) }
  for (const body of Object.values(bodies)) await put('pub?topic=ui.bodies', body)
  await put('messages/give?topic=ui.bodies&channel=mail.dead&create=true&from=first')
  const page = await open('topics/ui.bodies')
  await page.locator('.tail li button', { hasText: '0123456789' }).click()
  await page.locator('.tail pre', { hasText: '30 31 32 33 34 35 36 37  01234567' }).waitFor()
  await page.goto(`${home}letters/ui.bodies/mail`)
  await page.setViewportSize({ width: 1000, height: 300 })
  await page.getByRole('heading', { name: 'Message', exact: true }).waitFor()
  const { y } = await page.getByRole('heading', { name: 'Message', exact: true }).boundingBox()
  assert.ok(y < 300, 'the message beside the list is out of view')
  await page.setViewportSize({ width: 1280, height: 720 })
  for (const [at, size] of Object.keys(bodies).entries()) {
    await page.locator('.letters td button').nth(at).click()
    await page.getByRole('heading', { name: `Body ${size}` }).waitFor()
  }
  await page.close()
})

await step('looks', 'a node of another version is named, and so is one that does not know the question', async () => {
  const page = await open('overview')
  await page.route(SCREENS, async (route) => {
    const response = await route.fetch()
    const told = await response.json()
    told.nodes[1].version = '9.0.0'
    told.nodes[2] = { ...told.nodes[2], version: '0.0.9', why: 'has a version without this page', colour: 'red' }
    await route.fulfill({ response, json: told })
  })
  await page.getByText('2 of 3 nodes responding').click()
  for (const version of ['9.0.0', '0.0.9']) await page.locator('td .badge', { hasText: version }).waitFor()
  await page.locator('td', { hasText: '0.0.9' }).getByRole('link').click()
  await page.getByText('has a version without this page').waitFor()
  await page.close()
})

await step('acts', 'dead letters are sent again or dropped, by what they have in common', async () => {
  await fail('ui.failed')
  const page = await open('letters/ui.failed/mail')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  await page.locator('.letters td code').first().waitFor()
  assert.equal(await page.locator('.letters img').count(), 0)
  await press('country XI in 3')
  await page.getByRole('heading', { name: '3 with country XI' }).waitFor()
  await page.locator('.letters .main', { hasText: 'Redrive…' }).click()
  await page.getByLabel('Messages a second').fill('')
  await press('Redrive 3 messages')
  await page.getByText('3 dead letters will be delivered again.').waitFor()
  await until('they are back', async () => (await stats('ui.failed', 'mail', 'depth')) === 4)
  assert.equal(await stats('ui.failed', 'mail.dead', 'depth'), 1)
  await page.getByRole('heading', { name: '1 message', exact: true }).waitFor()
  await page.locator('.letters .plain', { hasText: 'Purge…' }).first().click()
  await page.getByLabel('Type').fill('mail')
  await press('Purge 1 message')
  await until('none is left', async () => (await stats('ui.failed', 'mail.dead', 'depth')) === 0)
  await page.getByText('ui.failed / mail has no dead letters.').or(page.getByText('There are no dead letters.')).waitFor()
  await page.close()
})

await step('acts', 'dead letters are grouped by the error of the application, and a group is sent again', async () => {
  const channel = 'topic=ui.errors&channel=mail'
  for (const error of [hostile, hostile, 'no such customer']) {
    await put('pub?topic=ui.errors', 'order')
    const { messages } = await (await fetch(`http://${nodes[0]}/pull?${channel}`, { method: 'POST' })).json()
    await put(`nack?${channel}&dead=true&${new URLSearchParams({ receipt: messages[0].receipt, error })}`)
  }
  await until('all are dead', async () => (await stats('ui.errors', 'mail.dead', 'depth')) === 3)
  const page = await open('letters/ui.errors/mail')
  await page.getByRole('list', { name: 'Errors' }).getByRole('button', { name: /^2.*<img/ }).click()
  await page.getByRole('heading', { name: '2 with this error' }).waitFor()
  assert.equal(await page.locator('main img').count(), 0)
  await page.locator('.letters .main', { hasText: 'Redrive…' }).click()
  await page.getByRole('button', { name: 'Redrive 2 messages', exact: true }).click()
  await until('they are back', async () => (await stats('ui.errors', 'mail', 'depth')) === 2)
  await until('only the other one is dead', async () => (await stats('ui.errors', 'mail.dead', 'depth')) === 1)
  await page.close()
  await put('topic/delete?topic=ui.errors')
})

await step('acts', 'the error of a retry is shown, and the retry is promoted', async () => {
  const queue = 'topic=ui.retried&channel=mail'
  await put('pub?topic=ui.retried', 'x')
  const { messages } = await (await fetch(`http://${nodes[0]}/pull?${queue}`, { method: 'POST' })).json()
  await put(`nack?${queue}&receipt=${messages[0].receipt}&delay=1d&error=no+database`)
  await put('publish?topic=ui.retried&delay=200d', 'renew')
  const page = await open('topics/ui.retried/mail')
  await page.getByRole('link', { name: 'no database' }).waitFor()
  await page.getByRole('button', { name: 'Promote…' }).click()
  await page.getByText('1 message waiting for a retry and 0 scheduled messages').waitFor()
  await page.getByRole('combobox', { name: 'Which' }).selectOption('all')
  await page.getByText('1 message waiting for a retry and 1 scheduled message').waitFor()
  await page.getByRole('combobox', { name: 'Which' }).selectOption('Only retries')
  await page.getByRole('button', { name: 'Promote 1 message' }).click()
  await until('it is due', async () => (await stats('ui.retried', 'mail', 'depth')) === 1)
  await page.close()
  await put('topic/delete?topic=ui.retried')
})

await step('acts', 'messages are skipped and replayed once they are counted', async () => {
  const page = await open('topics/ui.failed/mail')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  await press('Skip…')
  await page.getByLabel('With this text').fill('"DE"')
  await page.getByText('1 message will not be delivered').waitFor()
  await page.locator('dialog pre', { hasText: `bruit skip ui.failed/mail --to now --contains '"DE"'` }).waitFor()
  await press('Skip 1 message')
  await until('it is skipped', async () => (await stats('ui.failed', 'mail', 'depth')) === 3)
  await press('Replay…')
  await page.getByLabel('Published from').fill('someday')
  await page.locator('dialog .fault', { hasText: 'is not a time' }).waitFor()
  assert.equal(await page.locator('dialog .main').isDisabled(), true)
  await page.getByLabel('Published from').fill('first')
  await page.getByLabel('With this text').fill('"DE"')
  await press('Replay 1 message')
  await until('it is back', async () => (await stats('ui.failed', 'mail', 'depth')) === 4)
  await page.getByRole('link', { name: 'ui.failed' }).first().click()
  await page.getByRole('heading', { name: 'ui.failed', exact: true }).waitFor()
  await press('Replay…')
  await page.getByLabel('Channel', { exact: true }).fill('second')
  await press('Replay 5 messages')
  await until('a new channel has them all', async () => (await stats('ui.failed', 'second', 'depth')) === 5)
  await page.close()
})

await step('acts', 'a policy is set, seen where it holds, and unset', async () => {
  const page = await open('policies')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  await press('Set policy…')
  await page.getByLabel('For the topics').pressSequentially('ui.failed/*')
  await page.locator('dialog select').selectOption('max-attempts')
  await page.getByLabel('Value').fill('0')
  await page.locator('dialog .fault', { hasText: 'such as 5' }).waitFor()
  await page.getByLabel('Value').fill('5 drop')
  await page.locator('dialog pre', { hasText: "bruit policy set 'ui.failed/*' max-attempts='5 drop'" }).waitFor()
  await page.locator('dialog .main').click()
  await page.getByText('max-attempts is 5 drop for ui.failed/*.').waitFor()
  await page.goto(`${home}topics/ui.failed/mail`)
  await page.getByText('5 drop from ui.failed/*').waitFor()
  await page.goto(`${home}policies`)
  await page.getByRole('row', { name: 'ui.failed/*' }).getByRole('button', { name: 'Unset…' }).click()
  await press('Unset policy')
  await page.getByRole('row', { name: 'ui.failed/*' }).waitFor({ state: 'detached' })
  await page.close()
})

await step('acts', 'a route is added, seen at its topic, and removed', async () => {
  const page = await open('policies')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  await press('Add route…')
  await page.getByLabel('From the topics').pressSequentially('ui.failed')
  await page.getByLabel('To the topic').fill('ui.failed')
  await press('Add route')
  await page.locator('dialog .fault', { hasText: 'name another topic' }).waitFor()
  await page.getByLabel('To the topic').fill('ui.audit')
  await page.getByLabel('Only these messages').fill('header:type = paid')
  await page.locator('dialog pre', { hasText: "bruit route add ui.failed ui.audit --only 'header:type = paid'" }).waitFor()
  await press('Add route')
  await page.getByText('The route is added.').waitFor()
  await page.goto(`${home}topics/ui.failed`)
  await page.locator('main[data-place="topics/ui.failed"]').waitFor()
  const row = page.getByRole('row', { name: 'header:type = paid' })
  await row.getByRole('button', { name: 'Remove…' }).click()
  await press('Remove route')
  await row.waitFor({ state: 'detached' })
  await page.close()
})

await step('enters', 'a token opens the page, and closes it for what it does not allow', async () => {
  const page = await open('overview')
  const enter = async (token) => {
    await page.getByLabel('Token').fill(token)
    await page.getByRole('button', { name: 'Sign in' }).click()
  }
  await enter('wrong')
  await page.getByText('No node knows this token.').waitFor()
  await enter('reader')
  await page.getByRole('heading', { name: 'Overview' }).waitFor()
  await page.getByRole('link', { name: 'Topics', exact: true }).click()
  assert.equal(await page.getByRole('button', { name: 'New topic…' }).isDisabled(), true)
  await page.getByRole('button', { name: 'Sign out' }).click()
  await page.getByLabel('Token').waitFor()
  await page.close()
})

await step('enters', 'a team has its overview, clients and activity, and what is not known is a gap', async () => {
  const queue = 'topic=shop&channel=work'
  const send = (path, body, agent = 'app') =>
    fetch(`http://${nodes[0]}/${path}`, { method: 'POST', body, headers: { Authorization: 'Bearer shop', 'Bruit-Client': 'pod-7', 'User-Agent': agent } })
  await send(`declare?${queue}`)
  await send('mpub?topic=shop', 'a\nb\nc', 'web')
  const { messages } = await (await send(`pull?${queue}`)).json()
  await send(`nack?${queue}&dead=true&receipt=${messages[0].receipt}`)

  const page = await open('overview')
  // As if a node had restarted 100 s ago, and the others had only had the first ten points.
  await page.route(SCREENS, async (route) => {
    const response = await route.fetch()
    const json = await response.json()
    if (response.ok()) {
      Object.assign(json.chart, { since_ms: 0, whole_from_ms: json.chart.until_ms - 100_000 })
      json.sums.published = Array.from({ length: 60 }, (_, at) => (at < 10 ? 4.5 : 0))
    }
    await route.fulfill({ response, json })
  })
  await page.getByLabel('Token').fill('shop')
  await page.getByRole('button', { name: 'Sign in' }).click()
  for (const hasText of [/^Dead1/, /^Waiting2/]) await page.locator('.figures > div', { hasText }).waitFor()
  const chart = page.getByRole('figure', { name: 'Messages published' })
  const { width } = await chart.locator('.plot').boundingBox()
  for (const [part, legend] of [[0.05, '≥ 4.5/s'], [0.5, '–'], [0.95, '0/s']]) {
    await chart.locator('.plot').hover({ position: { x: part * width, y: 40 } })
    await chart.locator('figcaption').getByText(legend, { exact: true }).waitFor()
  }
  await page.unrouteAll({ behavior: 'ignoreErrors' })

  await page.getByRole('link', { name: 'Clients' }).click()
  await page.getByRole('row', { name: /pod-7.* shop app, web/ }).waitFor()
  assert.equal(await page.getByRole('table', { name: 'Clients by host' }).locator('tbody tr').count(), 1)
  await page.getByRole('link', { name: 'Activity' }).click()
  await page.getByRole('row', { name: /Create channel shop . work/ }).waitFor()
  await page.close()
})

await step('many', 'ten thousand channels with the longest names are found', async () => {
  const topic = 't'.repeat(64)
  const name = (i) => `${'c'.repeat(59)}${String(i).padStart(5, '0')}`
  await put(`topic/create?topic=${topic}`)
  const every = Array.from({ length: 50 }, async (_, first) => {
    for (let i = first; i < 10_000; i += 50) {
      await put(`channel/create?topic=${topic}&channel=${name(i)}`)
      // The time limit applies from one line to the next.
      if (i % 250 === 0) console.log(`channel ${i} is created`)
    }
  })
  await Promise.all(every)
  const page = await open(`topics/${topic}`)
  await page.getByText('200 of 10.0 k channels').waitFor()
  console.log('the channels are listed')
  await page.getByLabel('Find a channel').fill('c07321')
  await page.getByRole('table', { name: 'Channels' }).getByRole('link', { name: name(7321) }).click()
  await page.getByRole('heading', { name: name(7321) }).waitFor()
  for (const place of [`topics/${topic}/${name(7321)}`, `topics/${topic}`, 'topics', 'overview']) {
    await page.goto(home + place)
    await page.locator(`main[data-place="${place}"] .panel`).first().waitFor()
    for (const width of [390, 1280]) {
      await page.setViewportSize({ width, height: 844 })
      const wide = await page.evaluate(() => document.documentElement.scrollWidth)
      assert.ok(wide <= width, `${place} is ${wide} pixels wide where there are ${width}`)
    }
    console.log(`${place} fits`)
  }
  await page.close()
})

await step('acts', 'a connection is closed and a node drained from any other', async () => {
  const page = await open('clients')
  const press = (name) => page.getByRole('button', { name, exact: true }).click()
  await page.getByRole('row', { name: 'shop/2.4' }).locator('td button.row').first().click()
  await page.getByRole('button', { name: 'Close…' }).first().click()
  await press('Close connection')
  await page.getByText(/The connection of .* is closed/).waitFor()
  await page.goto(`${home}mesh`)
  await page.getByRole('link', { name: nodes[1].split(':')[1] }).first().click()
  const level = async () => (await fetch(`http://${nodes[1]}/config/log_level`)).text()
  for (const [name, number] of [['debug', '1'], ['info', '2']]) {
    await press(name)
    await until(`the log level is ${name}`, async () => (await level()) === number)
    await page.locator('.choice [aria-pressed=true]', { hasText: name }).waitFor()
  }
  await press('Drain…')
  await press('Drain node')
  await page.locator('.badge', { hasText: 'Draining' }).waitFor()
  assert.equal((await fetch(`http://${nodes[1]}/pub?topic=orders.paid`, { method: 'POST', body: 'x' })).ok, false)
  await press('Stop draining')
  await press('Take publishes again')
  await page.getByRole('button', { name: 'Drain…' }).waitFor()
  await page.goto(`${home}activity`)
  await page.getByText('Drain', { exact: true }).first().waitFor()
  await page.close()
})

await step('looks', 'ten tabs load', async () => {
  const context = await chromium.newContext()
  const tabs = await Promise.all(Array.from({ length: 10 }, () => context.newPage()))
  await Promise.all(tabs.map((tab) => tab.goto(home)))
  await Promise.all(tabs.map((tab) => tab.waitForSelector('main .panel', { timeout: 60_000 })))
  await context.close()
})

await step('acts', 'a node that is killed is named, and the page goes on', async () => {
  const page = await open('overview')
  process.kill(Number(pid), 'SIGKILL')
  await page.getByText(`${nodes.length - 1} of ${nodes.length} nodes responding`).waitFor()
  await page.getByText(/is down\./).waitFor()
  await page.goto(`${home}mesh`)
  await page.locator('.events li', { hasText: 'went down' }).first().waitFor()
  await page.close()
})

assert.deepEqual(complaints, [])
await chromium.close()
