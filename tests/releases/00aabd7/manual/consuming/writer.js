const { Writer } = require('nsqjs')

const writer = new Writer('127.0.0.1', 4150)
writer.on('error', (error) => console.error(error.message))
writer.on('closed', () => setTimeout(() => writer.connect(), 1000))
writer.connect()

function publish (topic, body) {
  writer.publish(topic, body, (error) => {
    if (error) setTimeout(publish, 1000, topic, body)
  })
}

publish('orders', 'hello')
