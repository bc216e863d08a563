/**
 * V8 flags for processes that run many tests or test nodes. A large young generation and single-threaded GC save a
 * fifth of the CPU time. Keeping unused bytecode and starting with a large old generation save another tenth.
 */
export const V8_FLAGS: string[] = [
  '--min-semi-space-size=32',
  '--max-semi-space-size=64',
  '--single-threaded-gc',
  '--no-flush-bytecode',
  '--initial-old-space-size=256',
]
