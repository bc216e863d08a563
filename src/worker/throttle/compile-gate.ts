/** The compiles of one build that the spawner holds at their start (../sandbox/holds.c), and the state of each. */
import type { Clock } from '../../base/clock.ts'
import type { SpawnedBuild } from '../spawner/spawner.ts'
import { DRIVERS } from './programs.ts'

/**
 * A compile is `waiting` for a CPU here or on a lender, and `away` at one of the places below. It is `committed` once
 * the outputs from there are being written. From the first two states it can get `here`, where it runs as without lending.
 */
export type CompileState = 'waiting' | 'away' | 'committed' | 'here' | 'gone'

/** It is being looked up, runs on a lender, or runs in a runner of this worker in order to be recorded. */
export type CompilePlace = 'cache' | 'lender' | 'runner'

/** The load of a build's compiles in this worker's runners, which are not among its processes. */
export interface RunnerLoad {
  /** That of the compiles that have ended. */
  readonly cpuMs: number
  readonly memoryBytes: number
  /** The memory that the recent ones have reached. */
  readonly compileBytes: number
}

/** A driver of gcc or clang that is held at its start. */
export interface HeldCompile {
  readonly pid: number
  readonly startTicks: number
  readonly heldAtMs: number
  readonly state: CompileState
  readonly place?: CompilePlace | undefined
  /** Aborts if it is `here` or `gone` while a lender has it. */
  readonly signal: AbortSignal
  /** How long it was held before it got `here`. */
  readonly waitedMs: number
  /** How long it has worked on its lender. */
  runMs: number
}

type Entry = { -readonly [Key in keyof HeldCompile]: HeldCompile[Key] } & {
  readonly leave: AbortController
  /** The command that awaits its result. */
  asked?: { readonly pieces: Buffer[]; readonly resolve: (result: number) => void } | undefined
}

export interface GateListener {
  onHeld(compile: HeldCompile): void
  /** Called for a `waiting` compile that has got a CPU here. */
  onAdmitted(compile: HeldCompile): void
  /** If this is set, each driver is held. It may send a compile that has got a CPU to a runner. */
  readonly onTurn?: ((compile: HeldCompile) => void) | undefined
  readonly runnerLoad?: (() => RunnerLoad | undefined) | undefined
  /** Whether a compile waits even if there is a CPU for it. */
  readonly isPinned?: ((compile: HeldCompile) => boolean) | undefined
}

const RESULT = { notYet: -1, failed: 0, done: 1 }

export class CompileGate {
  listener: GateListener | undefined
  /** Called after the listener, if the compile still waits. */
  onWaiting: (() => void) | undefined
  /** Whether the build has asked for a seccomp listener, which it cannot get. */
  wantsListener = false
  readonly #clock: Clock
  readonly #onListenerWanted: () => void
  /** Oldest first. */
  readonly #compiles = new Map<number, Entry>()
  #build: SpawnedBuild | undefined
  #width = 0
  /** The width that the spawner applies. */
  #toldWidth = 0

  constructor(clock: Clock, onListenerWanted: () => void) {
    this.#clock = clock
    this.#onListenerWanted = onListenerWanted
  }

  /** Call before the build starts. */
  attach(build: SpawnedBuild, width: number): void {
    this.#build = build
    build.onGate = (kind, words) => this.#hear(kind, words)
    build.order('gate', DRIVERS)
    this.setWidth(width)
  }

