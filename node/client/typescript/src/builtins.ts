// The modules of Node.js. An import would compile to `require`, which fails once a bundler has put this package into an ES module.
/* eslint-disable @typescript-eslint/no-require-imports -- Node.js before 20.16 has no other way. */

const builtin = process.getBuiltinModule?.bind(process) as typeof process.getBuiltinModule | undefined

export const asyncHooks = (builtin?.('node:async_hooks') ?? require('node:async_hooks')) as typeof import('node:async_hooks')
export const crypto = (builtin?.('node:crypto') ?? require('node:crypto')) as typeof import('node:crypto')
export const dns = (builtin?.('node:dns') ?? require('node:dns')) as typeof import('node:dns')
export const events = (builtin?.('node:events') ?? require('node:events')) as typeof import('node:events')
export const fs = (builtin?.('node:fs') ?? require('node:fs')) as typeof import('node:fs')
export const net = (builtin?.('node:net') ?? require('node:net')) as typeof import('node:net')
export const os = (builtin?.('node:os') ?? require('node:os')) as typeof import('node:os')
export const tls = (builtin?.('node:tls') ?? require('node:tls')) as typeof import('node:tls')
export const util = (builtin?.('node:util') ?? require('node:util')) as typeof import('node:util')

const timers = (builtin?.('node:timers/promises') ?? require('node:timers/promises')) as typeof import('node:timers/promises')
export const { setImmediate: nextTurn, setTimeout: sleep } = timers
