import { rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, fromRoot, tsc } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const PROGRAM = `
  import { Database as Bun } from 'bun:sqlite'
  import { DatabaseSync } from 'node:sqlite'
  import { Database as Turso } from '@tursodatabase/database/compat'
  import BetterSqlite3 from 'better-sqlite3'
  import Libsql from 'libsql'
  import { json, openWal, readModel } from 'walrus-wal'

  const wal = await openWal('log', { encoding: json() })
  readModel(wal, 'view', { database: new DatabaseSync('view.db'), tables: ['rows'], apply() {} })
  readModel(wal, 'view', { database: new BetterSqlite3('view.db'), tables: ['rows'], apply() {} })
  readModel(wal, 'view', { database: new Bun('view.db'), tables: ['rows'], apply() {} })
  readModel(wal, 'view', { database: new Libsql('view.db'), tables: ['rows'], apply() {} })
  readModel(wal, 'view', { database: new Turso('view.db'), tables: ['rows'], apply() {} })
  // @ts-expect-error Shows that the package's types were found.
  readModel(wal, 'view', { database: {}, tables: ['rows'], apply() {} })`

it('compiles a call of readModel() with each driver that the guide names', async () => {
  assertBuildIsFresh()
  const cwd = tempDirectory('read-model-types')
  onTestFinished(() => rmSync(cwd, { recursive: true }))
  symlinkSync(fromRoot('build/tools/sqlite-types/node_modules'), join(cwd, 'node_modules'))
  writeFileSync(join(cwd, 'main.mts'), PROGRAM)
  const compilerOptions = {
    strict: true,
    noEmit: true,
    skipLibCheck: true,
    module: 'nodenext',
    types: ['node', 'bun-types'],
    paths: { 'walrus-wal': [fromRoot('dist/types/index.d.ts')] },
  }
  writeFileSync(join(cwd, 'tsconfig.json'), JSON.stringify({ compilerOptions, files: ['main.mts'] }))

  expect(await runNode(tsc('-p', cwd), { cwd, timeoutMs: 60_000 })).toEqual({ ended: 0, output: '' })
})
