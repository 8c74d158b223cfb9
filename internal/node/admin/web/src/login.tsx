// The sign-in form: username and password, token, or single sign-on.
import { useEffect, useState } from 'preact/hooks'
import { callApi, completeSignOn, signIn } from './client'
import { ErrorMessage, Field, text, useAction } from './ui'

// Runs at module load, so that a single sign-on token is stored before the first API request.
const failed = completeSignOn()

export function Login({ why }: { why: string }) {
  const [ways, setWays] = useState({ single_sign_on: false })
  useEffect(() => { callApi<typeof ways>('GET', 'login').then(setWays).catch(() => {}) }, [])
  const [withToken, setWithToken] = useState(false)
  const { busy, failure, act } = useAction()
  return (
    <main class="login">
      <h1>Millrace</h1>
      {(why = failed || why) && <p class="trouble" role="alert">{why}</p>}
      {ways.single_sign_on && <a class="button main" href="api/v1/sign-on">Single sign-on</a>}
      <form
        onSubmit={(e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget)
          void act(async () => {
            const token = withToken ? text(form, 'token') : (await callApi<{ token: string }>('POST', 'login', { user: text(form, 'user'), password: String(form.get('password')) })).token
            signIn(token, form.has('stay'))
            return ''
          })
        }}
      >
        {withToken
          ? <Field label="Token" hint="An admin API token from the node's configuration."><input name="token" type="password" required autocomplete="current-password" /></Field>
          : <>
            <Field label="Username"><input name="user" required autocomplete="username" autocapitalize="none" spellcheck={false} /></Field>
            <Field label="Password"><input name="password" type="password" autocomplete="current-password" /></Field>
          </>}
        <label class="check"><input type="checkbox" name="stay" /> Keep me signed in</label>
        <ErrorMessage failure={failure} />
        <div class="actions">
          <button class="main" disabled={busy}>Sign in</button>
          <button type="button" onClick={() => setWithToken(!withToken)}>{withToken ? 'Use a password' : 'Use a token'}</button>
        </div>
      </form>
    </main>
  )
}
