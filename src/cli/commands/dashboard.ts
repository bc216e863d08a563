/** `mesh dashboard`: opens a browser that is logged in, or prints the link. */
import { spawn } from 'node:child_process'
import { homedir } from 'node:os'
import { isAbsolute, join } from 'node:path'
import { pathToFileURL } from 'node:url'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { openPrivateDirectory, writePrivate } from '../../io/fs/private-file.ts'
import { isInvocationId } from '../../wire/core/names.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'

const Invited = z.object({
  code: z.string(),
  http: z.string(),
  /** Whether `http` is the URL of a reverse proxy, whose certificate browsers trust. */
  isProxied: z.boolean().default(false),
})
/** Lifetime of a browser session. */
const PASS_MS = 12 * 3600_000

export async function dashboard(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  // The token has all of the user's permissions, because the dashboard also makes changes.
  const pass = await client.pass(PASS_MS, null)
  const { code, http, isProxied } = await client.call(
    'POST /api/sessions',
    Invited,
    pass === undefined ? {} : { body: { pass } },
  )
  if (http === '')
    throw new MeshError('MESH0604', 'this node has no dashboard: it serves no HTTP', {
      hints: ['start it without --http none'],
    })
  const place = await placeOf(client, args.operands[0])
  // The code goes in the URL fragment, which never reaches servers or their logs.
  const url = `${http}/login${place === '/' ? '' : `?to=${encodeURIComponent(place)}`}#${code}`
  if (args.flag('json')) {
    await printJson(context.stdout, { v: 1, url })
    return 0
  }
  const isOpened = !args.flag('print') && context.stdout.isTty && (await openBrowser(context, url))
  await printLines(context.stdout, [url])
  await printLines(context.stderr, [
    isOpened
      ? 'a browser opens; where it does not, open the link within 5 minutes: it works once'
      : 'open it in a browser within 5 minutes; it works once',
    ...(http.startsWith('https:') && !isProxied
      ? ['the browser does not know the certificate of the node, and asks whether to go on']
      : []),
  ])
  return 0
}

/** Returns the dashboard path for a request, Bazel invocation, job or node. Defaults to the overview. */
async function placeOf(client: Client, name: string | undefined): Promise<string> {
  if (name === undefined) return '/'
  if (isInvocationId(name)) {
    // A UUID is a Bazel invocation id, unless a node has it as its name.
    const nodes = await client.call('GET /api/nodes', z.array(z.object({ name: z.string() })))
    if (!nodes.some((node) => node.name === name))
      return `/requests/${(await client.call('GET /api/requests/{id}', z.object({ id: z.string() }), { id: name })).id}`
  }
  const page = name.startsWith('r-') ? 'requests' : name.startsWith('j-') ? 'jobs' : 'nodes'
  return `/${page}/${encodeURIComponent(name)}`
}

/**
 * Opens the URL in a browser, or returns false if there is no display. Passes the URL through a private redirect file,
 * because all local users can read command lines.
 */
async function openBrowser({ env }: Context, url: string): Promise<boolean> {
  const isMac = process.platform === 'darwin'
  if (!isMac && !env['DISPLAY'] && !env['WAYLAND_DISPLAY']) return false
  const runtime = env['XDG_RUNTIME_DIR']
  const home = env['HOME'] || homedir()
  const base = runtime && isAbsolute(runtime) ? runtime : join(home, '.cache')
  const directory = join(base, 'mesh-dashboard')
  await openPrivateDirectory(directory)
  const text = `<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="0;url=${url}"><a href="${url}">mesh</a>\n`
  await writePrivate(directory, 'link.html', text)
  const file = pathToFileURL(join(directory, 'link.html')).href
  return await new Promise((resolve) => {
    const child = spawn(isMac ? 'open' : 'xdg-open', [file], {
      stdio: 'ignore',
      detached: true,
      env,
    })
    child.once('spawn', () => {
      child.unref()
      resolve(true)
    })
    child.once('error', () => resolve(false))
  })
}
