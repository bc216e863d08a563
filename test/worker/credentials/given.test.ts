/** Credentials are visible to their build and nowhere else, with and without a sandbox. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, describe, test, type TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import type { BuildSpec } from '../../../src/worker/executor/executor.ts'
import { CREDENTIALS_DIRECTORY } from '../../../src/worker/executor/executor-protocol.ts'
import { descendantsOf } from '../../../src/proc/process-tree.ts'
import { CREDENTIAL_BYTES_MAX, CREDENTIALS_MAX } from '../../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { filesWith } from '../../support/files-with.ts'
import { Builds, processesWith, readRun, uniqueSleep, whyNot } from '../builds.ts'

const TOKEN = `npm_${randomBytes(18).toString('hex')}`
const KEY = `-----BEGIN KEY-----\n${randomBytes(48).toString('base64')}\n-----END KEY-----\n`
const ENV = {
  PATH: '/usr/bin:/bin',
  HOME: '/build/home',
  CREDENTIALS_DIRECTORY,
}

const given = (credentials: Readonly<Record<string, string | Buffer>>): Partial<BuildSpec> => ({
  env: ENV,
  credentials: Object.entries(credentials).map(([name, value]) => ({
    name,
    value: Buffer.from(value).toString('base64'),
  })),
})
const both = given({ 'npm-token': TOKEN, 'signing.key': KEY })

/** Our processes, those of the executor and of its builds, that have the text among their arguments or variables. */
function processesThatShow(text: string): number[] {
  return descendantsOf(process.pid).filter((pid) => {
    try {
      return ['cmdline', 'environ'].some((name) =>
        readFileSync(`/proc/${pid}/${name}`).includes(text),
      )
    } catch {
      return false // the process has exited
    }
  })
}

