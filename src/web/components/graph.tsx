/** Renders a request's job graph as SVG. */
import { useContext, useLayoutEffect, useMemo, useRef } from 'preact/hooks'
import { plural } from '../../base/units.ts'
import type { DependencyMap } from '../../views/spans.ts'
import type { JobView } from '../../wire/api/api.ts'
import { StandaloneReportContext } from './basics.tsx'
import { JOB_BOX_SIZE, initialScrollTarget, layOutGraph, type Box } from './graph-layout.ts'

const MARGIN = 6
const NAME_CHARS = 20

interface GraphProps {
  readonly jobs: readonly JobView[]
  readonly needs: DependencyMap
  readonly critical: ReadonlySet<string>
}

export function JobGraph({ jobs, needs, critical }: GraphProps) {
  const layout = useMemo(() => layOutGraph(jobs, needs, critical), [jobs, needs, critical])
  const { width, height, boxes, edges } = layout
  const frame = useRef<HTMLDivElement>(null)
  useLayoutEffect(() => {
    const { clientWidth = 0, clientHeight = 0 } = frame.current ?? {}
    const { x, y } = initialScrollTarget(layout)
    frame.current?.scrollTo(x + MARGIN - clientWidth / 2, y + MARGIN - clientHeight / 2)
    // Run only on mount, to preserve the user's scroll position.
  }, [])
  const size = { width: width + 2 * MARGIN, height: height + 2 * MARGIN }
  return (
    <div ref={frame} class="scroll graph" tabIndex={0} role="region" aria-label="Graph of the jobs">
      <svg
        {...size}
        viewBox={`${-MARGIN} ${-MARGIN} ${size.width} ${size.height}`}
        role="group"
        aria-label={`${plural(jobs.length, 'job')}; a job's dependencies are to its left`}
      >
        {edges.map(({ from, to, isCritical }) => {
          const [x1, y1] = [from.x + JOB_BOX_SIZE.width, from.y + JOB_BOX_SIZE.height / 2]
          const [x2, y2] = [to.x, to.y + JOB_BOX_SIZE.height / 2]
          const bend = Math.max(18, (x2 - x1) / 2)
          return (
            <path
              key={`${from.key} ${to.key}`}
              class={isCritical ? 'edge is-critical' : 'edge'}
              d={`M${x1} ${y1}C${x1 + bend} ${y1} ${x2 - bend} ${y2} ${x2} ${y2}`}
            />
          )
        })}
        {boxes.map((box) => (
          <BoxOf key={box.key} box={box} />
        ))}
      </svg>
    </div>
  )
}

function BoxOf({ box }: { readonly box: Box }) {
  const { x, y, jobs, state, isCritical } = box
  const isOffline = useContext(StandaloneReportContext)
  const [first] = jobs
  if (first === undefined) return null
  const name = jobs.length === 1 ? first.name : `${jobs.length} ${state}`
  const shown = name.length > NAME_CHARS ? `${name.slice(0, NAME_CHARS - 1)}…` : name
  const drawn = (
    <g
      class={`box box-${state}${isCritical ? ' is-critical' : ''}`}
      transform={`translate(${x} ${y})`}
    >
      <title>{`${name}: ${state}`}</title>
      <rect width={JOB_BOX_SIZE.width} height={JOB_BOX_SIZE.height} rx={6} />
      <circle cx={13} cy={JOB_BOX_SIZE.height / 2} r={4} />
      <text x={24} y={JOB_BOX_SIZE.height / 2 + 4}>
        {shown}
      </text>
    </g>
  )
  if (jobs.length > 1 || isOffline) return drawn
  return (
    <a href={`/jobs/${first.id}`} aria-label={`${name}: ${state}`}>
      {drawn}
    </a>
  )
}
