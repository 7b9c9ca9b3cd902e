// The modules of Node.js. An import would compile to `require`, which fails once a bundler has put this package into an ES module.

export const asyncHooks = process.getBuiltinModule('node:async_hooks')
export const crypto = process.getBuiltinModule('node:crypto')
export const dns = process.getBuiltinModule('node:dns')
export const events = process.getBuiltinModule('node:events')
export const fs = process.getBuiltinModule('node:fs')
export const net = process.getBuiltinModule('node:net')
export const os = process.getBuiltinModule('node:os')
export const tls = process.getBuiltinModule('node:tls')
export const util = process.getBuiltinModule('node:util')
export const { setImmediate: nextTurn, setTimeout: sleep } = process.getBuiltinModule('node:timers/promises')
