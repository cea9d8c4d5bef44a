/** One statement for each row takes much more CPU time. */
export const INSERT_ROWS = 100

/**
 * Returns a function that inserts a flat list of values, `columns` for each row, and returns the number of changed rows.
 * `sql` gets the list of placeholders. It works with better-sqlite3 and with node:sqlite.
 */
export function prepareInsert(db, columns, sql) {
  const row = `(${Array(columns).fill('?')})`
  const statements = []
  return values => {
    let changes = 0
    for (let at = 0; at < values.length; at += INSERT_ROWS * columns) {
      const part = values.slice(at, at + INSERT_ROWS * columns)
      statements[part.length] ??= db.prepare(sql(Array(part.length / columns).fill(row)))
      changes += statements[part.length].run(...part).changes
    }
    return changes
  }
}
