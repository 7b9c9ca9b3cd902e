// Signing in and out. A node's cookie ends after 12 hours, and with its process if the mesh has no secret. Nobody is there to sign
// a wall in again, so the browser keeps its token, if that can only read.

import { ask } from './live.js'

/** How long a wall waits after its token was refused, in ms. A node that starts may not know it yet. */
const RETRY = 15_000

/** A value in one of the browser's storages, which may be switched off. A proxy may serve several meshes below its paths. */
export function stored(storage, name) {
  const key = `bruit ${location.pathname} ${name}`
  const attempt = (action) => {
    try {
      return action(globalThis[storage])
    } catch {
      return null
    }
  }
  return {
    get: () => attempt((it) => JSON.parse(it.getItem(key))),
    set: (value) => attempt((it) => (value == null ? it.removeItem(key) : it.setItem(key, JSON.stringify(value)))),
  }
}

/** The token lies with its tab until that shows a wall. */
const [ofTab, ofWall] = [stored('sessionStorage', 'token'), stored('localStorage', 'token')]
let retryAt = 0

/** Screens keep messages, searches and drafts in many places. Loading the page anew drops all of them. */
export const dropEverything = () => location.reload()

/** Other tabs have the same cookie, and a hidden one asks nothing. */
const tabs = new BroadcastChannel(`bruit ${location.pathname}`)
tabs.onmessage = () => {
  ofTab.set(null)
  dropEverything()
}

function changeUser() {
  tabs.postMessage(null)
  dropEverything()
}

export async function signIn(token) {
  await ask('login', { method: 'POST', body: token })
  const who = await ask('data').then(({ who }) => who, () => null)
  ofTab.set(who?.reads_only ? token : null)
  changeUser()
}

export async function signOut() {
  for (const place of [ofTab, ofWall]) place.set(null)
  await ask('logout', { method: 'POST' })
  changeUser()
}

/** Call this with each answer. */
export function keepToken(isWall) {
  if (isWall && ofTab.get() && ofTab.get() !== ofWall.get()) ofWall.set(ofTab.get())
  retryAt = 0
}

export const hasKeptToken = () => ofWall.get() != null

/** Signs in with the token that a wall has kept. Returns whether a node has taken it. */
export async function signInAgain() {
  if (!hasKeptToken() || performance.now() < retryAt) return false
  retryAt = performance.now() + RETRY
  return ask('login', { method: 'POST', body: ofWall.get() }).then(() => true, () => false)
}
