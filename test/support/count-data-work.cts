/** Preloaded into a daemon and its threads. Appends their hashing, messages and writes to Level to the file $COUNTED_WORK. */
const files = process.getBuiltinModule('fs')
const hashing = process.getBuiltinModule('crypto')
const threads = process.getBuiltinModule('worker_threads')
const counted = files.openSync(process.env['COUNTED_WORK'] ?? '/dev/null', 'a')

function count(owner: object, name: string, describe: (...args: never[]) => string) {
  const real = Reflect.get(owner, name)
  Reflect.set(owner, name, function (this: unknown, ...args: never[]) {
    files.writeSync(counted, `${describe(...args)}\n`)
    return Reflect.apply(real, this, args)
  })
}

const hashed = (data: string | Buffer) => `hashed ${Buffer.byteLength(data)}`
count(hashing, 'hash', (_: string, data: Buffer) => hashed(data))
count(hashing.subtle, 'digest', (_: string, data: Buffer) => hashed(data))
count(hashing.Hash.prototype, 'update', hashed)
count(threads.Worker.prototype, 'postMessage', () => 'message 1')
const dlopen = process.dlopen.bind(process)
process.dlopen = (...args) => {
  dlopen(...args)
  const addon = Reflect.get(args[0], 'exports')
  if ('batch_write' in addon) count(addon, 'batch_write', () => 'written 1')
}
for (const name of ['http.server.request.start', 'undici:request:create'])
  process
    .getBuiltinModule('diagnostics_channel')
    .subscribe(name, () => files.writeSync(counted, 'request 1\n'))
process.getBuiltinModule('module').syncBuiltinESMExports()
