/** The standalone page of `mesh report`. Its data is embedded, so it makes no API requests. */
import { useMemo } from 'preact/hooks'
import type { Report } from '../../views/report.ts'
import { StandaloneReportContext } from '../components/basics.tsx'
import { ActionMissList } from '../components/build-details.tsx'
import { CacheMissCard } from '../components/cache-miss-card.tsx'
import { RequestPage } from './request.tsx'

export function StandaloneReportPage({ report }: { readonly report: Report }) {
  const { request, jobs, needs, reasons, build, misses } = report
  const [needed, built] = useMemo(() => [new Map(needs), new Map(reasons)], [report])
  return (
    <StandaloneReportContext.Provider value>
      <main>
        <RequestPage
          report={build}
          request={request}
          jobs={jobs}
          notices={request.notices}
          needs={needed}
        >
          {built.size > 0 && <CacheMissCard request={request} reasons={built} />}
          {misses && <ActionMissList {...misses} />}
        </RequestPage>
      </main>
    </StandaloneReportContext.Provider>
  )
}
