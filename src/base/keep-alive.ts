/** Keeps the process running until disposed of. Needed while waiting only for `Clock` timers, which are unref'd. */

export function keepAlive(): Disposable {
  const { port1: port } = new MessageChannel()
  port.ref()
  return { [Symbol.dispose]: () => port.close() }
}
