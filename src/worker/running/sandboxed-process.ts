/**
 * Starts a build in this machine's sandbox, and reads the sandbox's report from descriptor 3: how the build ended, or
 * why it did not start.
 */
import { spawn } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import type { BuildEnd, BuildSpec, SandboxChoice } from '../executor/executor-protocol.ts'
import type { JobserverLaunchSettings } from '../jobserver/build-jobs.ts'
import { parseReport, sandboxCommand } from '../sandbox/sandbox-command.ts'
import type { HostLayout } from '../sandbox/sandbox-layout.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'
import { waitForProcessEnd, type BuildProcess } from './build-process.ts'

/** Maximum length of the sandbox's exit report. */
const REPORT_CHARS_MAX = 64 * 1024
/**
 * Script that delays bubblewrap and unshare until they are in the build's cgroups; otherwise early forks would have no
 * limits. mesh's own sandbox helper needs no delay, because it waits for its specification.
 */
const GATE = 'read -r go <&3 || exit 125; exec "$@"'

export async function startSandboxed(
  { sandbox, layout }: { readonly sandbox: SandboxChoice; readonly layout: HostLayout },
  spec: BuildSpec,
  options: {
    /** Descriptors for stdout and stderr; the caller closes them. */
    readonly output: readonly [number, number]
    readonly control: JobserverLaunchSettings | undefined
  },
): Promise<BuildProcess> {
  const { output, control } = options
  const { command, args, input, files } = sandboxCommand(
    sandbox,
    layout,
    { ...spec, env: { ...control?.env, ...spec.env } },
    control,
  )
  const descriptors: (number | 'ignore')[] = []
  try {
    for (const { name, content, fd } of files) {
      const path = join(spec.directory, name)
      await writeFile(path, content, { mode: 0o644, flag: 'wx' })
      if (fd !== undefined) descriptors[fd - 4] = openSync(path, 'r')
    }
    const isGated = sandbox.method !== 'helper'
    // Use the base name, so that the build sees no host path in /proc/1.
    const name = basename(command)
    const child = spawn(
      isGated ? '/bin/sh' : command,
      isGated ? ['-c', GATE, 'sh', name, ...args] : args,
      {
        stdio: ['ignore', ...output, 'pipe', ...descriptors],
        argv0: isGated ? 'sh' : name,
        env: { PATH: `${dirname(command)}:${SEARCH_PATH}` },
        cwd: '/',
        detached: true,
      },
    )
    const ended = waitForProcessEnd(child)
    let report = ''
    const channel = child.stdio[3]
    const isOpen = channel !== null && channel !== undefined && 'write' in channel
    if (isOpen) {
      channel.on('error', () => {
        // The sandbox exited before it read its specification; its exit status reports why.
      })
      channel.on('data', (bytes: Buffer) => {
        if (report.length < REPORT_CHARS_MAX) report += bytes.toString('latin1')
      })
    }
    return {
      pid: child.pid,
      ended,
      release() {
        if (isOpen) channel.end(isGated ? `go\n${input}` : input)
      },
      judge: ({ code, signal }, stderrTail) =>
        interpretSandboxReport(Buffer.from(report, 'latin1').toString(), {
          code,
          signal,
          stderr: stderrTail.trim(),
        }),
    }
  } finally {
    for (const fd of descriptors) if (typeof fd === 'number') closeSync(fd)
  }
}

/** Converts the sandbox's report and exit status to the build's end. Sandbox failures include its stderr. */
export function interpretSandboxReport(
  text: string,
  {
    code,
    signal,
    stderr,
  }: { readonly code: number | null; readonly signal: string | null; readonly stderr: string },
): ReturnType<BuildProcess['judge']> {
  const { end: told, begun, cpuMs, maxRssBytes } = parseReport(text)
  const usage = { cpuMs, maxRssBytes }
  if (told?.kind === 'infrastructure' && stderr !== '')
    return { end: { ...told, message: `${told.message}: ${stderr}` }, usage }
  const silent: BuildEnd = begun
    ? { kind: 'exited', code: code ?? 137 }
    : {
        kind: 'infrastructure',
        message: `sandbox: ended with ${code ?? signal} and no report: ${stderr}`,
      }
  return { end: told ?? silent, usage }
}
