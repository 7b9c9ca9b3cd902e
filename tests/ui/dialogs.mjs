// Each dialog that destroys or moves messages, with its count beside what then happens: `node dialogs.mjs`. Fails by an exception.

import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { Host, examine, open, run, shows, until, whole } from './fleet.mjs'
import { consumer } from './nsq.mjs'

/** Each message is on one disk, so a drain and a lost host have something to count. */
const hosts = ['web-1', 'web-2'].map((name) => new Host(name, '--copies=1', '--msg-timeout=15m'))
const [first, second] = hosts
let page

const lines = (count, line) => Array.from({ length: count }, (_, at) => line(at)).join('\n')

/** A channel's figures on these hosts together, as nsqd's `/stats` has them. The dialogs ask elsewhere. */
async function stats(topic, channel, among = hosts) {
  const topics = (await Promise.all(among.map((host) => host.get(`stats?format=json&topic=${topic}`)))).flatMap((told) => told.topics ?? [])
  const rows = topics.flatMap((row) => row.channels).filter((row) => !channel || row.channel_name === channel)
  const sum = (rows, figure) => rows.reduce((sum, row) => sum + row[figure], 0)
  const [waiting, deferred, inFlight] = ['depth', 'deferred_count', 'in_flight_count'].map((figure) => sum(rows, figure))
  return { waiting, deferred, inFlight, all: waiting + deferred + inFlight + (channel ? 0 : sum(topics, 'depth')) }
}
const unfinished = async (topic, channel) => (await stats(topic, channel)).all

/** Makes dead letters of all that waits in the channel `work`. */
async function bury(topic) {
  await first.post(`messages/give?topic=${topic}&channel=work.dead&create=true&from=first`)
  await first.post(`messages/finish?topic=${topic}&channel=work&to=now`)
}

/** A channel with 4 dead letters, 3 messages in flight, 12 scheduled and 7 waiting, on both hosts. Returns what ends its consumer. */
async function fill(topic) {
  await first.post(`declare?topic=${topic}&channel=work`)
  await first.post(`policies/set?pattern=${topic}&key=keep&value=1h`)
  for (const host of hosts) await host.publish(topic, 2)
  await bury(topic)
  for (const host of hosts) await host.publish(topic, 5)
  for (let at = 0; at < 12; at += 1) await hosts[at % 2].post(`publish?topic=${topic}&delay=1h`, `reminder ${at}.`)
  const { messages } = await (await fetch(`http://${first.http}/pull?topic=${topic}&channel=work&n=1&lease=15m&wait=20s`, { method: 'POST', headers: { 'Bruit-Client': 'puller-1' } })).json()
  assert.equal(messages.length, 1)
  const stop = consumer(second.tcp, `${topic}-1`, topic, 'work', 2, () => {})
  await until(`${topic} is filled`, async () => JSON.stringify(await stats(topic, 'work')) === '{"waiting":7,"deferred":12,"inFlight":3,"all":22}')
  return stop
}

const button = (name) => page.getByRole('button', { name, exact: true }).first()

async function visit(place) {
  await page.goto(`http://${first.http}/ui/#/${place}`)
  await page.locator(`main[data-place="${decodeURIComponent(place)}"] .panel`).first().waitFor()
}

/** The number that the open dialog has in this place, once its last button may be pressed. */
async function counted(pattern, typed) {
  if (typed) await page.getByLabel('Type').fill(typed)
  // What was typed shows with the next frame.
  await page.evaluate(() => new Promise(requestAnimationFrame))
  await page.locator('dialog footer button:last-child:enabled').waitFor()
  const text = await page.locator('dialog').innerText()
  assert.match(text, pattern)
  return Number(pattern.exec(text)[1].replaceAll(',', ''))
}

async function goOn() {
  await page.locator('dialog footer button:last-child').click()
  await page.locator('dialog:not([open])').waitFor({ state: 'attached' })
}

/** Confirms the open dialog. It has to name `expected` messages, and `measure` has to change by as many. */
async function compare(name, { pattern, typed, expected, measure }) {
  const [said, before] = [await counted(pattern, typed), await measure()]
  assert.equal(said, expected, name)
  await goOn()
  await until(`${name} has changed ${said} messages`, async () => Math.abs((await measure()) - before) === said)
}

