// A consumer for `bruit dev --chaos`. Its argument plants a bug: early, twice or once.
const fs = require('fs')
const { Reader } = require('nsqjs')

const bug = process.argv[2]
const log = process.env.CHAOS_DONE_FILE
const charged = new Set(fs.readFileSync(log, 'utf8').split(/\s/))

function charge ({ id }) {
  if (bug === 'twice' || !charged.has(id)) fs.appendFileSync(log, `orders/billing ${id}\n`)
  charged.add(id)
}

const reader = new Reader('orders', 'billing', {
  nsqdTCPAddresses: [process.env.NSQD_TCP_ADDRESS],
  maxInFlight: 25,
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
