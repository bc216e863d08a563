/** What is in the page that `mesh report` writes. Pure. */
import type { JobView, RequestView } from '../wire/api/api.ts'
import type { BuildReport } from '../wire/jobs/build-report.ts'

export interface Report {
  readonly request: RequestView
  readonly jobs: readonly JobView[]
  /** Entries of Needs. */
  readonly needs: readonly (readonly [name: string, needed: readonly string[]])[]
  /** By job, why it was built and not taken from the cache. */
  readonly reasons: readonly (readonly [name: string, reason: string])[]
  /** What the client of a build has reported. */
  readonly build?: BuildReport | undefined
}

/** As it was at that time: what goes on in the mesh does not go on in the page. */
export function stillAt({ request, jobs, ...rest }: Report, at: string): Report {
  return {
    ...rest,
    request: { ...request, endedAt: request.endedAt ?? at },
    jobs: jobs.map((job) => ({
      ...job,
      attempts: job.attempts.map((attempt) => ({ ...attempt, endedAt: attempt.endedAt ?? at })),
    })),
  }
}

/** The id of the element that has it. */
export const REPORT_ID = 'report'

/** One file without anything from elsewhere. */
export function reportPage(
  report: Report,
  { script, style }: { readonly script: string; readonly style: string },
): string {
  const title = report.request.name.replace(/[&<>]/g, ' ')
  // JSON may have "<" as an escape, without which a name could end the element.
  const json = JSON.stringify(report).replaceAll('<', '\\u003c')
  return `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<title>${title} · mesh</title>
<meta name="viewport" content="width=device-width">
<style>${style.replaceAll('</', '<\\/')}</style>
</head>
<body>
<div id="app"></div>
<script type="application/json" id="${REPORT_ID}">${json}</script>
<script type="module">${script.replaceAll('</script', '<\\/script')}</script>
</body>
</html>
`
}
