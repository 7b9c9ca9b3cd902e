// The end of a session, over TLS and behind a proxy with a path: `node sessions.mjs HTTP_ADDRESS HTTPS_ADDRESS` of a node that
// knows the tokens `reader` and `shop`. Fails by an exception.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import { examine, open, run, shows, until } from './fleet.mjs'

const [http, https] = process.argv.slice(2)
const SECRET = 'card-4242'

async function post(path, body) {
  const response = await fetch(`http://${http}/${path}`, { method: 'POST', body, headers: { Authorization: 'Bearer shop' } })
  assert.ok(response.ok, `${path}: ${await response.text()}`)
}

/** Serves the node below `/queues/`. `strays` are the requests for anything else. */
async function proxy() {
  const strays = []
  const server = createServer((incoming, answer) => {
    const { method, url, headers } = incoming
    if (!url.startsWith('/queues/')) return strays.push(url) && answer.writeHead(404).end()
    const forwarded = request(`http://${http}${url.slice('/queues'.length)}`, { method, headers }, (told) => told.pipe(answer.writeHead(told.statusCode, told.headers)))
    incoming.pipe(forwarded.on('error', () => answer.destroy()))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return { http: `127.0.0.1:${server.address().port}/queues`, strays }
}

const button = (page, name) => page.getByRole('button', { name, exact: true })

async function signIn(page, token) {
  await page.getByLabel('Token').fill(token)
  await button(page, 'Sign in').click()
  await button(page, 'Sign out').waitFor()
}

async function signOut(page) {
  await button(page, 'Sign out').click()
  await page.getByLabel('Token').waitFor()
}

const cookieOf = async (page) => (await page.context().cookies())[0]
const statusWith = async ({ name, value }) => (await fetch(`http://${http}/ui/data`, { headers: { Cookie: `${name}=${value}` } })).status
const goTo = (page, place) => page.evaluate((place) => (location.hash = `#/${place}`), place)

/** What a token that may not read messages is told on a screen that has shown one. */
async function changeUser(page, place, refusal) {
  await goTo(page, place)
  await signIn(page, 'shop')
  await shows(page, 'main', SECRET)
  const copied = await cookieOf(page)
  assert.equal(await statusWith(copied), 200)
  await signOut(page)
  assert.equal(await statusWith(copied), 401)
  await signIn(page, 'reader')
  await shows(page, 'main', refusal)
  assert.doesNotMatch(await page.content(), new RegExp(SECRET))
}

await run(async () => {
  await post('declare?topic=shop&channel=work')
  await post('pub?topic=shop', JSON.stringify({ order: 7, card: SECRET }))
  await post('messages/give?topic=shop&channel=work.dead&create=true&from=first')

  console.log('behind a proxy, the next user sees nothing of the last one')
  const front = await proxy()
  const page = await open(front, 'overview')
  await changeUser(page, 'topics/shop', 'Your token may not read the messages')
  assert.equal(await button(page, 'Publish…').isDisabled(), true)
  await signOut(page)
  await changeUser(page, 'letters/shop/work', /permission/)
  await signOut(page)
  await changeUser(page, 'find/*/order', /permission/)
  await signOut(page)

  console.log('a change goes through the proxy too')
  await goTo(page, 'topics/shop')
  await signIn(page, 'shop')
  await button(page, 'Publish…').click()
  await button(page, 'Publish').click()
  await shows(page, '.tail', 'world')
  assert.deepEqual(front.strays, [])

  console.log('without a network, signing out says that it has failed')
  await page.context().setOffline(true)
  await button(page, 'Sign out').click()
  await shows(page, 'dialog', 'You are still signed in')
  await examine(page, 'still-signed-in')
  await page.context().setOffline(false)

  console.log('it ends in other tabs too, even in one that asks nothing')
  const [tab] = await Promise.all([page.waitForEvent('popup'), page.evaluate(() => void window.open(location.href))])
  await shows(tab, '.tail', SECRET)
  await tab.evaluate(() => Object.defineProperty(document, 'hidden', { value: true }))
  await button(page, 'Try again').click()
  await tab.getByLabel('Token').waitFor()
  await tab.close()

  console.log('a page notices that somebody else has signed in at another address')
  await signIn(page, 'shop')
  await shows(page, '.tail', SECRET)
  const replaced = await cookieOf(page)
  await page.request.post(`http://${http}/ui/login`, { data: 'reader' })
  assert.equal(await statusWith(replaced), 401)
  await goTo(page, 'topics/shop')
  await until('the message is gone', async () => !(await page.content().catch(() => SECRET)).includes(SECRET))
  await page.close()

  console.log('over TLS, the cookie is kept from plain connections')
  const secure = await open({ http }, 'overview', { ignoreHTTPSErrors: true })
  await secure.goto(`https://${https}/ui/`)
  await changeUser(secure, 'topics/shop', 'Your token may not read the messages')
  assert.equal((await cookieOf(secure)).secure, true)
})
