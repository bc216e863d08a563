/**
 * The local CPUs of a build whose compiles each have a process of their own. A CPU is an abstract socket, which only one
 * process can bind, and which the kernel frees however that process ends. cpu-slots.c uses the same names.
 */
import { readFileSync, readlinkSync } from 'node:fs'
import { createServer } from 'node:net'
import { hasCode } from '../../base/errors.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { liveStatOf } from '../../proc/process-stat.ts'

const DEPTH_MAX = 64

export class CpuSlots {
  readonly #prefix: string
  readonly #build: string
  /** Set if the machine refuses such sockets. Compiles then cannot wait for each other. */
  #isRefused = false

  /** All processes of one build give the same `build`. */
  constructor(build: string) {
    this.#prefix = `mesh-cpu-${ifAccessible(() => readlinkSync('/proc/self/ns/pid'))}`
    this.#build = build
  }

  /** Takes one of the first `count` CPUs, if one is free. */
  tryTake(count: number): Disposable | undefined {
    const held = new DisposableStack()
    if (this.#isRefused) return held
    for (let at = 0; at < count; at += 1)
      if (held.use(this.#bind(`${this.#build}-${at}`)) !== undefined) {
        held.use(this.#bind(`holder-${process.pid}-${at}`))
        return held
      }
    return undefined
  }

  /** Whether a command that has started this process holds a CPU, such as a script around gcc. */
  isHeldAbove(): boolean {
    const sockets = ifAccessible(() => readFileSync('/proc/net/unix', 'latin1')) ?? ''
    for (let pid = process.ppid, depth = 0; pid > 1 && depth < DEPTH_MAX; depth += 1) {
      if (sockets.includes(`@${this.#prefix}-holder-${pid}-`)) return true
      pid = liveStatOf(pid)?.parent ?? 0
    }
    return false
  }

  #bind(name: string): Disposable | undefined {
    const server = createServer((socket) => socket.destroy()).unref()
    server.on('error', (error) => (this.#isRefused ||= !hasCode(error, 'EADDRINUSE')))
    // With `exclusive`, the socket is bound before the call returns.
    server.listen({ path: `\0${this.#prefix}-${name}`, exclusive: true })
    return server.listening ? { [Symbol.dispose]: () => void server.close() } : undefined
  }
}
