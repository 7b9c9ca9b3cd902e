// Publishes wait for their turn, so that `Promise.all` over a long list does not open a connection for each item.

interface Line {
  /** The publishes that are under way or waiting. */
  length: number
  waiting: (() => void)[]
  movedAt: number
}

const AT_ONCE = 64

/** For the whole process, since a program may make a client for each publish. */
const lines = new Map<string, Line>()

/** Calls `publish` with what is left of `timeout`. The time in line counts only while the line does not move. */
export async function inLine<T>(nodes: string, timeout: number, publish: (timeLeft: number) => Promise<T>): Promise<T> {
  // Nobody waits behind a client that has more patience.
  const name = `${timeout} ${nodes}`
  const line = lines.get(name) ?? { length: 0, waiting: [], movedAt: 0 }
  lines.set(name, line)

  const began = performance.now()
  if (++line.length > AT_ONCE) await new Promise<void>((resolve) => line.waiting.push(resolve))
  try {
    const result = await publish(timeout - (performance.now() - Math.max(began, line.movedAt)))
    line.movedAt = performance.now()
    return result
  } finally {
    if (--line.length === 0) lines.delete(name)
    line.waiting.shift()?.()
  }
}
