/** A project with two sources and a resident client, whose compiles stay on this machine. */
import { Workplace } from '../cli/mesh-process.ts'
import { withWarmProcess } from '../support/warm-process.ts'

/** A file that begins with `#!` is executable. */
export function openPlace(files: Readonly<Record<string, string>> = {}) {
  using stack = new DisposableStack()
  const place = stack.use(new Workplace({ MESH_CC_LOCAL: '1' }))
  const warm = stack.use(withWarmProcess(place))
  for (const [path, text] of Object.entries({ 'a.c': 'int a;\n', 'b.c': 'int b;\n', ...files }))
    place.write(path, text, text.startsWith('#!') ? 0o755 : 0o644)
  const kept = stack.move()
  return { place, warm, [Symbol.dispose]: () => kept.dispose() }
}
