// The wall in a real browser, on a node that wants tokens and restarts: `BRUIT_BIN=... node wall.mjs`.

import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { setTimeout as pause } from 'node:timers/promises'
import { Host, examine, noonZone, open, run, shows, temporary, until, whole } from './fleet.mjs'

const TV = { width: 1920, height: 1080 }
const ADMIN = { Authorization: 'Bearer secret-admin' }
const everything = '{ topic = ".*", permissions = ["publish", "subscribe"] }'
const entries = {
  reader: '{ token = "secret-reader", scopes = ["read"] }',
  admin: `{ token = "secret-admin", scopes = ["admin"], authorizations = [${everything}] }`,
  team: '{ token = "secret-team", authorizations = [{ topic = "^calls$", channels = ["^billing$"], permissions = ["subscribe", "manage"] }] }',
}
const tokens = temporary('tokens.toml')
const allow = (...names) => writeFileSync(tokens, `tokens = [${names.map((name) => entries[name]).join(', ')}]`)

async function signIn(page, name) {
  await page.getByLabel('Token').fill(`secret-${name}`)
  await page.getByRole('button', { name: 'Sign in' }).click()
}

const kept = (page) => page.evaluate(() => JSON.stringify([{ ...localStorage }, { ...sessionStorage }]))

await run(async () => {
  allow('reader', 'admin', 'team')
  // Nodes with tokens join no mesh without one.
  process.env.BRUIT_CLUSTER_SECRET = 'ab'.repeat(32)
  const hosts = ['pbx-1', 'pbx-2'].map((name) => new Host(name, `--auth-tokens-file=${tokens}`))
  const [first, second] = hosts
  await whole(hosts, ADMIN)
  for (const channel of ['billing', 'other']) await first.post(`declare?topic=calls&channel=${channel}`, '', ADMIN)
  await first.publish('calls', 1001, ADMIN)
  await second.publish('calls', 233, ADMIN)
  await first.publish('texts', 7, ADMIN)
  await second.post('messages/finish?topic=calls&channel=other&to=now', '', ADMIN)

  const place = 'wall?show=calls,calls/billing,calls/other,texts,<b>typo&range=24h'
  const timezoneId = noonZone()
  const page = await open(first, place, { viewport: TV, timezoneId })
  const asked = page.waitForRequest(/since=/)
  await signIn(page, 'reader')
  const since = Number(new URL((await asked).url()).searchParams.get('since'))
  assert.equal(new Date(since).toLocaleTimeString('en-GB', { timeZone: timezoneId }), '00:00:00')
  // The nodes have started after midnight, but have never run before.
  await shows(page, '.tile', /^callstoday1,234.*waiting1,234/)
  await shows(page, '.tile', /^calls\/billing.*waiting1,234/)
  await shows(page, '.tile', '<b>typoNo node that responds has this.')
  await shows(page, 'footer', 'not understood: range')
  assert.equal(await page.locator('nav, button, a').count(), 0)
  await until('the count is in the charts too', async () => (await first.get('ui/data?queues=calls', ADMIN)).tiles.queues.calls.rates.some(Boolean))
  await examine(page, 'wall')

  console.log('a count begins anew at midnight')
  await page.route('**/ui/data?*', (route) => route.continue({ url: route.request().url().replace(/since=\d+/, `since=${since + 86_400_000}`) }))
  await shows(page, '.tile', /^callstoday0/)
  await page.unrouteAll({ behavior: 'ignoreErrors' })

  console.log('a team sees its own queues only')
  const team = await open(first, `${place}&map`, { viewport: TV, timezoneId })
  await signIn(team, 'team')
  await shows(team, '.tile', /^calls\/billing.*waiting1,234/)
  for (const hidden of ['calls/other', 'texts']) await shows(team, '.tile', `${hidden}No node that responds has this.`)
  await shows(team, 'footer', /the map needs.*12 hours at most/)
  assert.doesNotMatch(await kept(team), /secret/)
  await team.close()

  console.log('it outlasts its node and its cookie, and keeps the count')
  await shows(page, '.tile', /^callstoday1,234/)
  const counted = async (host) => {
    const { counts } = (await host.get('ui/data?queues=calls&fresh=1', ADMIN)).tiles.queues.calls
    return Object.values(counts).reduce((sum, count) => sum + count, 0)
  }
  // A node reports the count of another only once that is silent.
  await until('the other node has its count', async () => {
    first.process.kill('SIGSTOP')
    await counted(second)
    const total = await counted(second)
    first.process.kill('SIGCONT')
    if (total < 1234) await pause(3000)
    return total === 1234
  })
  await first.kill()
  await shows(page, '.banner.stale', 'Stale: these figures are from')
  await examine(page, 'wall-stale')
  await page.context().clearCookies()
  first.start()
  await whole(hosts, ADMIN)
  await first.publish('calls', 6, ADMIN)
  await shows(page, '.tile', /^callstoday, partial≥ 1,240/)
  await page.context().clearCookies()
  await page.reload()
  await shows(page, '.tile', /^callstoday, partial≥ 1,240/)
  assert.equal(await page.locator('.banner.stale').count(), 0)
  assert.doesNotMatch(page.url(), /secret/)

  await second.kill()
  await shows(page, '.banner.bad', 'pbx-2 is down')
  await shows(page, '.tile', /^callstoday, partial≥ [\d,]+published/)
  await page.setViewportSize({ width: 390, height: 844 })
  await examine(page, 'wall-phone')
  await page.setViewportSize(TV)
  await page.goto(`http://${first.http}/ui/#/topics/calls`)
  await page.getByRole('heading', { name: 'Flow' }).waitFor()
  await page.keyboard.press('f')
  await until('the key opens the wall', () => page.url().endsWith('#/wall?show=calls'))
  await page.goto(`http://${first.http}/ui/#wall`)
  await shows(page, '.totals', 'Published')
  await examine(page, 'wall-totals')

  console.log('it ends with its token')
  allow('admin')
  await page.getByLabel('Token').waitFor()
})
