/** The members page: the mesh's members and join tokens. */
import type { MemberView, TokenView } from '../../wire/api/members.ts'
import { useLiveResponses } from '../live.ts'
import {
  TimeAgo,
  Card,
  EmptyState,
  ProblemNote,
  StateBadge,
  PagePlaceholder,
} from '../components/basics.tsx'
import { Table } from '../components/table.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

interface Answers {
  readonly members: readonly MemberView[]
  readonly tokens: readonly TokenView[]
}

export function MembersPage() {
  const { answers, problem } = useLiveResponses<Answers>({
    members: pathOf('GET /api/members'),
    tokens: pathOf('GET /api/tokens'),
  })
  const { members, tokens } = answers
  if (members === undefined || tokens === undefined)
    return <PagePlaceholder title="Members" problem={problem} />
  return (
    <>
      <h1>Members</h1>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Card title="Machines and people">
        {members.length === 0 ? (
          <EmptyState>
            No members yet: <code>mesh token create</code>
          </EmptyState>
        ) : (
          <Table
            label="Members"
            rows={members.toSorted((a, b) =>
              a.name.localeCompare(b.name, undefined, { numeric: true }),
            )}
            keyOf={({ peerId }) => peerId}
            columns={[
              {
                title: 'State',
                cell: ({ revoked }) => (
                  <StateBadge state={revoked === undefined ? 'member' : 'revoked'} />
                ),
              },
              {
                title: 'Name',
                class: 'main',
                cell: ({ name, revoked }) => (
                  <>
                    {name}
                    <small class="note">{revoked && `by ${revoked.by}: ${revoked.reason}`}</small>
                  </>
                ),
              },
              { title: 'Roles', cell: ({ roles }) => roles.join(', ') },
              { title: 'Tags', class: 'wide', cell: ({ tags }) => tags.join(', ') },
              {
                title: 'Joined',
                class: 'number wide',
                cell: ({ joinedAt }) => <TimeAgo atMs={Date.parse(joinedAt)} />,
              },
            ]}
          />
        )}
      </Card>
      <Card title="Join tokens">
        {tokens.length === 0 ? (
          <EmptyState>
            None was made yet: <code>mesh token create</code>
          </EmptyState>
        ) : (
          <Table
            label="Join tokens"
            rows={tokens}
            keyOf={({ id }) => id}
            columns={[
              { title: 'State', cell: ({ state }) => <StateBadge state={state} /> },
              { title: 'Token', class: 'main', cell: ({ id }) => <code>{id}</code> },
              { title: 'Roles', cell: ({ roles }) => roles.join(', ') },
              {
                title: 'Used',
                class: 'number',
                cell: ({ uses }) => `${uses.count} of ${uses.max}`,
              },
              { title: 'Made by', class: 'wide', cell: ({ by }) => by },
              {
                title: 'Made',
                class: 'number wide',
                cell: ({ createdAt }) => <TimeAgo atMs={Date.parse(createdAt)} />,
              },
            ]}
          />
        )}
      </Card>
    </>
  )
}
