// `bruit/vitest`. It is an ES module because vitest is one.

import { test as base, type TestAPI } from 'vitest'

import { TestNode } from './node.js'

/** Vitest's `test`. One that takes `{ bruitNode }` gets a node of its own. */
export const test: TestAPI<{ bruitNode: TestNode }> = base.extend<{ bruitNode: TestNode }>({
  // eslint-disable-next-line no-empty-pattern -- Vitest reads from this pattern which other fixtures are needed.
  bruitNode: async ({}, use) => {
    const node = await TestNode.start()
    await use(node)
    await node.stop()
  },
})
