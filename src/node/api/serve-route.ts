/** Registers the handler of a route of the table with Fastify. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify'
import { parseBody } from '../../wire/routes/route-body.ts'
import type {
  BodyOf,
  JsonRouteName,
  QueryName,
  ReplyOf,
  RouteName,
} from '../../wire/routes/route-types.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** Absent for the routes that are forwarded to the coordinator. */
    readonly route?: RouteName
  }
}

type Query<N extends RouteName> = { readonly [K in QueryName<N>]?: string | string[] }

export interface ServedCall<N extends RouteName> {
  readonly request: FastifyRequest
  readonly reply: FastifyReply
  /** The value of the variable in the path; empty where the path has none. */
  readonly id: string
  /** A parameter that is repeated has several values. */
  readonly query: Query<N>
  /** Parses the JSON body. Throws MESH0210. */
  readonly body: () => BodyOf<N>
}

/** A handler that sends the response itself returns the reply. */
type Served<N extends RouteName> = N extends JsonRouteName
  ? Promise<ReplyOf<N> | FastifyReply>
  : unknown

export function serveRoute<N extends RouteName>(
  app: FastifyInstance,
  route: N,
  handler: (call: ServedCall<N>) => Served<N>,
): void {
  const [method = '', path = ''] = route.split(' ')
  app.route<{
    Params: Record<string, string>
    Querystring: Record<string, string | string[]>
  }>({
    method,
    // Only a file's name may contain slashes.
    url: path.replace('{file}', '*').replace(/\{(\w+)\}/, ':$1'),
    config: { route },
    handler(request, reply) {
      const [id = ''] = Object.values(request.params)
      const query: object = request.query
      const body = (): BodyOf<N> => parseBody(route, request.body)
      return handler({ request, reply, id, query, body })
    },
  })
}
