import { defineConfig } from 'vitest/config'

// The tests import the built package by its name, as an application does. They have to pass on a very busy machine.
export default defineConfig({
  test: {
    include: ['tests/*.test.mts'],
    // They mostly wait.
    maxWorkers: 3,
    testTimeout: 180_000,
    hookTimeout: 180_000,
    expect: { poll: { timeout: 120_000, interval: 20 } },
    server: { deps: { external: [/\/dist\//] } },
    silent: 'passed-only',
  },
})
