// A microservice of NestJS at the first URL, and its client at the second, both with the transport's defaults.
require('reflect-metadata')
const { Controller, Module } = require('@nestjs/common')
const { NestFactory } = require('@nestjs/core')
const { ClientProxyFactory, EventPattern, MessagePattern, RpcException, Transport } = require('@nestjs/microservices')
const { firstValueFrom } = require('rxjs')

const [service, client] = process.argv.slice(2).map((url) => ({ transport: Transport.RMQ, options: { urls: [url], queue: 'orders' } }))
const event = Promise.withResolvers()

class Orders {
  total(prices) {
    if (!prices.length) throw new RpcException('an empty order')
    return prices.reduce((sum, price) => sum + price)
  }

  placed(order) {
    event.resolve(order)
  }
}
class Shop {}

// What TypeScript makes of decorators.
for (const [name, decorate] of [['total', MessagePattern('total')], ['placed', EventPattern('placed')]]) {
  decorate(Orders.prototype, name, Object.getOwnPropertyDescriptor(Orders.prototype, name))
}
Controller()(Orders)
Module({ controllers: [Orders] })(Shop)

async function main() {
  const app = await NestFactory.createMicroservice(Shop, { ...service, logger: ['error', 'warn'] })
  await app.listen()
  const orders = ClientProxyFactory.create(client)
  const total = (prices) => firstValueFrom(orders.send('total', prices))
  console.log('totals:', ...(await Promise.all([total([1, 2]), total([3, 4, 5])])))
  console.log('error:', await total([]).catch((error) => error.message))
  await firstValueFrom(orders.emit('placed', { id: 'order-7' }))
  console.log('event:', (await event.promise).id)
  await orders.close()
  await app.close()
}

main()
