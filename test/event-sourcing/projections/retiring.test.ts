import fs from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { HAS_SQLITE } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const guide = fs.readFileSync(new URL('../../../docs/guides/sqlite.md', import.meta.url), 'utf8')

it.runIf(HAS_SQLITE).each(['CASCADE', 'SET NULL', 'RESTRICT'])(
  'keeps rows with ON DELETE %s when the guide retires the view that they refer to',
  action => {
    const { DatabaseSync } = createRequire(import.meta.url)('node:sqlite')
    const root = tempDirectory('retiring')
    const path = join(root, 'sales.db')
    const database = new DatabaseSync(path)
    onTestFinished(() => {
      database.close()
      fs.rmSync(root, { recursive: true })
    })
    database.exec(`CREATE TABLE walrus_position AS SELECT 'totals-1' AS name;
      CREATE TABLE totals (item PRIMARY KEY); INSERT INTO totals VALUES ('tea');
      CREATE TABLE notes (item REFERENCES totals ON DELETE ${action}); INSERT INTO notes VALUES ('tea')`)

    const step = /^const retiring = .*?(?=```)/ms.exec(guide)![0].replace("'sales.db'", 'path')
    new Function('DatabaseSync', 'db', 'path', step)(DatabaseSync, database, path)
    expect(database.prepare('SELECT item FROM notes').all()).toEqual([{ item: 'tea' }])
    expect(database.prepare('SELECT * FROM walrus_position').all()).toEqual([])
  },
)
