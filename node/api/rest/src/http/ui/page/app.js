// The frame around every screen: what is shown, where one can go, keys, and the clock that redraws.

import { keyList, stillSignedIn } from './dialogs.js'
import { h, patch } from './dom.js'
import { clock, count } from './format.js'
import { Refused, forgetAsides, keepAsking, watchStates } from './live.js'
import { button, heading, icon, wallAddress } from './parts.js'
import { activity } from './screens/activity.js'
import { channel } from './screens/channel.js'
import { clients } from './screens/clients.js'
import { deadLetters } from './screens/dead_letters.js'
import { find, stopSearching } from './screens/find.js'
import { mesh } from './screens/mesh.js'
import { node } from './screens/node.js'
import { overview } from './screens/overview.js'
import { policies } from './screens/policies.js'
import { topic } from './screens/topic.js'
import { topics } from './screens/topics.js'
import { wall } from './screens/wall.js'
import { dropEverything, keepToken, signIn, signInAgain, signOut } from './session.js'
import { leave, toggle } from './tail.js'

/**
 * The places of the sidebar: name, key after `g`, and the screens below it, by how many names follow. A screen has `ask`, the
 * parameters of `/ui/data` that it needs, and `draw`, which makes a tree of the answer. A token that sees only its own topics gets
 * the places that are `ofTeams`. The wall has no key, and is not in the sidebar.
 */
const places = {
  __proto__: null,
  overview: { name: 'Overview', key: 'o', screens: [overview], ofTeams: true },
  topics: { name: 'Topics', key: 't', screens: [topics, topic, channel], ofTeams: true },
  find: { name: 'Find', key: 'f', screens: [find, find, find], ofTeams: true },
  letters: { name: 'Dead letters', key: 'd', screens: [deadLetters, null, deadLetters], ofTeams: true },
  clients: { name: 'Clients', key: 'c', screens: [clients, clients], ofTeams: true },
  policies: { name: 'Policies', key: 'p', screens: [policies], ofTeams: true },
  mesh: { name: 'Mesh', key: 'm', screens: [mesh, node] },
  activity: { name: 'Activity', key: 'a', screens: [activity], ofTeams: true },
  wall: { name: 'Wall', screens: [wall], ofTeams: true },
}

let state = {
  range: '10m',
  hover: null,
  dialog: null,
  fault: null,
  said: null,
  menu: false,
  states: null,
  find: '',
  group: null,
  sort: 'published',
  rows: 100,
}
/** What is on the screen: the place and the answer that it shows. */
let shown = null
/** How many dead letters there are; the screens of a topic do not say. */
let dead = 0
/** When this node last answered, and the screen from which the wall was opened. */
let heard = null
let beforeWall = '#/overview'
/** Since when this node has not answered. */
let gone = null
/** Whether somebody is to show a token: `needed` before anything is shown, or `asked` for, to change something. */
let login = null
let refresh = () => {}

let drawing = false
let silence
/** Changes what is shown; `anew` if the node has to be asked for it. */
function set(changes, anew = false) {
  if (changes.said) {
    clearTimeout(silence)
    silence = setTimeout(() => set({ said: null }), 8000)
  }
  if ('dialog' in changes) {
    const form = {}
    changes = { fault: null, busy: false, form, settled: form, ...changes }
  }
  state = { ...state, ...changes }
  if (!drawing) requestAnimationFrame(draw)
  drawing = true
  if (anew) refresh()
}

/** A name in an address. Somebody may have typed a bare `%`. */
function decoded(name) {
  try {
    return decodeURIComponent(name)
  } catch {
    return name
  }
}

