// A suspect is a message whose last delivery got no answer: it may have killed its process, or only have run beside one that did.
// Tried together again, they would all die together again. So all workers of a process share one room, which takes only a few.

/** A running suspect's part of the room. */
export interface Seat {
  share: number
  since: number
}

/** A dead worker's jobs get their second attempt in about so many groups. From the third on, each runs without the others. */
const ROUNDS = 8
/** Shares such as ninths add up to a little more than 1. */
const ROOM = 1 + 1e-9
const DELAY_MIN = 100
const DELAY_MAX = 5000

const seats = new Set<Seat>()

/** Returns nothing if there is no room. */
export function takeSeat(attempts: number, concurrency: number): Seat | undefined {
  const seat = { share: attempts > 2 ? 1 : 1 / Math.ceil(concurrency / ROUNDS), since: performance.now() }
  if ([...seats].reduce((sum, { share }) => sum + share, seat.share) > ROOM) return undefined
  seats.add(seat)
  return seat
}

export function hasSuspects(): boolean {
  return seats.size > 0
}

export function leaveSeat(seat: Seat): void {
  seats.delete(seat)
}

/** When a suspect without a seat should come again. Each visit is a moment in which a crash would cost it an attempt. */
export function delayForSeat(): number {
  const [oldest] = seats
  const running = oldest ? performance.now() - oldest.since : 0
  return Math.round(Math.min(Math.max(running, DELAY_MIN), DELAY_MAX))
}
