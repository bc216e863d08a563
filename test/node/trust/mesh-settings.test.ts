/** Which settings are in force after a restart, a reload, a restore and a fail-over. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { pino } from 'pino'
import { digestOfValue, type SettingValues } from '../../../src/node/config/mesh-wide.ts'
import { fileBackedDocuments } from '../../../src/node/state/documents.ts'
import { MeshSettings, type RootSettings } from '../../../src/node/trust/mesh-settings.ts'
import { StepClock } from '../../store/support.ts'
import { registrarOf, rootOf } from './meshes.ts'

const STRICT = { 'trust.agree': 2, 'trust.vm-members': ['pr-*'], 'registries.allow': ['none'] }
const POLICY = { builders: [], agree: 2, openLogs: false }

async function meshOf(t: TestContext) {
  const { trust, directory } = await rootOf({ clock: new StepClock() })
  t.after(async () => {
    await trust[Symbol.asyncDispose]()
    rmSync(directory, { recursive: true })
  })
  const [trustState, registrar] = [trust.trustState ?? assert.fail(), registrarOf(trust)]
  const start = async (
    meshWide: SettingValues,
    { roots, isRestored = false }: { roots?: RootSettings[]; isRestored?: boolean } = {},
  ) => {
    // Another machine has the state, but not this file.
    if (isRestored || roots) rmSync(join(directory, 'identity/own-settings'), { force: true })
    const deps = {
      log: pino({ level: 'silent' }),
      audit: { async add() {} },
      trustState,
      registrar,
    }
    const settings = new MeshSettings(
      {
        ...deps,
        document: fileBackedDocuments(directory)('settings'),
        roots: roots && (() => roots),
      },
      directory,
    )
    await settings.start({ meshWide }, { isRestored })
    return settings
  }
  return { trustState, registrar, start }
}

test('mesh settings: a single root lifts a restriction that is removed from its configuration', async (t) => {
  const { start, trustState } = await meshOf(t)
  await start(STRICT)
  const settings = await start({ 'trust.agree': 2 })
  assert.deepEqual([settings.values, trustState.vmPolicy?.members], [{ 'trust.agree': 2 }, []])
  await settings.reload({ meshWide: {} })
  assert.deepEqual([settings.values, trustState.policy?.agree], [{}, 1])
})

test('mesh settings: a restored root keeps the settings that its configuration omits', async (t) => {
  const { start } = await meshOf(t)
  await start(STRICT)
  assert.deepEqual((await start({}, { isRestored: true })).values, STRICT)
  const { config } = await start({ 'trust.vm-members': [] })
  assert.deepEqual([config.trust.policy.vm?.members, config.registries.allow], [[], []])
})

test('mesh settings: a trust policy from an older version survives a restore, but follows the configuration after an upgrade', async (t) => {
  for (const isRestored of [true, false]) {
    const { start, registrar, trustState } = await meshOf(t)
    await registrar.setPolicy(POLICY)
    await start({}, { isRestored })
    assert.equal(trustState.policy?.agree, isRestored ? 2 : 1)
  }
})

test("mesh settings: a newer signed policy applies unless the root's configuration overrides it", async (t) => {
  const { start, registrar, trustState } = await meshOf(t)
  const settings = await start({ 'trust.agree': 2 })
  await registrar.setPolicy({ ...POLICY, builders: ['ci'], agree: 1 })
  await settings.update()
  assert.deepEqual([trustState.policy?.builders, trustState.policy?.agree], [['ci'], 2])
})

test('mesh settings: a new leader changes a setting only when all roots agree', async (t) => {
  const { start, trustState } = await meshOf(t)
  await start(STRICT)
  const meshWide = { 'trust.agree': 1 }
  const asking = { 'trust.agree': digestOfValue(1) }
  const roots: RootSettings[] = [{ name: 'r1' }, { name: 'r2', settings: asking }]
  const settings = await start(meshWide, { roots })
  await settings.reload({ meshWide })
  assert.deepEqual(settings.values, STRICT)
  assert.match(settings.problems().join(), /^the root r2 sets trust.agree differently/)
  roots[0] = { name: 'r1', settings: asking }
  await settings.beat()
  assert.deepEqual([trustState.policy?.agree, settings.problems()], [1, []])
  await settings.reload({ meshWide: { 'trust.agree': 3 } })
  assert.equal(trustState.policy?.agree, 3)
})
