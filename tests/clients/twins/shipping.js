// Bills orders with nsqjs, and ships each in a follow-up job. Usage: shipping.js wrong|right|check
// The wrong twin finishes an order before it publishes the follow-up, so nothing makes up for a publish that fails.
'use strict'

const assert = require('assert')
const fs = require('fs')
const { setTimeout: sleep } = require('timers/promises')
const { promisify } = require('util')
const { Reader, Writer } = require('nsqjs')

const PAYMENT_MS = 100
const RETRY_MS = 1000
const mode = process.argv[2]
const address = process.env.NSQD_TCP_ADDRESS
let writer

// A folder stands for a table, and a name in it for a unique key.
const insert = (table, key) => fs.mkdirSync(`${table}/${key}`, { recursive: true })

function connectWriter (onReady) {
  const [host, port] = address.split(':')
  writer = new Writer(host, Number(port))
  writer.on('error', (error) => console.error(error.message))
  writer.once('ready', onReady)
  writer.once('closed', () => setTimeout(connectWriter, RETRY_MS, onReady))
  writer.connect()
}

async function publish (topic, body) {
  if (!writer.ready) throw new Error('the writer is not connected')
  await promisify(writer.publish).call(writer, topic, body)
}

async function bill (message) {
  const order = message.json().number
  await sleep(PAYMENT_MS)
  insert('charges', order)
  if (mode === 'wrong') message.finish()
  await publish('shipments', { order })
  if (mode === 'right') message.finish()
}

async function ship (message) {
  insert('parcels', message.json().order)
  message.finish()
}

function consume (topic, channel, handle) {
  const reader = new Reader(topic, channel, {
    nsqdTCPAddresses: [address],
    maxInFlight: 4,
    heartbeatInterval: 5,
    lookupdPollInterval: RETRY_MS / 1000
  })
  reader.on('error', (error) => console.error(error.message))
  reader.on('message', (message) => handle(message).catch((error) => {
    console.error(error.message)
    if (!message.hasResponded) message.requeue(RETRY_MS, false)
  }))
  reader.connect()
}

function check () {
  const published = fs.readFileSync(process.env.CHAOS_PUBLISHED_FILE, 'utf8').trim().split('\n').map((line) => JSON.parse(line))
  const orders = published.filter((it) => it.topic === 'orders').map((it) => JSON.parse(it.body).number)
  assert(orders.length > 0)
  const missing = orders.filter((order) => !fs.existsSync(`parcels/${order}`))
  if (missing.length > 0) {
    console.error(`${missing.length} of ${orders.length} orders were never shipped: ${missing}`)
    process.exitCode = 1
  }
}

if (mode === 'check') {
  check()
} else {
  new Promise(connectWriter).then(() => consume('orders', 'billing', bill))
  consume('shipments', 'carrier', ship)
}
