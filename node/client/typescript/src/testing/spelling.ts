// Tells a misspelt name from that of a queue which is not in use yet.

import { InvalidRequestError } from '../errors.js'

export function checkName(name: string, known: readonly string[]): void {
  if (known.includes(name)) return
  const other = known.find((it) => slips(it).has(name) || slips(name).has(it))
  if (!other) return
  const text = `${name} is not in use, but ${other} is: correct the spelling, or declare both`
  // It is a guess: `cart` and `chart` may both be meant.
  if (process.env.BRUIT_STRICT_NAMES === '1') throw new InvalidRequestError(text)
  console.warn(`bruit: ${text}`)
}

/** A letter left out or two swapped, inside a word. Real names differ at its ends: `charge` and `charged`. */
function slips(name: string): Set<string> {
  const found = new Set<string>()
  for (const word of name.matchAll(/[a-z]{4,}/g)) {
    for (let at = word.index + 1; at < word.index + word[0].length - 1; at++) {
      found.add(name.slice(0, at) + name.slice(at + 1))
      found.add(name.slice(0, at) + name.charAt(at + 1) + name.charAt(at) + name.slice(at + 2))
    }
  }
  return found
}
