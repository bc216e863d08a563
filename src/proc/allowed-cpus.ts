/** Reads a process's CPU affinity. Pure. */

/** Returns the CPUs that the text of `/proc/PID/status` allows. */
export function allowedCpusIn(status: string): number[] {
  const ranges = /^Cpus_allowed_list:\s*(\S+)/m.exec(status)?.[1]?.split(',') ?? []
  return ranges.flatMap((range) => {
    const [first = 0, last = first] = range.split('-').map(Number)
    return Array.from({ length: last - first + 1 }, (_, at) => first + at)
  })
}
