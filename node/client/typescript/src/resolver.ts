// Keeps a slow DNS server from holding up requests: while a lookup is slow, the addresses before it are used.

import type { LookupAddress, LookupOptions } from 'node:dns'
import type { LookupFunction } from 'node:net'

import { dns } from './builtins.js'
import { atMost } from './duration.js'

/** A lookup that takes longer counts as slow. */
const PROMPT = 250

const running = new Map<string, Promise<Error | null>>()
const known = new Map<string, LookupAddress[]>()

/** In place of `dns.lookup`. */
export const lookup: LookupFunction = (host, options, callback) => {
  const outcome = running.get(host) ?? start(host, options)
  void (known.has(host) ? atMost(PROMPT, outcome) : outcome).then(async () => {
    const addresses = known.get(host)
    if (!addresses?.[0]) callback(await outcome, [])
    else if (options.all) callback(null, addresses)
    else callback(null, addresses[0].address, addresses[0].family)
  })
}

function start(host: string, options: LookupOptions): Promise<Error | null> {
  const began = performance.now()
  const outcome = new Promise<Error | null>((resolve) => {
    dns.lookup(host, { ...options, all: true }, (error, addresses) => {
      running.delete(host)
      if (!error) known.set(host, addresses)
      // A prompt error says that the name is gone. A late one only says that the servers are.
      else if (performance.now() - began < PROMPT) known.delete(host)
      resolve(error)
    })
  })
  running.set(host, outcome)
  return outcome
}
