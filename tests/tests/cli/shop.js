// shop.py on bruit's TypeScript client. Usage: shop.js KIND file|own
const fs = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { Client, Reject, Retry, UnavailableError, worker } = require('bruit')

const [kind, source] = process.argv.slice(2)
const log = process.env.CHAOS_DONE_FILE
const options = {
  slow: { concurrency: 16 },
  rate: { rate: '20/s' },
  only: { only: 'json:/country = de' },
  'always-fails': { maxAttempts: 2 },
  'fails-on-repeat': { maxAttempts: 3 },
}
const quiet = { onError () {} }

const lines = (file) => fs.readFileSync(file, { encoding: 'utf8', flag: 'a+' }).split('\n').map((line) => line.split(' '))
const append = (file, ...words) => fs.appendFileSync(file, `${words.join(' ')}\n`)

const client = new Client()
// The log is its database too: one write does the work and stores its key.
const done = new Set(kind === 'in-memory' ? [] : lines(log).map((words) => `${words[0]} ${words.at(-1)}`))
const begun = new Set(lines('begun').flat())
let isSelling = source === 'own'

function once (queue, message) {
  const key = kind === 'by-id' ? message.id : message.key
  if (!done.has(`${queue} ${key}`) || kind === 'forgets') {
    done.add(`${queue} ${key}`)
    append(log, queue, message.id, key)
  } else if (kind === 'fails-on-repeat') {
    throw new Error('the order exists')
  }
}

// A folder of links is a table with a unique key.
function insert (order, id) {
  try {
    fs.symlinkSync(id, `charges/${order}`)
  } catch (error) {
    if (error.code !== 'EEXIST') throw error
  }
}

async function charge (message) {
  const { order, total } = message.json()
  await sleep(kind === 'slow' ? 1500 : 100)
  if (['swallows', 'retries'].includes(kind) && total === 3 && message.attempts === 1) throw new Error('the bank is busy')
  if (kind === 'sqlite') insert(order, message.id)
  else once('orders/billing', message)
}

const bill = worker('orders/billing', { concurrency: 4, ...quiet, ...options[kind] }, async (message) => {
  const order = message.json()
  const { key } = message
  if (kind === 'always-fails') throw new Error('no currency')
  if (kind === 'rejects' && order.total === 0) throw new Reject('no total')
  if (kind === 'retries' && order.total === 0) throw new Retry({ reason: 'not priced yet', after: '30m' })
  if (kind === 'follow-up') await client.publish('receipts', order, { key })
  if (kind === 'scheduled' && order.total === 0) await client.publish('receipts', order, { key, delay: '1s' })
  if (kind === 'scheduled' && order.total === 1) await client.publish('receipts', order, { key, at: new Date(Date.now() + 86_400_000) })
  if (kind === 'remembers-first') {
    if (begun.has(key)) return
    begun.add(key)
    append('begun', key)
  }

  if (kind === 'acks-first') void charge(message)
  else if (kind === 'swallows') await charge(message).catch(() => {})
  else await charge(message)
})

async function sell () {
  for (let number = 0; isSelling; number++) {
    const key = `${process.pid}-${number}`
    try {
      await client.publish('orders', { order: key, total: number % 10, country: number % 3 ? 'de' : 'ch' }, { key })
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error
      if (kind !== 'ignores-failure') continue // The customer is told.
    }
    if (['ignores-failure', 'reports-failure'].includes(kind)) append(log, 'orders', key)
    await sleep(250)
  }
}

async function main () {
  const workers = [bill]
  fs.mkdirSync('charges', { recursive: true })
  if (kind === 'dedupe') await client.declare('orders', { home: 'one', dedupe: '5m by header:idempotency-key' })
  if (['follow-up', 'scheduled'].includes(kind)) {
    await client.declare('receipts/mail')
    workers.push(worker('receipts/mail', quiet, (message) => once('receipts/mail', message)))
  }
  if (kind === 'scheduled') {
    workers.push(worker('reports/sum', { cron: '*/3 * * * * *', failFast: false, ...quiet }, (message) => once('reports/sum', message)))
  }
  void sell()

  if (kind === 'ignores-sigterm') {
    process.on('SIGTERM', () => {})
    return bill.start()
  }
  await Promise.all(workers.map((it) => it.run()))
  isSelling = false

  // A kill could come between an insert and its line, so the log is written from the table.
  for (const order of fs.readdirSync('charges')) append(log, 'orders/billing', fs.readlinkSync(`charges/${order}`))
}

void main()