async function changeMessages() {
  const stop = await fill('jobs')
  const work = (figure) => async () => (await stats('jobs', 'work'))[figure]
  const dead = () => unfinished('jobs', 'work.dead')

  await visit(`find/jobs/${encodeURIComponent('reminder 3.')}`)
  await button('Cancel…').click()
  await button('Keep it').waitFor()
  await compare('cancel', { pattern: /Cancel (\d+) message/, expected: 1, measure: work('deferred') })
  await shows(page, '.story', /Done.*cancelled/)

  await visit('topics/jobs/work')
  await button('Promote…').click()
  await page.getByRole('combobox', { name: 'Which' }).selectOption('all')
  await page.getByLabel('With this text').fill('reminder 1')
  await compare('promote', { pattern: /Promote (\d+) message/, expected: 3, measure: work('deferred') })

  await button('Skip…').click()
  await counted(/including (8) scheduled/)
  await compare('skip', { pattern: /Skip (\d+) message/, expected: 18, measure: work('all') })

  await button('Replay…').click()
  await page.getByLabel('With this text').fill('message')
  await compare('replay', { pattern: /Replay (\d+) message/, expected: 11, measure: work('all') })

  await visit('letters/jobs/work')
  await page.locator('.letter').getByRole('button', { name: 'Purge…' }).click()
  await compare('purge of one', { pattern: /Purge (\d+) message/, expected: 1, measure: dead })
  await button('Redrive…').click()
  await page.getByLabel('To the channel').fill('wrok')
  await shows(page, 'dialog', 'There is no channel wrok')
  await page.getByLabel('To the channel').fill('work')
  await counted(/(3) dead letters will be delivered(?![^]*no channel)/)
  await compare('redrive', { pattern: /Redrive (\d+) message/, expected: 3, measure: dead })

  await visit('clients')
  await page.getByRole('row', { name: 'shop/2.4' }).locator('td button.row').first().click()
  await page.getByRole('row', { name: 'jobs-1' }).getByRole('button', { name: 'Close…' }).click()
  await compare('close', { pattern: /at once: (\d+) message/, expected: 2, measure: work('inFlight') })
  stop()
}

async function emptyAndDelete() {
  let stop = await fill('emptied')
  await visit('topics/emptied/work')
  await button('Empty…').click()
  await counted(/Drops (22) unfinished/, 'work')
  await button('Cancel').click()
  // The dialog counts anew, although the screen has not noticed yet.
  await second.publish('emptied', 1)
  await button('Empty…').click()
  await compare('empty', { pattern: /Drops (\d+) unfinished/, typed: 'work', expected: 23, measure: () => unfinished('emptied') })
  stop()

  stop = await fill('retired')
  await visit('topics/retired/work')
  await button('Delete…').click()
  await counted(/work\.dead stays, with (4) dead letters.*connected: .*retired-1 on \S/, 'work')
  await shows(page, 'dialog pre', `bruit channel delete retired work --node ${first.http}`)
  await examine(page, 'delete-channel')
  await compare('delete of a channel', { pattern: /and (\d+) unfinished/, expected: 22, measure: () => unfinished('retired') })
  stop()
  await visit('letters/retired/work')
  await button('Redrive…').click()
  await shows(page, 'dialog', 'There is no channel work.')
  await button('Cancel').click()

  stop = await fill('deleted')
  await visit('topics/deleted')
  await button('Delete…').click()
  await counted(/includes (12) scheduled or deferred and 3 in flight.*connected: deleted-1/, 'deleted')
  await compare('delete of a topic', { pattern: /and (\d+) unfinished/, expected: 26, measure: () => unfinished('deleted') })
  await shows(page, '.said', '26 messages are gone')
  stop()

  for (const host of hosts) await host.publish('unclaimed', 5100)
  await second.post('publish?topic=unclaimed&delay=1h', 'later')
  await visit('topics/unclaimed')
  await button('Empty…').click()
  await compare('empty of a topic', { pattern: /yet, ([\d,]+) messages/, typed: 'unclaimed', expected: 10_201, measure: () => unfinished('unclaimed') })
}

