// Points the application's clients, and the commands that a test runs, at the test's node.

import type { Addresses } from './process.js'

type Variables = Record<string, string | undefined>

/** Those of each running node. Tests may overlap, and the developer's own values come back only after the last. */
const active = new Set<Variables>()
let original: Variables = {}

/** Returns a function that undoes this. */
export function announce({ http, tcp }: Addresses): () => void {
  const variables = {
    BRUIT_NODE: http,
    BRUIT_NODES: http,
    BRUIT_TOKEN: undefined,
    NSQD_HTTP_ADDRESS: http,
    NSQLOOKUPD_HTTP_ADDRESS: http,
    NSQD_TCP_ADDRESS: tcp,
    NSQD_TCP_ADDRESSES: tcp,
    AWS_ENDPOINT_URL_SQS: `http://${http}`,
  }
  if (active.size === 0) original = Object.fromEntries(Object.keys(variables).map((name) => [name, process.env[name]]))
  active.add(variables)
  apply()
  return () => {
    if (active.delete(variables)) apply()
  }
}

function apply(): void {
  for (const [name, value] of Object.entries([...active].at(-1) ?? original)) {
    if (value === undefined) delete process.env[name]
    else process.env[name] = value
  }
}
