// What the nodes say. One question holds for the whole screen; it is put every two seconds while somebody looks, and at once
// when the screen changes or something was done. A hidden tab asks nothing.

const EVERY = 2000
/** A node that does not answer for this long is gone. */
const TIMEOUT = 5000

/** An answer that is not 200, with what it says. */
export class Refused extends Error {
  constructor(status, message) {
    super(message)
    this.status = status
  }
}

/** NSQ's codes that somebody may see, as sentences. */
const refusals = {
  UNAUTHORIZED: 'Sign in with a token first.',
  FORBIDDEN: 'Your token does not allow this.',
  EXITING: 'This node is stopping, or takes no more messages.',
  INVALID_TOPIC: 'A name has up to 64 letters, digits, dots, dashes and underscores.',
  INVALID_ARG_TOPIC: 'A name has up to 64 letters, digits, dots, dashes and underscores.',
  INVALID_ARG_CHANNEL: 'A name has up to 64 letters, digits, dots, dashes and underscores.',
  MSG_TOO_BIG: 'The message is longer than --max-msg-size allows.',
  MSG_EMPTY: 'The message is empty.',
  TOPIC_NOT_FOUND: 'No node has this topic.',
  CHANNEL_NOT_FOUND: 'No node has this channel.',
  MISSING_ARG_CHANNEL: 'Name a channel.',
}

/** What to call the topics of AMQP's queues and exchanges, as far as answers have said. Such queues come and go, so the oldest are forgotten. */
const labels = new Map()
const LABELS_MAX = 50_000

export const labelOf = (topic) => labels.get(topic) ?? topic

function learnLabels(said) {
  for (const [topic, label] of Object.entries(said?.amqp_labels ?? {})) {
    labels.delete(topic)
    labels.set(topic, label)
    if (labels.size > LABELS_MAX) labels.delete(labels.keys().next().value)
  }
}

/** Every path is relative to the page, which a proxy may serve below any other. */
export async function ask(path, options) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT), ...options })
  const text = await answer.text()
  const json = (answer.headers.get('content-type') ?? '').includes('json')
  const said = json && text ? JSON.parse(text) : text
  learnLabels(said)
  if (answer.ok) return said
  const why = refusals[said?.message] ?? said?.message ?? `The node responded with ${answer.status}.`
  const hint = answer.headers.get('x-bruit-hint')
  throw new Refused(answer.status, hint ? `${why} ${hint[0].toUpperCase()}${hint.slice(1)}.` : why)
}

export const query = (parameters) =>
  Object.entries(parameters)
    .filter(([, value]) => value != null && value !== '' && value !== false)
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join('&')

export const post = (path, parameters, body) => ask(`../${path}?${query(parameters)}`, { method: 'POST', body })

/** How long an answer beside the data of the screen holds, and how long nodes may take for it. */
const [HOLDS, SEARCH] = [10_000, 15_000]
let asides = new Map()

/** For what makes the nodes search or count. */
export const askPatiently = (path, options) => ask(path, { signal: AbortSignal.timeout(SEARCH), ...options })

/** Whether the token is the reason. What it has fetched before is then not shown any more. */
export const isDenied = ({ status }) => status === 401 || status === 403

/**
 * What the node says at another path, asked for again from time to time while a screen shows it: `said`, or why not in
 * `refused`. Both are missing until the first answer.
 */
export function aside(path, set) {
  const known = asides.get(path)
  if (known && performance.now() < known.until) return known
  const next = { ...known, until: Infinity }
  asides.set(path, next)
  askPatiently(path)
    .then(
      (said) => Object.assign(next, { said, refused: null }),
      (refused) => Object.assign(next, { refused }, isDenied(refused) && { said: undefined }),
    )
    .then(() => {
      next.until = performance.now() + HOLDS
      set({})
    })
  return next
}

export const forgetAsides = () => (asides = new Map())

/** How often a map looks whether a member's state has changed. That asks no other node. */
const STATES_EVERY = 500

/** While `isWanted()`, tells `hear(states, isChange)` of each change among the members, which need not wait for the figures of all. */
export function watchStates(isWanted, hear) {
  let known = null
  async function next() {
    const states = !document.hidden && isWanted() ? await ask('data?states=1').catch(() => null) : null
    const text = states && JSON.stringify(states)
    if (text !== known) hear(states, known != null && text != null)
    known = text
    setTimeout(next, STATES_EVERY)
  }
  next()
}

/**
 * Keeps asking. `question()` are the parameters of the moment; `hear(answer, parameters)` gets what the node says, and
 * `fail(error)` why it says nothing. Returns what asks at once; `true` after something was changed.
 */
export function keepAsking(question, hear, fail) {
  let [timer, round, asked] = [null, 0, '']
  async function next(fresh) {
    clearTimeout(timer)
    if (document.hidden) return
    if (fresh === true) for (const [path, one] of asides) asides.set(path, { ...one, until: 0 })
    const mine = (round += 1)
    const parameters = question()
    const wanted = query(parameters)
    // The node waits longer for others if there is something on the screen already.
    const again = (wanted === asked ? '&again=1' : '') + (fresh === true ? '&fresh=1' : '')
    try {
      const answer = await ask(`data?${wanted}${again}`)
      if (mine !== round) return
      asked = wanted
      hear(answer, parameters)
    } catch (error) {
      if (mine !== round) return
      fail(error)
    }
    timer = setTimeout(next, EVERY)
  }
  document.addEventListener('visibilitychange', next)
  next()
  return next
}
