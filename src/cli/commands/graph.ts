/** `mesh graph`: prints the dependency graph of a derivation file (without a daemon) or of a request. */
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { GraphJson, type InputRef } from '../../wire/jobs/derivation.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { rejectUnknownSystems } from '../graph-file/check-systems.ts'
import { GraphDescription } from '../graph-file/description.ts'
import { parseDescription } from '../graph-file/parse-description.ts'
import type { PlannedLayer } from '../graph-file/image-plan.ts'
import { outputsUsedBy, planGraph, type PlannedInput } from '../graph-file/plan.ts'
import { readGraphFile } from '../graph-file/read-graph-file.ts'
import { thisSystem } from '../../client/submit/submission.ts'
import { entryCid } from '../../client/api/entry-cid.ts'

/** The graph to print, with derivations in dependency order. */
interface Drawn {
  readonly wanted: readonly string[]
  readonly derivations: readonly {
    readonly name: string
    readonly system: string
    readonly outputs: readonly string[]
    readonly images: readonly string[]
    readonly edges: readonly { readonly derivation: string; readonly output: string }[]
  }[]
}

export async function graph(context: Context, args: Arguments): Promise<number> {
  if (args.flag('schema')) {
    // JSON Schema cannot express all accepted formats of sizes and durations.
    const schema = z.toJSONSchema(GraphDescription, { io: 'input', unrepresentable: 'any' })
    await printJson(context.stdout, schema)
    return 0
  }
  if (args.operands.length === 0)
    throw new MeshError('MESH0002', 'mesh graph: FILE or REQUEST is missing', {
      hints: ['mesh graph --help'],
    })
  const operand = args.operand(0)
  const isRequest = REQUEST.test(operand) && !existsSync(resolve(context.cwd, operand))
  const drawn = isRequest ? await ofRequest(context, args, operand) : await ofFile(context, args)
  if (args.flag('json')) await printJson(context.stdout, graphJson(drawn))
  else await printLines(context.stdout, args.flag('dot') ? dotLines(drawn) : textLines(drawn))
  return 0
}

const REQUEST = /^r-[a-z0-9]{1,32}$/

async function ofFile(context: Context, args: Arguments): Promise<Drawn> {
  const file = await readGraphFile(context, args.operand(0))
  const plan = planGraph(file.parsedFile, parseDescription(file.parsedFile), {
    attributes: args.all('attr'),
    system: thisSystem(),
  })
  rejectUnknownSystems(file.parsedFile, plan)
  return draw(plan.wanted, plan.derivations)
}

async function ofRequest(context: Context, args: Arguments, id: string): Promise<Drawn> {
  using client = await openClient(context, args)
  const { wanted, derivations } = await client.call('GET /api/requests/{id}/graph', GraphJson, {
    id,
  })
  return draw(wanted, derivations)
}

type Drawable = Parameters<
  typeof outputsUsedBy<InputRef | PlannedInput, InputRef | PlannedLayer>
>[0] &
  Pick<Drawn['derivations'][number], 'name' | 'system' | 'outputs'>

function draw(wanted: readonly string[], derivations: readonly Drawable[]): Drawn {
  return {
    wanted,
    derivations: derivations.map((derivation) => ({
      name: derivation.name,
      system: derivation.system,
      outputs: derivation.outputs,
      images: imagesOf(derivation),
      edges: outputsUsedBy(derivation).map(({ derivation: from, output }) => ({
        derivation: from,
        output,
      })),
    })),
  }
}

/** Returns the display names of the images of a derivation and all its variants. */
function imagesOf({ image = [], variants }: Drawable): string[] {
  const layers = [...image, ...variants.flatMap((variant) => variant.image ?? [])]
  const texts = layers.map((layer) => {
    switch (layer.kind) {
      case 'image':
        return layer.name
      case 'output':
        return `${layer.derivation}.${layer.output}`
      case 'tree':
        return 'path' in layer.at ? layer.at.path : layer.at.cid
      case 'entry':
        return entryCid(layer.entry) ?? ''
    }
  })
  return [...new Set(texts)]
}

function graphJson(plan: Drawn): unknown {
  return {
    v: 1,
    wanted: plan.wanted,
    derivations: plan.derivations.map((derivation) => ({
      name: derivation.name,
      system: derivation.system,
      outputs: derivation.outputs,
      ...(derivation.images.length === 0 ? {} : { images: derivation.images }),
      needs: derivation.edges,
    })),
  }
}

/** Formats one line per derivation, in dependency order. */
function textLines(plan: Drawn): string[] {
  const wanted = new Set(plan.wanted)
  return plan.derivations.map((derivation) => {
    const edges = derivation.edges.map((edge) => `${edge.derivation}.${edge.output}`)
    const mark = wanted.has(derivation.name) ? '*' : ' '
    const images = derivation.images.length === 0 ? '' : `  in ${derivation.images.join(', ')}`
    return `${mark} ${derivation.name}${images}${edges.length === 0 ? '' : `  <-  ${[...new Set(edges)].join(', ')}`}`
  })
}

function dotLines(plan: Drawn): string[] {
  const wanted = new Set(plan.wanted)
  return [
    'digraph mesh {',
    '  rankdir=LR; node [shape=box];',
    ...plan.derivations.map(({ name }) => `  "${name}"${wanted.has(name) ? ' [style=bold]' : ''};`),
    ...plan.derivations.flatMap((derivation) =>
      derivation.edges.map(
        (edge) => `  "${edge.derivation}" -> "${derivation.name}" [label="${edge.output}"];`,
      ),
    ),
    '}',
  ]
}
