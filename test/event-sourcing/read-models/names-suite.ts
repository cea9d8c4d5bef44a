// Which tables a name may have, for one driver. Where a refusal gives advice, the test follows it.
import { expect, it, onTestFinished } from 'vitest'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { json, type ReadModelOptions, readModel } from '../../../src/index.js'
import type { Database } from '../../helpers/projections/sqlite-drivers.js'
import { walError } from '../../helpers/waiting.js'

const SQL = /run: (.*;) See/

export function namesSuite(connect: (path: string) => Database): void {
  /** A log with three entries. */
  async function setUp() {
    const wal = await openMemoryWal({ encoding: json<number>() })
    const database = connect(':memory:')
    onTestFinished(() => wal.close().then(() => void database.close()))
    await wal.appendBatch([1, 2, 3])

    /** Inserts a row for each entry into each table. */
    function define(name: string, tables: string[], options: Partial<ReadModelOptions<number>> = {}) {
      for (const table of tables) database.exec(`CREATE TABLE IF NOT EXISTS [${table}] (n)`)
      const apply = () => tables.map(table => database.exec(`INSERT INTO [${table}] VALUES (1)`))
      return readModel(wal, name, { database, tables, apply, ...options })
    }
    const count = (table: string) => (database.prepare(`SELECT count(*) AS n FROM [${table}]`).get() as { n: number }).n
    async function build(...definition: Parameters<typeof define>) {
      await define(...definition).catchUp()
      return definition[1].map(count)
    }
    const refusal = async (...definition: Parameters<typeof define>) =>
      (await walError(build(...definition), 'WAL_MISMATCH')).message
    return { wal, database, define, build, refusal }
  }

  it('gives each name a position of its own', async () => {
    const { build } = await setUp()
    expect([await build('one', ['a']), await build('two', ['b'])]).toEqual([[3], [3]])
  })

  it('compares tables as a set, and ignores case as SQLite does', async () => {
    const { build, refusal } = await setUp()
    await build('one', ['a', 'B', 'é'])
    expect(await build('one', ['é', 'b', 'A', 'a'])).toEqual([3, 3, 3, 3])
    await refusal('one', ['a', 'B', 'É'])
    expect(await refusal('two', ['A'])).toContain("belongs to 'one'")
  })

  it('lets a name change its definition until it has applied an entry, and stops its earlier instance', async () => {
    const { database, define, build, refusal } = await setUp()
    const earlier = define('one', ['a'], { keyPrefix: 'typo' })
    await refusal('two', ['a'])
    database.exec('CREATE TABLE filled AS SELECT 1 AS n')
    await refusal('one', ['a', 'filled'])

    expect(await build('one', ['b', 'c'])).toEqual([3, 3])
    await walError(earlier.catchUp(), 'WAL_MISMATCH')
    expect(await build('two', ['a'])).toEqual([3])
    expect(await refusal('two', ['a'], { keyPrefix: 'k' })).toContain("keyPrefix ''")
  })

  it.each([
    ['is added', '', ['a', 'b']],
    ['replaces another', '', ['b']],
    ['has initial rows, and replaces another', 'CREATE TABLE b AS SELECT 1 AS n', ['b']],
  ])('advises a rebuild, and no SQL, for a table that %s', async (_, migration, tables) => {
    const { database, build, refusal } = await setUp()
    await build('one', ['a'])
    database.exec(`${migration};`)
    const message = await refusal('one', tables)
    expect(message).toMatch(/Rebuild it under a new name.*reads no table of another/)
    expect(message).not.toMatch(SQL)
    expect(await build('two', ['a_2', 'b_2'])).toEqual([3, 3])
  })

  it.each([
    ['removed', '', ['a']],
    ['dropped', 'DROP TABLE b', ['a']],
    ['renamed', `ALTER TABLE b RENAME TO [it's "b"]`, ['a', `it's "b"`]],
  ])('continues after the SQL that it prints for a %s table', async (_, migration, tables) => {
    const { wal, database, build, refusal } = await setUp()
    await Promise.all([build('one', ['a', 'b']), build('other', ['c'])])
    await wal.append(4)
    database.exec(`${migration};`)
    database.exec(SQL.exec(await refusal('one', tables))![1]!)
    expect([await build('one', tables), await build('other', ['c'])]).toEqual([tables.map(() => 4), [4]])
  })

  it('gives both ways on for an empty table, which may be new or renamed', async () => {
    const { database, build, refusal } = await setUp()
    await build('one', ['a'], { apply() {} })
    database.exec('ALTER TABLE a RENAME TO b')
    const message = await refusal('one', ['b'])
    expect(message).toMatch(/Rebuild it under a new name.*Only if .* ALTER TABLE/)
    database.exec(SQL.exec(message)![1]!)
    expect(await build('one', ['b'])).toEqual([0])
  })

  it('names the read model that does not fit the log', async () => {
    const { wal, build } = await setUp()
    await build('one', ['a'])
    await wal.truncateAfter(2).then(() => wal.truncateBefore(2, { keepHeld: false }))
    await expect(build('one', ['a'])).rejects.toThrow("'one' is at entry")
    await expect(build('two', ['b'])).rejects.toThrow(
      /'two' needs entry 1.*#recover-a-view.*#adopting-a-filled-table.*from: 'start'/,
    )
  })

  it.each(['DELETE FROM', 'DROP TABLE'])('counts nothing twice after %s walrus_position', async statement => {
    const { database, define, refusal } = await setUp()
    const model = define('one', ['a'])
    await model.catchUp()
    database.exec(`${statement} walrus_position`)
    await walError(model.catchUp(), 'WAL_MISMATCH')
    expect(await refusal('one', ['a'])).toMatch(/has rows.*new tables/)
  })

  it('says to keep the tables if the log lacks its first entries', async () => {
    const { wal, database, build, refusal } = await setUp()
    await build('one', ['a'])
    await wal.truncateBefore(3, { keepHeld: false })
    const messages = [
      await refusal('one', ['a', 'b']),
      await refusal('one', ['a'], { keyPrefix: 'k' }),
      await refusal('two', ['a']),
    ]
    database.exec('DROP TABLE walrus_position')
    for (const message of [...messages, await refusal('one', ['a'])]) {
      expect(message).toMatch(/Keep the .*starts at 3/)
      expect(message).not.toMatch(/empty|Rebuild|new tables/)
    }
  })

  it('refuses a table that a row written by hand has given to two names', async () => {
    const { database, build, refusal } = await setUp()
    await build('one', ['a'])
    database.exec("INSERT INTO walrus_position SELECT 'two', tables, key_prefix, position FROM walrus_position")
    expect(await refusal('two', ['a'])).toContain("belongs to 'one'")
  })

  it.each(['missing', 'alias', 'scratch', 'far', 'walrus_position'])("refuses '%s' as a table", async table => {
    const { database, refusal } = await setUp()
    database.exec(`CREATE TABLE a (n); CREATE VIEW alias AS SELECT * FROM a; CREATE TEMP TABLE scratch (n);
      ATTACH ':memory:' AS other; CREATE TABLE other.far (n)`)
    expect(await refusal('one', [], { tables: [table] })).toContain('not one of your tables')
  })

  it('refuses a table of positions with other columns', async () => {
    const { database, refusal } = await setUp()
    database.exec('CREATE TABLE walrus_position (id, position, prefix)')
    expect(await refusal('one', ['a'])).toContain('unknown columns')
  })

  it('gives an empty view a position from which a read skips no deleted entry', async () => {
    const { wal, define } = await setUp()
    const readFrom = async (position: string) => wal.replay({ from: { position } }).toArray()
    const position = define('one', ['a']).readPosition()
    expect(await readFrom(position)).toHaveLength(3)

    await wal.truncateBefore(2, { keepHeld: false })
    await walError(readFrom(position), 'WAL_TRUNCATED')
    await walError(wal.readable({ as: 'sse', lastEventId: position, live: false }).toArray(), 'WAL_TRUNCATED')
    await walError(readFrom(define('one', ['a']).readPosition()), 'WAL_TRUNCATED')
    expect(await readFrom(define('one', ['a'], { from: 'start' }).readPosition())).toHaveLength(2)
  })

  it.each(['no_such_pragma', 'secure_delete = OFF --'])(
    'refuses onDelete if secure_delete acts as %s',
    async pragma => {
      const { database: real, build } = await setUp()
      const database = {
        exec: (sql: string) => real.exec(sql.replace('secure_delete', pragma)),
        prepare: (sql: string) =>
          real.prepare(sql === 'PRAGMA secure_delete' && pragma === 'no_such_pragma' ? 'SELECT 1 WHERE 0' : sql),
      }
      await walError(build('one', ['a'], { database, onDelete() {} }), 'WAL_UNSUPPORTED')
      expect(await build('one', ['a'], { database })).toEqual([3])
    },
  )
}
