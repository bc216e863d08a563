/** Timers do not keep a process alive: a program that only waits for one would end there. */

export function keepAlive(): Disposable {
  const { port1: port } = new MessageChannel()
  port.ref()
  return { [Symbol.dispose]: () => port.close() }
}