for (const method of ['helper', 'none'] as const)
  describe(`credentials are visible only to their build under ${method}`, () => {
    let builds: Builds
    before(async () => {
      builds = await Builds.open({ allowsSandbox: method !== 'none' })
    })
    after(() => builds[Symbol.asyncDispose]())

    const check = (what: string, body: (context: TestContext) => Promise<void>): void => {
      test(`credentials stay private to a build under ${method}: ${what}`, async (context) => {
        if (builds.sandbox.method !== method) {
          return context.skip(whyNot(builds))
        }
        await body(context)
      })
    }

    check('each secret is a file with its exact bytes that only the build can read', async () => {
      const all = Buffer.from(Array.from({ length: 1024 }, (_, at) => at % 256))
      const large = randomBytes(CREDENTIAL_BYTES_MAX)
      const output = await builds.output(
        'cd "$CREDENTIALS_DIRECTORY"; sha256sum *; stat -c "%a %u" . *; id -u; ls -A | wc -l',
        given({ all, 'b.large': large, empty: '', percent: '%s\\n' }),
      )
      const lines = output.split('\n')
      assert.deepEqual(lines.slice(0, 4), [
        `${sha256(all)}  all`,
        `${sha256(large)}  b.large`,
        `${sha256('')}  empty`,
        `${sha256('%s\\n')}  percent`,
      ])
      const user = lines[9]
      assert.deepEqual(lines.slice(4, 9), [
        `500 ${user}`,
        ...Array.from({ length: 4 }, () => `400 ${user}`),
      ])
      assert.equal(lines[10], '4')
      const many = Object.fromEntries(
        Array.from({ length: CREDENTIALS_MAX }, (_, at) => [`c${at}`, `value ${at}`]),
      )
      assert.equal(await builds.output('ls $CREDENTIALS_DIRECTORY | wc -l', given(many)), '16\n')
    })

    check('secrets never appear in the log, however they are printed', async () => {
      const ran = await builds.run(
        `cd "$CREDENTIALS_DIRECTORY"
        cat npm-token signing.key; echo "token=$(cat npm-token)!" >&2
        base64 npm-token; base64 -w0 signing.key; echo
        env; ls /proc; cat /proc/self/environ /proc/$$/cmdline /proc/self/mountinfo
        dd if=npm-token bs=1 status=none
        cat npm-token >&2; exit 3`,
        both,
      )
      assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 3 })
      assert.match(ran.stdout, /^\*{3}\*{3}\n/)
      assert.match(ran.stderr, /^token=\*{3}!\n(?:.*\n)*\*{3}$/)
      assert.match(ran.stdout, /^CREDENTIALS_DIRECTORY=\//m)
      const printed = `${ran.stdout}${ran.stderr}${ran.notes}${JSON.stringify(ran.outcome)}`
      for (const line of [TOKEN, ...KEY.split('\n').filter((each) => each !== '')])
        for (const secret of [line, Buffer.from(line).toString('base64').slice(0, -4)])
          assert(!printed.includes(secret), `${secret} in ${printed}`)
    })

    check('the log keeps the order of both streams, with all their bytes', async () => {
      const script =
        'for i in 1 2 3; do echo $i; cat $CREDENTIALS_DIRECTORY/npm-token >&2; echo >&2; done'
      const { records } = await builds.run(script, both)
      assert.deepEqual(
        records.map(({ stream, bytes }) => `${stream} ${String(Buffer.from(bytes))}`),
        [1, 2, 3].flatMap((at) => [`stdout ${at}\n`, 'stderr ***\n']),
      )
      const numbers = Array.from({ length: 100_000 }, (_, at) => `${at + 1}\n`).join('')
      const output = await builds.output(`seq 100000; printf '\\0\\377'`, both)
      assert(output === `${numbers}\0\u00ff`)
    })

    check('the limit of the log cuts no secret in two', async () => {
      const limits = { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 200 }
      const ran = await builds.run('yes $(cat $CREDENTIALS_DIRECTORY/npm-token)', {
        ...both,
        limits,
      })
      assert.deepEqual(ran.outcome.end, { kind: 'limit', limit: 'log' })
      assert.match(ran.stdout, /^[*\n]+$/)
      assert(ran.outcome.logBytes <= 200)
    })

    check('secrets are stored nowhere else and are removed with the build', async () => {
      const mark = uniqueSleep()
      const { build, directory } = await builds.start(
        `cat "$CREDENTIALS_DIRECTORY/npm-token" > /dev/null && sleep ${mark}`,
        both,
      )
      await until('it runs', async () => (await processesWith(mark)).length > 0)
      const files = method === 'none' ? [join(directory, 'credentials/npm-token')] : []
      assert.deepEqual(filesWith(TOKEN, builds.directory), files)
      assert(processesThatShow(mark).length > 0)
      for (const text of [TOKEN, Buffer.from(TOKEN).toString('base64')])
        assert.deepEqual(processesThatShow(text), [])
      const mounts = readFileSync('/proc/self/mountinfo', 'utf8')
      assert(!mounts.includes(`${CREDENTIALS_DIRECTORY} `))
      build.cancel()
      const { outcome } = await readRun(await build.outcome, directory)
      assert.deepEqual(outcome.end, { kind: 'cancelled' })
      assert.deepEqual(filesWith(TOKEN, builds.directory), [])
      assert(!readdirSync(directory).includes('credentials'))
    })

    // Without a sandbox there is no tmpfs for the credentials.
    const checkSealed = method === 'none' ? (): void => {} : check
    checkSealed('they are in memory, and the build cannot change them', async () => {
      assert.equal(await builds.output('stat -f -c %T "$CREDENTIALS_DIRECTORY"', both), 'tmpfs\n')
      const { stdout } = await builds.run(
        'cd $CREDENTIALS_DIRECTORY; (echo x > npm-token) 2>/dev/null || echo kept; test $(id -u) = 1000 && echo $?',
        both,
      )
      assert.equal(stdout, 'kept\n0\n')
    })

    check(
      'a build without secrets has no credentials directory, and duplicates are rejected',
      async () => {
        assert.equal(
          await builds.output('ls -d /build/credentials 2>/dev/null || echo none'),
          'none\n',
        )
        const [one = assert.fail()] = both.credentials ?? []
        const { build } = await builds.start('true', { ...both, credentials: [one, one] })
        const { end } = await build.outcome
        assert.match(JSON.stringify(end), /credentials: one comes twice/)
        const bad = await builds.start('true', { credentials: [{ name: 'a', value: `${TOKEN}!` }] })
        const told = JSON.stringify(await bad.build.outcome)
        assert.match(told, /infrastructure/)
        assert(!told.includes(TOKEN), told)
      },
    )
  })
