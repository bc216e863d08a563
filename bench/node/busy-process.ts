/** A load generator that burns the fraction of one CPU, from 0 to 1, that its parent sends. */
import { setTimeout as delay } from 'node:timers/promises'

const SLICE_MS = 20
let share = 0
process.on('message', (told) => {
  share = Number(told)
})
for (;;) {
  const endMs = performance.now() + SLICE_MS * share
  while (performance.now() < endMs);
  await delay(SLICE_MS * (1 - share))
}
