/** The lines of a Nix builder that are meant for its daemon. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lineLog } from '../../../src/gateway/nix/line-log.ts'
import { parseBuilderLine, shownLinesOf } from '../../../src/nix/builds/builder-messages.ts'

const PHASE = '@nix { "action": "setPhase", "phase": "größePhase" }'

test('builder messages: only what Nix prints is shown', () => {
  const ordinary = ['', ` ${PHASE}`, '@nix {', '@nix 3', '@nix {"action":"setPhase","phase":1}']
  assert.deepEqual(shownLinesOf(ordinary), ordinary)
  const messages = [
    `${PHASE}\r`,
    '@nix {"action":"stop","id":1}',
    '@nix {"action":"msg","level":0,"msg":"hello"}',
  ]
  assert.deepEqual(shownLinesOf(messages), ['hello'])
})

test('builder messages: a phase is recognized in pieces, and without its newline', async () => {
  const lines: string[] = []
  const log = lineLog(async (whole) => void lines.push(...whole))
  for (const byte of Buffer.from(`${PHASE}\ntext\n${PHASE}`)) await log.write(Uint8Array.of(byte))
  await log.end()
  const phase = { kind: 'phase', phase: 'größePhase' }
  assert.deepEqual(lines.map(parseBuilderLine), [phase, { kind: 'text', text: 'text' }, phase])
})
