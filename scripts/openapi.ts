/** Writes docs/openapi.json, the reference of the HTTP API that nodes serve, from the route table and the zod schemas. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import { HANDLERS } from '../src/node/coordinator/routes/handlers.ts'
import { packageVersion } from '../src/io/package-version.ts'
import { PARTIAL_VIEW_HEADER } from '../src/wire/api/api.ts'
import { OPERATIONS, ROLES, type Role } from '../src/wire/trust/roles.ts'
import { ROUTES_BY_TAG } from '../src/wire/routes/route-table.ts'
import type { Content, Permission, Route } from '../src/wire/routes/route.ts'
import { DigestHex } from '../src/wire/core/digest.ts'
import { jsonSchemaOf, SchemaRegistry, schemaUri } from './openapi-schemas.ts'

/** Descriptions of path variables, keyed by name or by preceding segment and name. */
const PATH_VARIABLES: Readonly<Record<string, z.ZodType>> = {
  'requests/{id}': z.string().describe('The id of a request, or a unique prefix of it.'),
  'jobs/{id}': z.string().describe('The id of a job, or a unique prefix of it.'),
  'logs/{id}': z.string().describe('The id of a job, or a unique prefix of it.'),
  'tokens/{id}': z.string().describe('The id of a join token.'),
  '{id}': z.string().describe('The name.'),
  '{hex}': DigestHex,
  '{name}': z.string().describe('The store path of a derivation, without the store directory.'),
  '{file}': z.string().describe('A file of a binary cache, such as `HASH.narinfo` or `nar/NAME`.'),
  '{machine}': z.enum(['x86_64', 'aarch64']),
}

const TAG_TEXTS: Readonly<Record<string, string>> = {
  Internal: 'Nodes and `mesh` use these routes among themselves.',
}

/** Describes who may call a route. `roles` is absent if access does not depend on roles. */
function accessOf(permission: Permission): { text: string; roles?: readonly Role[] } {
  if (permission === 'public') return { text: 'Needs no credentials. Served on the TCP port only.' }
  if (permission === 'machine') return { text: 'Served on the Unix sockets only.' }
  if (permission === 'nothing') return { text: 'Any member may call this.', roles: ROLES }
  const isPerRequest = permission === 'read' || permission === 'steer'
  const { roles } = OPERATIONS[isPerRequest ? 'own' : permission]
  const text = `Roles: ${roles.join(', ')}.`
  if (!isPerRequest) return { text, roles }
  const others = OPERATIONS[permission === 'read' ? 'readOthers' : 'steerOthers'].roles
  const unless = permission === 'read' ? ', unless `trust.open-logs` is set' : ''
  return { text: `${text} For a request of another user: ${others.join(', ')}${unless}.`, roles }
}

/** `name` is for a schema that has no published name. */
function contentOf(content: Content, name: string, schemas: SchemaRegistry): object {
  if (typeof content === 'string') return { [content]: {} }
  if ('lines' in content)
    return { 'application/x-ndjson': { schema: schemas.referenceTo(content.lines, name) } }
  return { 'application/json': { schema: schemas.referenceTo(content, name) } }
}

function parametersOf(place: 'query' | 'header', object: z.ZodObject | undefined): object[] {
  return Object.entries<z.ZodType>(object?.shape ?? {}).map(([name, schema]) =>
    parameterOf(name, place, schema),
  )
}

function parameterOf(name: string, place: string, zodSchema: z.ZodType): object {
  const { description, ...schema } = jsonSchemaOf(zodSchema)
  const required = !zodSchema.safeParse(undefined).success
  return { name, in: place, required, description, schema }
}

function pathParametersOf(path: string): object[] {
  return [...path.matchAll(/\w+\/(\{(\w+)\})/g)].map(([both, variable = '', name = '']) => {
    const schema = PATH_VARIABLES[both] ?? PATH_VARIABLES[variable]
    if (schema === undefined) throw new Error(`${variable} of ${path} is not described`)
    return parameterOf(name, 'path', schema)
  })
}

const operationIdOf = (route: string): string =>
  route
    .toLowerCase()
    .replace('/api/', '/')
    .replaceAll('{', 'by-')
    .replaceAll(/\W+(\w?)/g, (_, letter: string) => letter.toUpperCase())

function responsesOf(
  route: string,
  { status = 200, response, others = {} }: Route,
  schemas: SchemaRegistry,
): object {
  const isLines = typeof response === 'object' && 'lines' in response
  const isOfCoordinator = route in HANDLERS
  return {
    [status]: {
      description: isLines ? 'A stream of JSON values, one per line.' : 'Success.',
      headers: isOfCoordinator
        ? { [PARTIAL_VIEW_HEADER]: { $ref: '#/components/headers/Part' } }
        : undefined,
      content: response && contentOf(response, `${operationIdOf(route)}Response`, schemas),
    },
    ...Object.fromEntries(
      Object.entries(others).map(([other, description]) => [other, { description }]),
    ),
    default: { $ref: '#/components/responses/Problem' },
  }
}

function operationOf(tag: string, route: string, doc: Route, schemas: SchemaRegistry): object {
  const permission = doc.needs
  const access = accessOf(permission)
  const parameters = [
    ...pathParametersOf(route),
    ...parametersOf('query', doc.query),
    ...parametersOf('header', doc.headers),
  ]
  return {
    operationId: operationIdOf(route),
    tags: [tag],
    summary: doc.summary,
    description: [doc.description ?? [], access.text].flat().join('\n\n'),
    'x-permission': permission,
    'x-roles': access.roles,
    security: access.roles === undefined ? [] : undefined,
    parameters: parameters.length === 0 ? undefined : parameters,
    requestBody: doc.body && {
      required: !doc.isBodyOptional,
      content: contentOf(doc.body, `${operationIdOf(route)}Body`, schemas),
    },
    responses: responsesOf(route, doc, schemas),
  }
}

/** The document as JSON. */
export function openApiText(): string {
  const schemas = new SchemaRegistry()
  const paths: Record<string, Record<string, object>> = {}
  for (const [tag, routes] of Object.entries(ROUTES_BY_TAG))
    for (const [route, doc] of Object.entries<Route>(routes)) {
      const [method = '', path = ''] = route.split(' ')
      paths[path] = {
        ...paths[path],
        [method.toLowerCase()]: operationOf(tag, route, doc, schemas),
      }
    }
  return JSON.stringify({
    openapi: '3.1.0',
    info: {
      title: 'mesh HTTP API',
      version: packageVersion(),
      description:
        'A node serves this API on its Unix sockets, which need no credentials, and on its TCP port. `x-roles` lists the roles of which a caller needs one. Responses can have further fields in later versions.',
      license: { name: 'Apache-2.0', identifier: 'Apache-2.0' },
    },
    servers: [{ url: '/' }],
    security: [{ bearer: [] }],
    tags: Object.keys(ROUTES_BY_TAG).map((name) => ({ name, description: TAG_TEXTS[name] })),
    paths,
    components: {
      securitySchemes: {
        bearer: { type: 'http', scheme: 'bearer', description: 'A token from `mesh token pass`.' },
      },
      headers: {
        Part: {
          description:
            'The root is unreachable, and the response covers only this part of the mesh.',
          schema: { type: 'string' },
        },
      },
      responses: {
        Problem: {
          description: 'An error, as an RFC 9457 problem document with a MESH code.',
          content: { 'application/problem+json': { schema: { $ref: schemaUri('Problem') } } },
        },
      },
      schemas: schemas.components(),
    },
  })
}

if (import.meta.main)
  writeFileSync(join(import.meta.dirname, '../docs/openapi.json'), openApiText())
