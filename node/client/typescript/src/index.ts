/// <reference types="node" preserve="true" />
export { Client } from './client.js'
export type { ClientOptions } from './connection.js'
export type { Duration } from './duration.js'
export {
  BruitError,
  InvalidMessageError,
  InvalidRequestError,
  PermissionDeniedError,
  QueueFullError,
  Reject,
  UnavailableError,
} from './errors.js'
export { Message } from './message.js'
export type { BatchOptions, PublishOptions } from './outgoing.js'
export type { ChannelPolicies, Declared, MissingNode, TopicPolicies } from './queue.js'
export type { Batch, ReadOptions } from './reading.js'
export { Retry, type RetryOptions } from './retry.js'
export { type Around, type Handler, Worker, worker, type WorkerOptions } from './worker.js'
