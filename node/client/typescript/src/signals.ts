// The first SIGTERM or SIGINT stops a worker, and a second one ends the process.

import { nextTurn, os, sleep } from './builtins.js'
import { Consumer } from './consumer.js'

const SIGNALS = ['SIGTERM', 'SIGINT'] as const
/** A signal to a process group comes twice within this time if a launcher such as npm also forwards it. */
const ECHO = 1000
/** What passes for an echo may be meant. So a stop without any limit gets this one. */
const STOP_AFTER_ECHO = 25_000
/** How long the program has for its own cleanup once its workers have stopped, if abandoned handlers keep it alive. */
const CLEANUP = 3000

export function stopOnSignal(consumer: Consumer, stopTimeout: number): void {
  let echoOver: Promise<unknown> | undefined
  let mayEcho = true
  let limit: NodeJS.Timeout | undefined

  // It stays during the stop: a library such as signal-exit ends the process if it finds itself the only listener.
  const listener = (signal: NodeJS.Signals = 'SIGTERM') => {
    if (!echoOver) {
      // With one more turn, which reads an echo that came while a job blocked the event loop.
      echoOver = sleep(ECHO, undefined, { ref: false }).then(nextTurn).then(() => (mayEcho = false))
      consumer.stop()
    } else if (!mayEcho) {
      // The other listeners hear of it first.
      process.nextTick(die, signal)
    } else if (stopTimeout === Infinity) {
      limit ??= setTimeout(die, STOP_AFTER_ECHO, signal).unref()
    }
  }
  const unlisten = () => {
    clearTimeout(limit)
    for (const signal of SIGNALS) process.off(signal, listener)
  }
  const die = (signal: NodeJS.Signals) => {
    unlisten()
    process.kill(process.pid, signal)
    // That does nothing to PID 1, or beside other listeners.
    process.exit(128 + os.constants.signals[signal])
  }

  for (const signal of SIGNALS) process.on(signal, listener)
  void consumer.stopped.then(async () => {
    if (!echoOver) return unlisten()
    // An echo must not hit the program's cleanup either.
    void echoOver.then(unlisten)
    if (!consumer.isStuck) return
    await Consumer.allStopped()
    setTimeout(() => process.exit(), CLEANUP).unref()
  })
}