/** A count that lacks a frozen host says so, and drops nothing once that host has more. */
async function countAgain() {
  await first.post('declare?topic=-frozen&channel=work')
  for (const host of hosts) await host.publish('-frozen', 4)
  await visit('topics/-frozen/work')
  await button('Empty…').waitFor()
  second.process.kill('SIGSTOP')
  await button('Empty…').click()
  await counted(/Drops at least (\d+) unfinished.*web-2 did not respond/, 'work')
  await shows(page, 'dialog pre', `bruit channel empty --node ${first.http} -- -frozen work`)
  second.process.kill('SIGCONT')
  await until('all count', async () => (await first.get('mesh/queues?topic=-frozen'))?.missing.length === 0)

  // An open dialog also counts again by itself after a while.
  const isClicked = await page.locator('dialog').evaluate((dialog) => {
    const isPartial = dialog.innerText.includes('at least')
    if (isPartial) dialog.querySelector('footer button:last-child').click()
    return isPartial
  })
  if (isClicked) await shows(page, 'dialog', 'The count has changed')
  await compare('empty after a thaw', { pattern: /Drops (\d+) unfinished/, expected: 8, measure: () => unfinished('-frozen') })
}

async function selectByField() {
  const cases = [
    // Two producers space their JSON differently.
    ['spaced', 'country ch in 60', 60, lines(60, (at) => `{"n":${at},"country":${at % 3 ? ' ' : ''}"ch"}`)],
    ['last', 'schema 2 in 50', 50, lines(50, (at) => (at % 2 ? `{"n":${at},"schema": 2}` : `{"schema": 2,"n":${at}}`))],
    ['nested', 'country ch in 50', 50, lines(60, (at) => JSON.stringify(at < 50 ? { country: 'ch', n: at } : { seller: { country: 'ch' }, n: at }))],
    ['odd', 'a/b.0.größe x, "y" >= 1 in 9', 9, lines(10, (at) => JSON.stringify({ 'a/b': [{ größe: at ? 'x, "y" >= 1' : 'x' }], none: null }))],
    ['many', /^country ch in \d+ of the oldest 1,000$/, 3000, lines(3060, (at) => JSON.stringify({ country: at % 51 ? 'ch' : 'de', n: at }))],
  ]
  for (const [at, [topic, name, expected, bodies]] of cases.entries()) {
    await first.post(`declare?topic=${topic}&channel=work`)
    await first.post(`mpub?topic=${topic}`, bodies)
    await bury(topic)
    // Dead letters are compared with the topic's latest messages.
    await first.post(`mpub?topic=${topic}`, lines(200, () => '{"fine":true}'))
    await visit(`letters/${topic}/work`)
    await button(name).click()
    const verb = at % 2 ? 'Redrive' : 'Purge'
    await button(`${verb}…`).click()
    if (verb === 'Redrive') await page.getByLabel('Messages a second').fill('')
    await shows(page, 'dialog pre', /--only '(where )?json:/)
    await compare(`${verb} of ${topic}`, { pattern: /([\d,]+) dead letters will/, typed: verb === 'Purge' && 'work', expected, measure: () => unfinished(topic, 'work.dead') })
  }
}

/** Letters that `dead-to` has moved go back to where they have failed. */
async function sendBack() {
  for (const queue of ['graves&channel=all', 'tried&channel=work', 'tried&channel=audit']) await first.post(`declare?topic=${queue}`)
  await first.post('policies/set?pattern=tried/work&key=dead-to&value=graves')
  await first.publish('tried', 2)
  await bury('tried')
  await first.publish('tried', 1)
  const { messages } = await (await fetch(`http://${first.http}/pull?topic=tried&channel=work&wait=20s`, { method: 'POST' })).json()
  await first.post(`nack?topic=tried&channel=work&dead=true&error=no+stock&receipt=${messages[0].receipt}`)
  await until('they have moved', async () => (await unfinished('graves', 'all')) === 3)
  await visit('letters/graves/all')
  await shows(page, 'table', 'no stock')
  await button('Redrive…').click()
  await counted(/(3) dead letters will be published again where they failed, so these get them too: tried\/audit/)
  await compare('redrive of moved letters', { pattern: /Redrive (\d+) message/, expected: 3, measure: () => unfinished('graves', 'all') })
  assert.equal(await unfinished('tried', 'work'), 3)
}

async function purgeByError() {
  const queue = 'topic=failed&channel=work'
  await first.publish('failed', 1103)
  for (let left = 1103; left > 0; ) {
    const { messages } = await (await fetch(`http://${first.http}/pull?${queue}&n=${left > 3 ? 100 : 3}&wait=20s`, { method: 'POST' })).json()
    const error = left > 3 ? 'no+database' : 'no+customer'
    await first.post(`nack?${queue}&dead=true&error=${error}&receipt=${messages.map(({ receipt }) => receipt)}`)
    left -= messages.length
  }
  await until('all are dead', async () => (await unfinished('failed', 'work.dead')) === 1103)
  const { groups } = await first.get('messages/errors?topic=failed&channel=work.dead')
  await visit('letters/failed/work')
  await page.getByRole('button', { name: 'no database' }).click()
  await visit('letters/nested/work')
  await visit('letters/failed/work')
  await page.getByRole('button', { name: 'no database', pressed: false }).click()
  await button('Purge…').click()
  await counted(/Purge ([\d,]+) messages/, 'work')
  await page.getByText('The command').click()
  const { y, height } = await page.locator('dialog footer').boundingBox()
  assert.ok(y + height < page.viewportSize().height, 'the buttons are out of view')
  await examine(page, 'purge-error')
  await compare('purge of an error', { pattern: /Purge ([\d,]+) messages/, expected: groups[0].messages, measure: () => unfinished('failed', 'work.dead') })
  assert.ok(groups[0].messages >= 1100)
}

async function dropByPolicy() {
  const stop = await fill('limited')
  await visit('topics/limited/work')
  await button('Set policy…').click()
  await page.locator('dialog select').selectOption('max-depth')
  await page.getByLabel('Value').fill('2 drop')
  // The limit is one for each node.
  await compare('a policy', { pattern: /(\d+) messages will be dropped/, expected: 3, measure: () => unfinished('limited', 'work') })
  stop()
}

async function drain() {
  await first.post('declare?topic=later&channel=work')
  for (let at = 0; at < 25; at += 1) await second.post('publish?topic=later&delay=1h', 'x')
  await visit(`mesh/${(await second.get('ui/data')).node}`)
  await button('Drain…').click()
  assert.equal(await counted(/alone still has (\d+) messages/), 25)
  await goOn()
  await shows(page, '.drain', /^Draining.*alone still has 25 messages/)
  await examine(page, 'draining')
  await second.post('mesh/drain?cancel=1')

  await first.post('mesh/drain')
  await visit(`mesh/${(await first.get('ui/data')).node}`)
  await shows(page, '.drain', /^Drained.*its disk can go/)
  await first.post('mesh/drain?cancel=1')
}

/** Nobody can count on a host that is away, so the dialog is compared with the command. */
async function forget() {
  await visit(`mesh/${(await second.get('ui/data')).node}`)
  await second.kill('SIGTERM')
  await button('Forget…').click()
  const said = await counted(/known to have ([\d,]+) messages/, 'web-2')
  const { stderr } = spawnSync(process.env.BRUIT_BIN, ['members', '--forget=web-2', `--node=${first.http}`], { encoding: 'utf8' })
  const named = [...stderr.matchAll(/([\d,]+) (?:messages? )?of /g)].map(([, number]) => Number(number.replaceAll(',', '')))
  assert.equal(said, named.reduce((sum, number) => sum + number, 0), stderr)
  await goOn()
  await shows(page, '.said', 'web-2 is forgotten')
}

await run(async () => {
  await whole(hosts)
  page = await open(first, 'overview')
  for (const test of [drain, changeMessages, emptyAndDelete, countAgain, selectByField, sendBack, purgeByError, dropByPolicy, forget]) await test()
})
