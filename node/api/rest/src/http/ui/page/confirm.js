// The frame of every dialog: what will happen, which command does the same, and the last step.

import { h } from './dom.js'
import { aside } from './live.js'
import { button } from './parts.js'

/** Nodes count once nobody has typed for so long. */
const PAUSE = 300
let settling

/**
 * Asks before something is done; what cannot be undone wants a name `typed`. `act(form)` does it and returns what to say.
 * `says`, `command`, `doing` and fields may be functions of what the form holds. `counts(form)` is a path where the nodes say
 * what would happen, or nothing: they get its answer too, and the last step waits for it. It is asked by `method`.
 */
export const confirm =
  ({ set, refresh, title, says, command, typed, doing, act, counts, method = 'POST' }, ...fields) =>
  ({ form, settled, busy }) => {
    const path = counts?.(settled)
    const found = path ? aside(path, set, { method }) : {}
    const now = (part) => (typeof part === 'function' ? part(form, found.said) : part)
    const isCounted = !counts || (form === settled && (!path || found.said))
    const submit = async (event) => {
      event.preventDefault()
      set({ busy: true, fault: null })
      try {
        const said = await act(Object.fromEntries(new FormData(event.target)))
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
      now(command) && h('pre', now(command)),
      form === settled && found.refused && h('p.fault.bad', { role: 'alert' }, found.refused.message),
      h(
        'footer',
        button('Cancel', () => set({ dialog: null })),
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

/** A word of a command, as a shell takes it. */
export const quoted = (text) => (/^[\w.,:@%+=/-]+(#ephemeral)?$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`)
