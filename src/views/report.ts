/** The data and HTML of the page that `mesh report` writes. */
import type { JobView, RequestView } from '../wire/api/api.ts'
import type { ActionMisses } from '../wire/api/misses.ts'
import type { BuildReport } from '../wire/jobs/build-report.ts'

export interface Report {
  readonly request: RequestView
  readonly jobs: readonly JobView[]
  /** Each derivation's dependencies, as entries of a `Needs` map. */
  readonly needs: readonly (readonly [name: string, needed: readonly string[]])[]
  /** For each job, why it missed the cache. */
  readonly reasons: readonly (readonly [name: string, reason: string])[]
  readonly build?: BuildReport | undefined
  readonly misses?: ActionMisses | undefined
}

/** Ends the request and all running attempts at time `at`, so that durations in the static page do not grow. */
export function freezeReportAt({ request, jobs, ...rest }: Report, at: string): Report {
  return {
    ...rest,
    request: { ...request, endedAt: request.endedAt ?? at },
    jobs: jobs.map((job) => ({
      ...job,
      attempts: job.attempts.map((attempt) => ({ ...attempt, endedAt: attempt.endedAt ?? at })),
    })),
  }
}

/** Id of the HTML element that holds the report's JSON. */
export const REPORT_ELEMENT_ID = 'report'

/** Renders the report as a self-contained HTML file. */
export function reportPage(
  report: Report,
  { script, style }: { readonly script: string; readonly style: string },
): string {
  const title = report.request.name.replace(/[&<>]/g, ' ')
  // Escape "<" so that a name cannot close the script element.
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
<script type="application/json" id="${REPORT_ELEMENT_ID}">${json}</script>
<script type="module">${script.replaceAll('</script', '<\\/script')}</script>
</body>
</html>
`
}
