/** Preloaded into a resident client. Appends what that does to the file $COUNTED_WORK, one line for each event. */
const fs = process.getBuiltinModule('fs')
const crypto = process.getBuiltinModule('crypto')
const log = fs.openSync(process.env['COUNTED_WORK'] ?? '/dev/null', 'a')

function watch(owner: object, name: string, describe: (...args: never[]) => string | undefined) {
  const real = Reflect.get(owner, name)
  Reflect.set(owner, name, function (this: unknown, ...args: never[]) {
    const line = describe(...args)
    if (line !== undefined) fs.writeSync(log, `${line}\n`)
    return Reflect.apply(real, this, args)
  })
}

if (process.argv[1]?.includes('warm-main') === true) {
  const { prototype } = process.getBuiltinModule('child_process').ChildProcess
  watch(prototype, 'spawn', ({ file }: { file: string }) => `process ${file}`)
  watch(fs, 'openSync', (path: string, flags: unknown) =>
    /w/.test(String(flags)) ? `file ${path}` : undefined,
  )
  watch(crypto, 'hash', (_: string, data: string | Buffer) => `hashed ${Buffer.byteLength(data)}`)
  watch(
    crypto.Hash.prototype,
    'update',
    (data: string | Buffer) => `hashed ${Buffer.byteLength(data)}`,
  )
  process
    .getBuiltinModule('diagnostics_channel')
    .subscribe('http.client.request.created', (message) => {
      const { method, path } = Reflect.get(Object(message), 'request')
      fs.writeSync(log, `call ${method} ${path}\n`)
    })
  // As with a distant root, the first hits of a process must wait for the stamp.
  let isFirstStamp = true
  process
    .getBuiltinModule('diagnostics_channel')
    .subscribe('http.client.request.start', (message) => {
      const { path, socket } = Reflect.get(Object(message), 'request')
      if (path !== '/api/cache-stamp' || !isFirstStamp) return
      isFirstStamp = false
      socket.pause()
      setTimeout(() => socket.resume(), 1_500)
    })
  process.getBuiltinModule('module').syncBuiltinESMExports()
}
