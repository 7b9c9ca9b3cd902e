// The frame of every dialog: what will happen, which command does the same, and the last step.

import { h } from './dom.js'
import { button } from './parts.js'

/** Nodes count once nobody has typed for so long. */
const PAUSE = 300
let settling

/** How long a count holds, in ms. */
const HOLDS = 10_000
/** The count of the dialog that is open. Each dialog begins without one, so none shows what an earlier one was told. */
let latest = null

/** What `counts` has `said` for a form, or why it was `refused`. Both are missing until the first answer. */
function countOf(counts, form, set) {
  const key = JSON.stringify({ ...form, typed: undefined })
  const known = latest?.counts === counts && latest.key === key ? latest : null
  if (known && performance.now() < known.until) return known
  const mine = (latest = { ...known, counts, key, until: Infinity })
  Promise.try(counts, form, () => mine === latest && document.querySelector('dialog[open]') != null)
    .then(
      (said) => ({ said: said ?? null, refused: null }),
      (refused) => ({ said: undefined, refused }),
    )
    .then((outcome) => {
      Object.assign(mine, outcome, { until: performance.now() + HOLDS })
      set({})
    })
  return mine
}

/** The hosts that have not counted. */
const uncounted = (said) => (said?.away ?? said?.missing?.map(({ host }) => host) ?? []).join()

/** A longer command is folded, or it would push the buttons out of view. */
const COMMAND_MAX = 400

const commandOf = (text) =>
  text.length > COMMAND_MAX ? h('details', h('summary', 'The command'), h('pre', { tabindex: '0' }, text)) : h('pre', text)

/**
 * Asks before something is done; what cannot be undone wants a name `typed`. `act(form)` does it and returns what to say.
 * `says`, `command`, `doing` and fields may be functions of what the form holds. `counts(form, isWanted)` asks the nodes what would
 * happen: all these get its answer too, and the last step waits for it. `doubts(said)` is what is uncertain about a count. If there
 * is any, the last step counts again, and asks again unless that is still the same. `leaving` is the word for doing nothing.
 */
export const confirm =
  ({ set, refresh, at, title, says, command, typed, doing, act, counts, doubts = uncounted, leaving = 'Cancel' }, ...fields) =>
  ({ form, settled, busy }) => {
    const found = counts ? countOf(counts, settled, set) : {}
    const now = (part) => (typeof part === 'function' ? part(form, found.said) : part)
    const isCounted = !counts || (form === settled && found.said !== undefined)
    const submit = async (event) => {
      event.preventDefault()
      set({ busy: true, fault: null })
      const values = Object.fromEntries(new FormData(event.target))
      try {
        if (doubts(found.said)) {
          const again = await counts(settled, () => true)
          // The user may have left meanwhile.
          if (latest.counts !== counts || !event.target.closest('dialog[open]')) return
          if (doubts(again) !== doubts(found.said)) {
            latest = { ...found, said: again, until: performance.now() + HOLDS }
            return set({ busy: false, fault: 'The count has changed, and nothing was done. Check it, and confirm again.' })
          }
        }
        const said = await act(values, found.said)
        set({ dialog: null, said })
        refresh(true)
      } catch (error) {
        set({ busy: false, fault: error.message })
      }
    }
    const hear = ({ currentTarget }) => {
      const typing = Object.fromEntries(new FormData(currentTarget))
      set({ form: typing, fault: null })
      clearTimeout(settling)
      settling = setTimeout(() => set({ settled: typing }), PAUSE)
    }
    return h(
      'form',
      { method: 'dialog', onsubmit: submit, oninput: hear, key: title },
      h('h2', title),
      now(says) && h('p', { 'aria-live': 'polite' }, now(says)),
      fields.map(now),
      typed && field(form, 'typed', ['Type ', h('code', typed), ' to go on'], { autofocus: true }),
      now(command) && commandOf(aimed(now(command), at)),
      form === settled && found.refused && h('p.fault.bad', { role: 'alert' }, found.refused.message),
      h(
        'footer',
        button(leaving, () => set({ dialog: null })),
        h('button', { class: typed ? 'danger' : 'main', disabled: busy || !isCounted || (typed && form.typed !== typed) }, now(doing)),
      ),
    )
  }

/** A line to type in. `value` is what stands there at first. */
export const field = (form, name, label, { value = '', ...attributes } = {}) =>
  h('label', label, h('input', { name, autocomplete: 'off', spellcheck: 'false', ...attributes, value: form[name] ?? value }))

/** Does what needs no question, and says what came of it. */
export async function atOnce({ set, refresh }, act) {
  try {
    set({ said: await act() })
  } catch (error) {
    set({ said: error.message })
  }
  refresh(true)
}

/** A command with its `names` and `flags`. A name that begins with a hyphen has to come last, or it would pass for a flag. */
export const written = (verb, names, flags = '') =>
  names.some((name) => /^'?-/.test(name)) ? `bruit ${verb}${flags} -- ${names.join(' ')}` : `bruit ${verb} ${names.join(' ')}${flags}`

/** A command, or a list of them, for the node `at` this address. Without it they would change the mesh of whoever pastes them. */
export function aimed(commands, at) {
  const node = at ? ` --node ${quoted(at)}` : ''
  const withNode = (command) => (command.includes(' -- ') ? command.replace(/^bruit( [a-z]+(?= ))+/, (verb) => verb + node) : command + node)
  return [commands].flat().map(withNode).join('\n')
}

/** A word of a command, as a shell takes it. */
export const quoted = (text) => (/^[\w.,:@%+=/-]+(#ephemeral)?$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`)