  /** Call when the build has ended. */
  close(): void {
    this.#build = undefined
    for (const compile of this.#compiles.values()) this.#leave(compile, 'gone')
    this.#compiles.clear()
  }

  find(pid: number): HeldCompile | undefined {
    return this.#compiles.get(pid)
  }

  /** Returns the compiles in a state, oldest first. */
  allThat(state: CompileState): HeldCompile[] {
    return this.#compiles
      .values()
      .filter((compile) => compile.state === state)
      .toArray()
  }

  /** Returns the compiles that are `away` at a place, oldest first. */
  allAt(place: CompilePlace): HeldCompile[] {
    return this.allThat('away').filter((compile) => compile.place === place)
  }

  /** Sets how many drivers run before the next one waits. */
  setWidth(count: number): void {
    const { isPinned, onTurn } = this.listener ?? {}
    const width = (isPinned ?? onTurn) === undefined ? count : 0
    if (width !== this.#toldWidth) this.#build?.order('width', `${(this.#toldWidth = width)}`)
    this.#width = count
    this.fillPlaces()
  }

  /** Whether a driver would get a CPU now. The spawner reports none that would, unless each one is held. */
  get hasFreePlace(): boolean {
    if (this.listener?.onTurn === undefined) return false
    return this.allThat('here').length + this.allAt('runner').length < this.#width
  }

  /** Gives the free places to the oldest compiles, as the spawner does unless each driver is held. */
  fillPlaces(): void {
    for (const compile of this.#compiles.values()) {
      if (compile.state !== 'waiting' || this.listener?.isPinned?.(compile) === true) continue
      if (!this.hasFreePlace) return
      this.giveCpu(compile)
    }
  }

  giveCpu(held: HeldCompile): void {
    if (held.state === 'waiting') this.listener?.onTurn?.(held)
    if (held.state === 'waiting') this.admit(held)
  }

  /** Lets a `waiting` or `away` compile run here. */
  admit(held: HeldCompile): void {
    const compile = this.#entryOf(held, 'waiting', 'away')
    if (compile === undefined) return
    this.#build?.order('admit', `${compile.pid}`)
    this.#leave(compile, 'here')
  }

  sendAway(held: HeldCompile, place: CompilePlace): void {
    const compile = this.#entryOf(held, 'waiting')
    if (compile === undefined) return
    if (compile.place === undefined) this.#build?.order('keep', `${compile.pid}`)
    compile.state = 'away'
    compile.place = place
  }

  /** Lets a compile that the cache lacks wait for a CPU. */
  sendBack(held: HeldCompile): void {
    const compile = this.#entryOf(held, 'away')
    if (compile === undefined) return
    compile.state = 'waiting'
    this.fillPlaces()
    if (held.state === 'waiting') this.onWaiting?.()
  }

  /** Returns the contents of a pipe that the compile has inherited, and leaves them there. */
  async peek(held: HeldCompile, fd: number): Promise<Buffer | 'not yet' | undefined> {
    const pieces: Buffer[] = []
    const result = await this.#ask(held, ['peek', `${fd}`], pieces)
    return result === RESULT.done
      ? Buffer.concat(pieces)
      : result === RESULT.notYet
        ? 'not yet'
        : undefined
  }

  /** Stops an `away` compile in order to end it. Returns false if that cannot work. `release` and `admit` undo it. */
  async take(
    held: HeldCompile,
    { hasMessages }: { readonly hasMessages: boolean },
  ): Promise<boolean> {
    const result = await this.#ask(held, ['take', hasMessages ? '1' : '0'])
    return result === RESULT.done && held.state === 'away'
  }

  release(held: HeldCompile): void {
    if (this.#entryOf(held, 'away') !== undefined) this.#build?.order('release', `${held.pid}`)
  }

  /**
   * Calls `write` for a taken compile, prints `messages` as that user, and makes it exit with 0. Throws if that fails,
   * and the build must then not go on.
   */
  async commit(
    held: HeldCompile,
    {
      write,
      user,
      messages,
    }: {
      readonly write: () => void
      readonly user: { readonly uid: number; readonly gid: number }
      readonly messages: Uint8Array
    },
  ): Promise<void> {
    const compile = this.#entryOf(held, 'away')
    if (compile === undefined) return
    compile.state = 'committed'
    write()
    const words = ['replace', `${user.uid}`, `${user.gid}`, Buffer.from(messages).toString('hex')]
    // The build may kill a driver that waits to print its messages.
    if ((await this.#ask(held, words)) !== RESULT.done && held.state !== 'gone')
      throw new Error('its driver does not exit')
  }

  /** Lets a `committed` compile die of a fatal signal while it waits to print its messages. */
  interrupt(held: HeldCompile): void {
    if (this.#entryOf(held, 'committed') !== undefined)
      this.#build?.order('interrupt', `${held.pid}`)
  }

  #entryOf(held: HeldCompile, ...states: readonly CompileState[]): Entry | undefined {
    const compile = this.#compiles.get(held.pid)
    return compile === held && states.includes(compile.state) ? compile : undefined
  }

  #ask(
    held: HeldCompile,
    [order = '', ...words]: readonly string[],
    pieces: Buffer[] = [],
  ): Promise<number> {
    const compile = this.#entryOf(held, 'away', 'committed')
    if (compile === undefined) return Promise.resolve(RESULT.failed)
    this.#build?.order(order, `${compile.pid}`, ...words)
    return new Promise((resolve) => (compile.asked = { pieces, resolve }))
  }

  #leave(compile: Entry, state: 'here' | 'gone'): void {
    const before = compile.state
    compile.state = state
    if (before === 'here') return
    compile.waitedMs = this.#clock.nowMs() - compile.heldAtMs
    compile.asked?.resolve(RESULT.failed)
    if (before === 'away') compile.leave.abort()
    if (before === 'waiting' && state === 'here') this.listener?.onAdmitted(compile)
  }

  #hear(kind: string, [pid = '', word = '']: readonly string[]): void {
    const compile = this.#compiles.get(Number(pid))
    if (this.#build === undefined) return
    if (kind === 'held') this.#add(Number(pid), Number(word))
    else if (kind === 'listens') {
      this.wantsListener = true
      this.#onListenerWanted()
    } else if (compile === undefined) return
    else if (kind === 'admitted') this.#leave(compile, 'here')
    else if (kind === 'piped') compile.asked?.pieces.push(Buffer.from(word, 'hex'))
    else if (kind === 'did') compile.asked?.resolve(Number(word))
    else {
      this.#compiles.delete(compile.pid)
      this.#leave(compile, 'gone')
      this.fillPlaces()
    }
  }

  #add(pid: number, startTicks: number): void {
    const leave = new AbortController()
    const times = { heldAtMs: this.#clock.nowMs(), waitedMs: 0, runMs: 0 }
    const compile: Entry = {
      pid,
      startTicks,
      ...times,
      state: 'waiting',
      leave,
      signal: leave.signal,
    }
    this.#compiles.set(pid, compile)
    this.listener?.onHeld(compile)
    this.fillPlaces()
    if (compile.state === 'waiting') this.onWaiting?.()
  }
}
