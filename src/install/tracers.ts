/** The libraries that trace a compile. Clients and workers each have their own build of them (docs/compile-path.md). */
import type { CProgram } from './c-program.ts'

/**
 * The version of what a trace promises. It is in every cache key, in place of the libraries' bytes. Raise it when a
 * compile may give another trace than before, which empties all caches of compiles.
 */
const TRACE_VERSION = 3

export const TRACER: CProgram = {
  name: `mesh-trace-${TRACE_VERSION}.so`,
  sources: ['../compile/trace/mesh-trace.c'],
  isPreloaded: true,
}

/** Traces more calls, at some cost. It is for rustc, and for C compilers with plug-ins. */
export const PLUGIN_TRACER: CProgram = {
  name: `mesh-trace-plugins-${TRACE_VERSION}.so`,
  sources: ['../compile/trace/mesh-trace-plugins.c', ...TRACER.sources],
  isPreloaded: true,
}

export const TIDY_TRACER: CProgram = {
  name: `mesh-trace-tidy-${TRACE_VERSION}.so`,
  sources: ['../compile/trace/mesh-trace-tidy.c', ...TRACER.sources],
  isPreloaded: true,
}

export const TRACERS: readonly CProgram[] = [TRACER, PLUGIN_TRACER, TIDY_TRACER]
