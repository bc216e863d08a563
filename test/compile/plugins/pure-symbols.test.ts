/** Tests which functions a plug-in may call and still have its results cached. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { isPureSymbol } from '../../../src/compile/plugins/pure-symbols.ts'

test('pure symbols: functions of text are pure, and those that ask the system are not', () => {
  for (const name of ['fnmatch', 'dirname', 'strlen', '__snprintf_chk', '__isoc23_strtol'])
    assert(isPureSymbol(name), name)
  for (const name of ['glob', 'system', 'socket']) assert(!isPureSymbol(name), name)
})
