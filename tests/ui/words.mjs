// What the page says of mistakes and of past changes, and what stays in reach: `node words.mjs HTTP_ADDRESS` of a new node. Fails
// by an exception.

import assert from 'node:assert/strict'
import { examine, open, run, shows, until } from './fleet.mjs'

const [http] = process.argv.slice(2)

async function post(path, body, headers) {
  const response = await fetch(`http://${http}/${path}`, { method: 'POST', body, headers })
  assert.ok(response.ok, `${path}: ${await response.text()}`)
}

await run(async () => {
  const queue = 'topic=Orders&channel=mail'
  await post(`declare?${queue}`)
  await post('mpub?topic=Orders', 'a\nb\nc')
  await post('messages/give?topic=Orders&channel=mail.dead&create=true&from=first')
  await post(`messages/finish?${queue}&to=now`)
  await post(`messages/give?${queue}&out_of=mail.dead&contains=a`)
  await post('messages/finish?topic=Orders&channel=mail.dead')
  await post('routes/add?source=Orders&target=audit.of.all.orders.in.europe&only=header:type+%3D+paid')
  await post('policies/set?pattern=payments.checkout.completed.*/*&key=max-attempts&value=5+drop')
  await post('topic/pause?topic=Orders')
  await post('publish?topic=Orders&delay=1h', '100% later')
  for (let at = 10; at < 65; at += 1) await post('publish?topic=other', 'x', { 'Bruit-Client': `pod-${at}` })

  const page = await open({ http }, 'activity')
  const visit = (place) => page.goto(`http://${http}/ui/#/${place}`)
  for (const row of [/Purge dead letters.*2 messages/, /Redrive dead letters.*1 message/, /Skip messages.*3 messages/, /Replay messages/, /Add route.*route to audit\S+: only header:type = paid/, /Set policy.*5 drop/]) {
    await shows(page, 'tbody tr', row)
  }
  await examine(page, 'activity')
  await page.getByRole('searchbox').fill('purge dead')
  await until('only the purge is listed', async () => (await page.locator('tbody tr').allInnerTexts()).join().match(/^[^,]*Purge dead letters[^,]*$/))

  await visit('topics')
  await page.getByLabel('Find a topic').fill('oRD')
  await shows(page, '.foot', /^\d of \d topics/)
  await shows(page, 'tbody', 'Orders')

  await visit('find/*/100%')
  await shows(page, '.story', /Scheduled for .*Resume it/)

  await visit('topics/Orders')
  await page.getByLabel('Filter messages').fill('json:country = ch')
  await shows(page, '.tail', 'Hint:')
  await examine(page, 'tail-hint')
  await page.getByLabel('Filter messages').fill('json:/country = ch')
  await shows(page, '.tail', 'No message with')
  await page.getByRole('button', { name: 'Publish…' }).click()
  await page.getByLabel('Headers').fill('a: 1\nA: 2')
  await page.getByRole('button', { name: 'Publish', exact: true }).click()
  await shows(page, 'dialog', 'The header A is given twice')

  await visit('clients')
  await page.getByRole('button', { name: 'pod-12' }).click()
  await shows(page, '.connections', 'of pod-12')
  await until('its connections are in view', async () => (await page.locator('.connections tbody').boundingBox()).y < page.viewportSize().height)
  await examine(page, 'clients')

  await page.setViewportSize({ width: 390, height: 844 })
  await visit('policies')
  for (const name of ['Change…', 'Unset…', 'Remove…']) {
    const { x, width } = await page.getByRole('button', { name }).boundingBox()
    assert.ok(x + width <= 390 - 12, `${name} is cut off`)
  }
  await examine(page, 'policies-phone')

  await post('mesh/drain')
  await post('mesh/leave?for_good=1')
  await visit(`mesh/${(await (await fetch(`http://${http}/ui/data`)).json()).node}`)
  await shows(page, '.drain', /^Drained.*has left the mesh/)
})
