// Modal forms: their preview of damage, and the editors that must not undo another admin's change.
import { type ComponentChildren, createContext } from 'preact'
import { useContext, useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { Failure } from './client'
import { sentence } from './format'
import { announce, type Children, ErrorMessage, Field, Input, useAction } from './ui'

/** The state of a submission. */
export interface Attempt {
  confirm?: 'true' // set once the user has confirmed the preview; it is the value of the API's parameter
  report: (progress: string) => boolean // shows the progress, and returns whether the dialog is still open
}

export type DialogProps = Children & {
  title: string; verb?: string; typed?: string; danger?: boolean; run?: (form: FormData, attempt: Attempt) => Promise<string | undefined>
  wide?: boolean
  actions?: ComponentChildren // further buttons in the footer
  explain?: (failure: Failure) => ComponentChildren // replaces the default error message
}

/** The error that makes a dialog show what a change would do, and ask for a confirmation. The API sends the same. */
export const unconfirmed = (damage: string) => new Failure(damage, 409, 'unconfirmed')

type ButtonProps = { label: string; main?: boolean; danger?: boolean; disabled?: boolean }

const Button = ({ label, main, danger, disabled, click }: ButtonProps & { click: () => void }) => (
  <button type="button" class={main ? 'main' : danger ? 'destructive' : undefined} disabled={disabled} onClick={click}>{label}</button>
)

/** A button that opens a dialog. The dialog keeps the properties of that moment, so that polling cannot change its target. */
export function DialogButton({ label, main, disabled, ...question }: DialogProps & ButtonProps) {
  const [opened, open] = useState<DialogProps>()
  return (
    <>
      <Button label={label} main={main} danger={question.danger} disabled={disabled} click={() => open(question)} />
      {opened && <Dialog {...opened} closed={() => open(undefined)} />}
    </>
  )
}

/** Loads the current value of the open editor, and lists how it differs from the one in the form. */
const Editor = createContext<{ compare: () => Promise<string[]>; restart: () => void } | undefined>(undefined)

/**
 * A button that loads the current value and opens an editor for it. children must send that value's version with the change.
 * lines describes a value, so that the dialog can show what another admin has changed.
 */
export function EditorButton<T>({ load, lines, children, ...button }: ButtonProps & {
  load: () => Promise<T>; lines: (value: T) => string[]; children: (value: T, closed: () => void) => ComponentChildren
}) {
  const [opened, open] = useState<{ value: T; number: number }>()
  const { busy, failure, act } = useAction()
  const start = () => void act(async () => { open({ value: await load(), number: (opened?.number ?? 0) + 1 }); return undefined })
  const compare = async () => {
    const before = lines(opened!.value), now = lines(await load())
    const changes = [...before.filter((s) => !now.includes(s)).map((s) => '− ' + s), ...now.filter((s) => !before.includes(s)).map((s) => '+ ' + s)]
    return changes.length === 0 && String(before) !== String(now) ? ['The order has changed.'] : changes
  }
  return (
    <>
      <Button {...button} disabled={button.disabled || (busy && !opened)} click={start} />
      <ErrorMessage failure={failure} />
      {opened && <Editor.Provider key={opened.number} value={{ compare, restart: start }}>{children(opened.value, () => open(undefined))}</Editor.Provider>}
    </>
  )
}

/** Returns a ref for an element that scrolls into view whenever the given value changes. */
export function useVisible<E extends HTMLElement>(value: unknown) {
  const ref = useRef<E>(null)
  useEffect(() => { ref.current?.scrollIntoView({ block: 'nearest' }) }, [value])
  return ref
}

/** Shows a refused change. In an editor, it adds what has changed since the editor was opened. */
export function Conflict({ failure }: { failure: Failure }) {
  const editor = useContext(Editor)
  const [changes, setChanges] = useState<string[]>([])
  const ref = useVisible<HTMLDivElement>(changes)
  // If the value is gone, so is the row that holds this dialog.
  useEffect(() => { editor?.compare().then(setChanges, (e: Failure) => announce(`Nothing was saved. ${sentence(e.message)}`)) }, [failure])
  return (
    <div ref={ref} class="outcome failed" role="alert">
      <p>{sentence(failure.message)}</p>
      {changes.length > 0 && <pre>{changes.join('\n')}</pre>}
      {editor && <p><button type="button" onClick={editor.restart}>Start over from the current version</button></p>}
    </div>
  )
}

/** States the damage that a change would do. */
export function Damage({ text }: { text: string }) {
  return <p ref={useVisible(text)} class="outcome failed" role="alert">{sentence(text.replace(/; confirm it.*/, '').replace(/^the change changes/, 'this changes'))}</p>
}

/**
 * A modal form. verb labels the submit button, and run performs the action and returns the message to announce, or undefined to keep the form open.
 * Without them, the dialog has no submit button.
 * For destructive actions, set typed to the text that the user must enter to confirm.
 */
export function Dialog({ title, verb, typed, danger, run, wide, actions, explain, closed, children }: DialogProps & { closed: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [text, setText] = useState('')
  const [progress, setProgress] = useState('')
  const [asks, setAsks] = useState(false)
  const isFilled = useRef(false)
  const { busy, failure, act, dismiss } = useAction()
  const id = useId()
  const damage = failure?.code === 'unconfirmed' ? failure.message : undefined
  const expected = typed ?? (damage && 'apply')
  useLayoutEffect(() => dialog.current?.showModal(), []) // open before paint, so that the next keystroke goes to the dialog
  const close = () => dialog.current?.close()
  const cancel = (e: Event) => {
    e.preventDefault()
    if (isFilled.current && !busy) setAsks(true)
    else close()
  }
  const edited = (e: Event) => {
    if ((e.target as HTMLInputElement).name === 'typed') return
    isFilled.current = true
    setAsks(false)
    if (damage) dismiss() // the preview was for other values
  }
  const submit = async (e: SubmitEvent) => {
    e.preventDefault()
    const form = new FormData(e.currentTarget as HTMLFormElement)
    const report = (text: string) => { setProgress(text); return !!dialog.current?.open }
    if (run && await act(() => run(form, { confirm: damage ? 'true' : undefined, report }))) close()
    else setText(typed ? text : '')
  }
  const problem = (f: Failure) => (damage ? <Damage text={damage} /> : f.code === 'conflict' ? <Conflict failure={f} /> : explain ? explain(f) : <ErrorMessage failure={f} />)
  return (
    // A browser ignores every second attempt to prevent the cancel event, so Escape is handled directly.
    <dialog ref={dialog} class={wide ? 'large' : undefined} aria-labelledby={id} onClose={closed} onCancel={cancel} onKeyDown={(e) => e.key === 'Escape' && cancel(e)}>
      <form onSubmit={submit} onInput={edited}>
        <h2 id={id}>{title}</h2>
        {children}
        {busy && progress && <p aria-live="polite">{progress}</p>}
        {failure && problem(failure)}
        {expected && <Field label={<>Type <b>{expected}</b> to confirm</>}><Input name="typed" value={text} onInput={(e) => setText(e.currentTarget.value)} /></Field>}
        {asks
          ? (
            <footer key="asks">
              <p role="alert">Discard your changes?</p>
              <button type="button" ref={(button) => button?.focus()} onClick={() => setAsks(false)}>Keep editing</button>
              <button type="button" class="destructive" onClick={close}>Discard changes</button>
            </footer>
          )
          : (
            <footer>
              {actions}
              <button type="button" onClick={cancel}>Cancel</button>
              {verb && <button class={danger || damage ? 'danger' : 'main'} disabled={busy || (!!expected && text !== expected)}>{verb}</button>}
            </footer>
          )}
      </form>
    </dialog>
  )
}
