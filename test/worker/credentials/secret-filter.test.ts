/** Redaction of secrets in build output, however the output is chunked. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { SecretFilter, withoutSecrets } from '../../../src/worker/credentials/secret-filter.ts'
import { SecretPatterns } from '../../../src/worker/credentials/secret-patterns.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { RedactedLog } from '../../../src/worker/credentials/redacted-log.ts'
import { temporaryDirectory } from '../../store/support.ts'

const bytesOf = (text: string): Buffer => Buffer.from(text, 'latin1')
const tracesOf = (...values: readonly string[]): SecretPatterns =>
  new SecretPatterns(values.map(bytesOf))

/** Returns the filter's output for the given chunks. */
function filtered(traces: SecretPatterns, pieces: readonly string[]): string {
  const filter = new SecretFilter(traces)
  const given = pieces.map((piece) => filter.push(bytesOf(piece)))
  return Buffer.concat([...given, filter.release()]).toString('latin1')
}

const PEM = `-----BEGIN KEY-----\n${'MIIEvQ+/'.repeat(8)}\nshort\n${'abcDEF12'.repeat(8)}\n-----END KEY-----\n`

test('secret-filter: a secret, its long lines and its base64 are masked, keeping line endings', () => {
  const traces = tracesOf('npm_Ab3\n', PEM)
  const wrapped = bytesOf(PEM)
    .toString('base64')
    .replaceAll(/.{1,76}/g, '$&\n')
  for (const [text, expected] of [
    ['token: npm_Ab3\nnext', 'token: ***\nnext'],
    ['npm_Ab3npm_Ab3', '******'],
    [bytesOf('npm_Ab3\n').toString('base64'), '***'],
    [bytesOf('npm_Ab3').toString('base64'), '***'],
    [PEM, '***\n'],
    [`2: ${'MIIEvQ+/'.repeat(8)}; short`, '2: ***; short'],
    [PEM.replaceAll('\n', '\r\n'), '***\r\n***\r\nshort\r\n***\r\n***\r\n'],
    [bytesOf(PEM).toString('base64'), '***'],
    ['npm_Ab', 'npm_Ab'],
  ] as const)
    assert.equal(filtered(traces, [text]), expected, text)
  assert.match(filtered(traces, [wrapped]), /^(?:\*{3}\n)+$/)
})

test('secret-filter: a secret is masked inside longer base64 text and in messages', () => {
  const value = 'Tok3n-ABCDEFGHIJKLMNOPQRSTUVWXYZ012'
  for (const text of [`${value}\n`, `u:${value}`, `us:${value}`, `usr:${value}!`])
    assert.match(
      filtered(tracesOf(value), [bytesOf(text).toString('base64')]),
      /^.{0,8}\*{3}.{0,4}$/,
    )
  const credentials = [{ name: 'a', value: bytesOf(value).toString('base64') }]
  assert.equal(withoutSecrets(`it created: ${value}`, credentials), 'it created: ***')
})

test('secret-filter: output that cannot be part of a secret is not buffered', () => {
  const filter = new SecretFilter(tracesOf('password'))
  for (const [piece, given] of [
    ['hello pas', 'hello '],
    ['s', ''],
    ['port\n', 'passport\n'],
    ['passwordpass', '***'],
    ['word', '***'],
    ['p', ''],
  ] as const)
    assert.equal(filter.push(bytesOf(piece)).toString(), given, piece)
  assert.equal(filter.release().toString(), 'p')
})

test('secret-filter: overlapping secrets get a single mask', () => {
  const traces = tracesOf('abcd1234', '1234wxyz', 'abcd')
  for (const pieces of [
    ['_abcd1234wxyz_'],
    ['_abcd', '1234', 'wxyz_'],
    Array.from('_abcd1234wxyz_'),
  ])
    assert.equal(filtered(traces, pieces), '_***_')
})

/** A small alphabet without `*`, so that secrets often overlap, repeat and partly match. */
const letters = fc.constantFrom('a', 'b', '\n', '\r', '\0', 'ÿ')
const value = fc.string({ unit: letters, minLength: 1, maxLength: 24 })
const output = (values: readonly string[]) =>
  fc.array(
    fc.oneof(
      fc.string({ unit: letters, maxLength: 12 }),
      fc.constantFrom(...values),
      fc.constantFrom(...values.map((one) => bytesOf(one).toString('base64'))),
    ),
    { maxLength: 12 },
  )
const scene = fc.array(value, { minLength: 1, maxLength: 3 }).chain((values) =>
  fc.record({
    values: fc.constant(values),
    text: output(values).map((parts) => parts.join('')),
    cuts: fc.array(fc.nat(200), { maxLength: 20 }),
  }),
)

const cut = (text: string, cuts: readonly number[]): string[] => {
  const places = [0, ...cuts.filter((at) => at < text.length), text.length]
  places.sort((a, b) => a - b)
  return places.slice(1).map((end, at) => text.slice(places[at], end))
}
/** Returns whether the secret or its base64 appears in the output. */
const isShown = (shown: string, one: string): boolean => {
  const whole = one.replace(/[\r\n]+$/, '')
  const encoded = bytesOf(one).toString('base64')
  return (whole !== '' && shown.includes(whole)) || shown.includes(encoded)
}
/** Brute-force reference: returns the text with every occurrence of every secret pattern removed. */
const restOf = (values: readonly string[], text: string): string => {
  const isSecret = Array.from(text, () => false)
  const wanted = values.flatMap((one) => {
    const whole = one.replace(/[\r\n]+$/, '')
    const encoded = [one, whole, `${whole}\n`].map((each) => bytesOf(each).toString('base64'))
    const inner = [0, 1, 2].map((at) =>
      bytesOf(whole)
        .subarray(at)
        .toString('base64')
        .replace(/.{2}[^=]?=+$/, ''),
    )
    return [
      whole,
      ...encoded,
      ...[...inner, ...whole.split(/\r?\n/)].filter(({ length }) => length >= 8),
    ]
  })
  for (const trace of wanted.filter((each) => each !== ''))
    for (let at = text.indexOf(trace); at !== -1; at = text.indexOf(trace, at + 1))
      isSecret.fill(true, at, at + trace.length)
  return Array.from(text)
    .filter((_, at) => isSecret[at] === false)
    .join('')
}

test('secret-filter: any chunking hides all secrets and keeps all other output', async () => {
  await fc.assert(
    fc.property(scene, ({ values, text, cuts }) => {
      const shown = filtered(tracesOf(...values), cut(text, cuts))
      for (const one of values) assert(!isShown(shown, one), JSON.stringify([one, shown]))
      assert.equal(shown.replaceAll('***', ''), restOf(values, text))
    }),
    { numRuns: 2_000 },
  )
})

test('secret-filter: the log has no part of a secret that a build prints slowly', () => {
  using place = temporaryDirectory()
  const [clock, path] = [new ManualClock(), join(place.path, 'log')]
  const options = { path, sizeBytesMax: 1024, onGrowth() {}, onFull() {}, onBroken: assert.fail }
  {
    using log = new RedactedLog({ clock, patterns: tracesOf('s3cr3t-value') }, options)
    log.add('stdout', bytesOf('is s3cr3t-valu'))
    clock.step(60_000)
    log.add('stdout', bytesOf('e'))
  }
  assert.match(readFileSync(path, 'latin1'), /^(?!.*s3cr).*is .*\*{3}$/s)
})
