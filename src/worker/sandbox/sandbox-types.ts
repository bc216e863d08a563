/** Types shared by all sandbox methods: the command that starts a sandbox, and the sandbox's contents. */
import type { SandboxMount } from './sandbox-layout.ts'

export interface SandboxCommand {
  readonly command: string
  readonly args: readonly string[]
  /** Text sent to the sandbox on descriptor 3, which is then closed for writing. */
  readonly input: string
  /** Files to write to the attempt directory first. If `fd` is set, the file is passed on that descriptor. */
  readonly files: readonly {
    readonly name: string
    readonly content: string
    readonly fd?: 4 | 5
  }[]
}

export interface SandboxContents {
  /** Mounts and links, in creation order. */
  readonly places: readonly SandboxMount[]
  /** Sandbox path of the jobserver FIFO, if the build must inherit it as open descriptors. */
  readonly inherited: string | undefined
}
