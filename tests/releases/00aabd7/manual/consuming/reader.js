const { Reader } = require('nsqjs')

const reader = new Reader('orders', 'mail', {
  nsqdTCPAddresses: ['127.0.0.1:4150'],
  maxInFlight: 100,
  idleTimeout: 65,        // seconds of silence until it gives up a dead host; never by default
  lookupdPollInterval: 1  // seconds until it reconnects; 60 by default
})
reader.on('error', (error) => console.error(error.message))  // or a restart ends the process
reader.on('message', (message) => {
  try {
    console.log(message.attempts, message.body.toString())
    message.finish()
  } catch (error) {
    console.error(error)
    message.requeue()  // it is delivered again
  }
})
reader.connect()
