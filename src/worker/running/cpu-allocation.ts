/** Keeps a build's CPU count in sync across its cgroup, its jobs file and its jobserver. */
import { join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { writeJobsFile } from '../../jobserver/jobs-file.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'
import type {
  BuildJobservers,
  BuildJobserverHandle,
  JobserverLaunchSettings,
} from '../jobserver/build-jobs.ts'
import { CONTROL_DIRECTORY } from '../sandbox/sandbox-layout.ts'

export class BuildCpuAllocation {
  readonly #directory: string
  #jobs: number
  #isHard: boolean
  /** The CPU count last written to `control/jobs`, which the build reads. */
  #told: number | undefined
  #cgroup: BuildCgroup | undefined
  #control: BuildJobserverHandle | undefined

  constructor(directory: string, jobs: number, { isHard }: { readonly isHard: boolean }) {
    this.#directory = directory
    this.#jobs = jobs
    this.#isHard = isHard
  }

  /** The jobserver settings for starting the build; undefined if it has no jobserver. */
  get control(): JobserverLaunchSettings | undefined {
    return this.#control
  }

  get share(): { allotted: number; isHard: boolean } {
    return { allotted: this.#jobs, isHard: this.#isHard }
  }

  /** Creates the build's control directory. Returns a warning if its jobserver could not be opened. */
  async open(control: BuildJobservers | undefined, spec: BuildSpec): Promise<string | undefined> {
    const jobs = this.#jobs
    this.#told = jobs
    try {
      this.#control = await control?.open(spec, jobs)
      return undefined
    } catch (error) {
      return `it has no jobserver: ${messageOf(error)}`
    } finally {
      if (this.#control === undefined) writeJobsFile(join(this.#directory, CONTROL_DIRECTORY), jobs)
    }
  }

  /** Applies the CPU count to `group`, now and at each later change. */
  limit(cgroup: BuildCgroup): void {
    this.#cgroup = cgroup
    cgroup.setCpus(this.#jobs, { hard: this.#isHard })
  }

  /** Starts monitoring the build's first process. `note` writes a line to the build log. */
  begin(pid: number, note: (line: string) => void): void {
    this.#control?.begun(pid, { note, cpuMs: () => this.#cgroup?.cpuMs })
  }

  /** Changes the CPU count in the cgroup. The build learns of it only when `tell` is called. */
  set(jobs: number, isHard = this.#isHard): void {
    if (jobs === this.#jobs && isHard === this.#isHard) return
    this.#jobs = jobs
    this.#isHard = isHard
    this.#cgroup?.setCpus(jobs, { hard: isHard })
  }

  /** Writes a changed CPU count to the jobs file and the jobserver. Throws file system errors. */
  tell(): void {
    if (this.#told === this.#jobs) return
    writeJobsFile(this.#control?.directory ?? join(this.#directory, CONTROL_DIRECTORY), this.#jobs)
    this.#control?.setJobs(this.#jobs)
    this.#told = this.#jobs
  }

  /** Releases the jobserver. All of the build's processes must have exited. */
  async end(): Promise<void> {
    await this.#control?.end()
  }
}
