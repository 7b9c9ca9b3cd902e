// A consumer for `bruit dev --chaos`. Its argument plants a bug: early, twice or once.
const fs = require('fs')
const { Reader } = require('nsqjs')

const bug = process.argv[2]
const log = process.env.CHAOS_DONE_FILE
// The log is its database too: each line ends in the number of an order.
const charged = new Set(fs.readFileSync(log, 'utf8').split('\n').map((line) => line.split(' ')[2]))

function charge (message) {
  const order = String(message.json().number)
  if (bug === 'twice' || !charged.has(order)) fs.appendFileSync(log, `orders/billing ${message.id} ${order}\n`)
  charged.add(order)
}

const reader = new Reader('orders', 'billing', {
  nsqdTCPAddresses: [process.env.NSQD_TCP_ADDRESS],
  maxInFlight: 25,
  heartbeatInterval: 5,
  idleTimeout: 11,
  lookupdPollInterval: bug === 'once' ? 3600 : 1,
  lookupdPollJitter: 0.0001
})
reader.on('error', () => {})
reader.on('message', (message) => {
  if (bug === 'early') setTimeout(charge, 1000, message)
  else charge(message)
  message.finish()
})
reader.connect()