/** Where the address leads: the place, the names after it, the screen for them, and the parameters of a wall. */
function here() {
  const [, address, query = ''] = /^([^?]*)(\?.*)?$/s.exec(location.hash.replace(/^#\/?/, ''))
  const path = address.split('/').filter(Boolean).map(decoded)
  const [place = 'overview', ...names] = path
  return { place, names, path: path.join('/') + query, parameters: new URLSearchParams(query), screen: places[place]?.screens[names.length] }
}

const missing = (name) => [heading('Not found'), h('p.empty', `There is no screen at “${name}”.`)]

const ownAddress = ({ node, nodes }) => nodes.find(({ id }) => id === node)?.http

function content() {
  const { place, names, path, parameters, screen } = here()
  if (!screen) return missing(path)
  // A screen that is still being asked for is a frame with its title.
  if (shown?.path !== path) return [heading(names.at(-1) ?? places[place].name), screen === wall && gone && absence()]
  return screen.draw(shown.data, state, set, names, screen === wall ? { parameters, goneSince: gone && heard } : { set, refresh, at: ownAddress(shown.data) })
}

function draw() {
  drawing = false
  const { place, names, screen } = here()
  document.title = `${names.at(-1) ?? places[place]?.name ?? 'bruit'} · bruit`
  patch(document.body, login ? [entrance()] : screen === wall ? [bare()] : frame(place))
  const dialog = document.querySelector('dialog')
  if (state.dialog && dialog?.open === false) dialog.showModal()
  if (!state.dialog && dialog?.open) dialog.close()
}

const brand = (...more) =>
  h(
    'div.brand',
    h('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, h('path', { d: 'M2 8.5v3M6 5v10M10 2v16M14 6.5v7M18 9v2' })),
    'bruit',
    more,
  )

const bare = () => h('main.wall', { key: 'wall', class: gone ? 'gone' : null, 'data-place': shown?.path }, content())

const frame = (place) => [
  button('Skip to content', () => document.querySelector('main').focus(), { class: 'skip' }),
  h(
    'aside',
    { class: state.menu ? 'open' : null },
    brand(
      h('span', shown?.data.cluster === 'bruit' ? '' : shown?.data.cluster),
      button(icon('menu'), () => set({ menu: !state.menu }), {
        class: 'plain menu',
        'aria-label': 'Menu',
        'aria-expanded': String(state.menu),
      }),
    ),
    h(
      'nav',
      { 'aria-label': 'Main', onclick: () => set({ menu: false }) },
      Object.entries(places).filter(([, { key, ofTeams }]) => key && (ofTeams || !shown?.data.who.team)).map(([id, { name }]) =>
        h(
          'a',
          { href: `#/${id}`, 'aria-current': place === id && 'page' },
          icon(id),
          name,
          id === 'letters' && dead > 0 && h('span.number', count(dead)),
        ),
      ),
    ),
    shown && foot(shown.data),
  ),
  h('main', { id: 'main', tabindex: '-1', class: gone ? 'gone' : null, 'data-place': shown?.path || 'overview' }, gone && absence(), content()),
  h('output.said', !state.dialog && state.said),
  h('dialog', { onclose: () => set({ dialog: null }) }, state.dialog?.(state), state.fault && h('p.fault.bad', { role: 'alert' }, state.fault)),
]

function foot({ node, nodes, who }) {
  const { host } = nodes.find(({ id }) => id === node) ?? {}
  const answered = nodes.filter((node) => !node.why).length
  return h(
    'footer',
    h(
      'div',
      answered < nodes.length && h('p.warn.answer', h('a', { href: who.team ? '#/overview' : '#/mesh' }, `${answered} of ${nodes.length} nodes responding`)),
      h('p', [host, who.name].filter(Boolean).join(' · ')),
      !who.open && h('p', who.known ? button('Sign out', exit, { class: 'row' }) : button('Sign in', () => enter('asked'), { class: 'row' })),
    ),
    h(
      'div',
      button('?', () => set({ dialog: keyList({ set }) }), { class: 'plain', 'aria-label': 'Keys' }),
      button(icon('theme'), theme, { class: 'plain', 'aria-label': 'Light or dark' }),
    ),
  )
}

/** This node has gone: what was known stays, and other nodes are a click away. */
const absence = () =>
  h(
    'p.absence',
    { role: 'status' },
    `${shown?.data.nodes.find(({ id }) => id === shown.data.node)?.host ?? 'The node'} has not responded since ${clock(gone)}. Trying again.`,
    shown?.data.nodes
      .filter((node) => node.id !== shown.data.node && node.http && node.state === 'alive')
      .slice(0, 3)
      .map((node) => [' ', h('a', { href: `${location.protocol}//${node.http}/ui/${location.hash}` }, node.host)]),
  )

const enter = (wanted) => {
  login = wanted
  set({ fault: null })
}

/** The token may not see this screen. From another team's topic it goes back to its own, and otherwise another token is needed. */
function refuse({ message }) {
  if (here().names.length > 0) {
    location.replace('#/topics')
    return set({ said: message })
  }
  if (login !== 'needed') set({ fault: message })
  login = 'needed'
}

const exit = () =>
  signOut().catch((error) => set({ dialog: stillSignedIn({ set }, error instanceof Refused ? error.message : 'The node did not respond.', exit) }))

const entrance = () =>
  h(
    'main.login',
    brand(),
    h(
      'form',
      {
        onsubmit: async (event) => {
          event.preventDefault()
          try {
            await signIn(event.target.elements.token.value)
          } catch (error) {
            set({ fault: error.status === 401 ? 'No node knows this token.' : error instanceof Refused ? error.message : 'The node did not respond.' })
          }
        },
      },
      // Programs that keep passwords want a name for each.
      h('input', { name: 'username', autocomplete: 'username', value: 'token', hidden: true }),
      h('label', 'Token', h('input', { name: 'token', type: 'password', autocomplete: 'current-password', autofocus: true, required: true })),
      state.fault && h('p.fault.bad', { role: 'alert' }, state.fault),
      h('button.main', 'Sign in'),
      login === 'asked' && button('Cancel', () => enter(null)),
      h('p.note', 'Tokens are in the file that ', h('code', '--auth-tokens-file'), ' names, or come from your authorisation server.'),
    ),
  )

function theme() {
  const { dataset } = document.documentElement
  const now = dataset.theme ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light')
  dataset.theme = now === 'dark' ? 'light' : 'dark'
}

// `g` and a letter goes to a place, `/` to the search field, `j` and `k` walk the rows, Backspace goes up.
let going = false
addEventListener('keydown', (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches('input, textarea') || state.dialog || login) return
  const place = going && Object.entries(places).find(([, { key }]) => key === event.key)
  going = event.key === 'g'
  const range = { 1: '10m', 2: '1h', 3: '1d' }[event.key]
  if (place) location.hash = `#/${place[0]}`
  else if (event.key === '/') document.querySelector('input[type=search]')?.focus()
  else if (event.key === 't') theme()
  else if (event.key === '?' && here().screen !== wall) set({ dialog: keyList({ set }) })
  else if (event.key === 'f') toggleWall()
  else if (event.key === ' ' && !event.target.matches('button, a') && toggle(set)) event.preventDefault()
  else if (range) set({ range, hover: null }, true)
  else if (event.key === 'Backspace' && here().screen === wall) toggleWall()
  else if (event.key === 'Backspace') location.hash = location.hash.replace(/\/[^/]*$/, '')
  else if (event.key === 'j' || event.key === 'k') walk(event.key === 'j' ? 1 : -1)
  else return
  event.preventDefault()
})
function toggleWall() {
  const { place, names, screen } = here()
  location.hash = screen === wall ? beforeWall : wallAddress(place === 'topics' ? names : [], place === 'mesh')
}
function walk(by) {
  const rows = [...document.querySelectorAll('tbody tr :is(a, button):first-of-type')]
  rows[rows.indexOf(document.activeElement) + by]?.focus()
}

/** A wall's address may choose its theme, since nobody is there to press a key after a reload. */
function followTheme() {
  const wanted = here().parameters.get('theme')
  if (['light', 'dark'].includes(wanted)) document.documentElement.dataset.theme = wanted
}

// The map has a format for each width of screen.
addEventListener('resize', () => set({}))

let turning
addEventListener('hashchange', ({ oldURL }) => {
  const { hash } = new URL(oldURL)
  if (!hash.startsWith('#/wall')) beforeWall = hash
  followTheme()
  state = { ...state, hover: null, find: '', rows: 100, dialog: null, chosen: null, shared: null, error: null, listed: null }
  leave()
  stopSearching()
  forgetAsides()
  // Most answers come before anybody notices: until then the old screen stays.
  clearTimeout(turning)
  turning = setTimeout(draw, 150)
  scrollTo(0, 0)
  refresh()
})

document.body.replaceChildren()
followTheme()
refresh = keepAsking(
  () => {
    const { names, path, parameters, screen } = here()
    return { range: state.range, ...screen?.ask(state, names, parameters), path }
  },
  (data, { path, topic }) => {
    // A page of another node may have changed the cookie. A wall shows no messages, and begins its own sessions.
    const [before, now] = [shown?.data.who.session, data.who.session]
    if (before != null && now != null && before !== now && here().screen !== wall) return dropEverything()
    if (data.who.team && !places[here().place]?.ofTeams) return location.replace('#/topics')
    clearTimeout(turning)
    shown = { path, data }
    if (!topic) dead = data.letters.reduce((sum, one) => sum + one.count, 0)
    gone = null
    heard = Date.now()
    keepToken(here().screen === wall)
    if (login === 'needed') login = null
    set({})
  },
  async (error) => {
    const isUnknown = error instanceof Refused && error.status === 401
    if (isUnknown && here().screen === wall && (await signInAgain())) return refresh()
    if (isUnknown && shown && here().screen !== wall) return dropEverything()
    if (isUnknown) login = 'needed'
    else if (error instanceof Refused && error.status === 403) refuse(error)
    else gone ??= Date.now()
    set({})
  },
)
watchStates(
  () => !login && !shown?.data.who.team && here().screen?.hasMap?.(here().parameters),
  (states, isChange) => set({ states }, isChange),
)
