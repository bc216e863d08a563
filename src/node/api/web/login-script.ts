/**
 * The login page's script. Not a module: browsers fetch those with an Origin header, so behind a misconfigured reverse
 * proxy the script would be refused and could not display the reason.
 *
 * The code of a login link is in the URL's fragment, which no server or log sees. During a login at a provider, the
 * tab's sessionStorage has the secret and the linked page, so the provider's response may arrive at any endpoint.
 */
import { LOGIN_CALLBACK_PATH } from '../../../wire/api/logins.ts'

export const LOGIN_SCRIPT = `const find = (selector) => document.querySelector(selector)
function say(text, hints) {
  find('#state').textContent = text
  find('#state').className = hints ? 'refusal' : ''
  find('#hints').textContent = hints?.join('; ') ?? ''
}
const fail = (error) => say(error.message, error.hints ?? [])
async function call(path, body) {
  const isJson = typeof body === 'object'
  const headers = isJson ? { 'content-type': 'application/json' } : {}
  const answer = await fetch(path, body && { method: 'POST', headers, body: isJson ? JSON.stringify(body) : body })
  if (answer.ok) return answer.json()
  const [text, type] = [await answer.text(), answer.headers.get('content-type') ?? '']
  if (!type.includes('json')) throw new Error(type.startsWith('text/plain') ? text : 'the node answered ' + answer.status)
  const { detail, hints } = JSON.parse(text)
  throw Object.assign(new Error(detail), { hints })
}
function enter() {
  const to = new URL((new URLSearchParams(location.search).get('to') || '/') + location.hash, location.origin)
  location.replace(to.href.startsWith(location.origin + '/') ? to.href : '/')
}
function login(path, body) {
  say('Logging in…')
  return call(path, body).then(enter)
}
async function start(provider) {
  const flow = { provider, origin: location.origin }
  const { url, secret } = await call('/login/start', flow)
  sessionStorage.setItem('login', JSON.stringify({ ...flow, secret, back: location.search + location.hash }))
  location.assign(url)
}
async function finish() {
  const query = location.search
  const { back = '', ...flow } = JSON.parse(sessionStorage.getItem('login') ?? '{}')
  sessionStorage.removeItem('login')
  history.replaceState(null, '', '/login' + back)
  if (!flow.secret) throw new Error('This login was not started in this tab. Log in again.')
  await login('/login/finish', { ...flow, query })
}
async function offerProviders() {
  for (const provider of (await call('/login/providers')).providers) {
    const button = find('#providers').appendChild(document.createElement('button'))
    button.textContent = 'Log in with ' + provider
    button.onclick = () => start(provider).catch(fail)
  }
}
function offerRetry(error) {
  fail(error)
  // The first error stays on the page.
  offerProviders().catch(() => {})
}
// A cross-site link sends no cookie, and the user may have logged in from another tab.
async function look() {
  if (!document.hidden && (await fetch('/api/whoami')).ok) enter()
}
find('form').onsubmit = (event) => {
  event.preventDefault()
  login('/login/finish', { token: find('#token').value.trim() }).catch(fail)
}
const code = location.hash.slice(1)
if (location.pathname === '${LOGIN_CALLBACK_PATH}') finish().catch(offerRetry)
else if (/^[\\w-]{43}$/.test(code)) {
  history.replaceState(null, '', location.pathname + location.search)
  login('/login', code).catch(offerRetry)
} else {
  look()
  document.addEventListener('visibilitychange', look)
  offerProviders().catch(fail)
}
`
