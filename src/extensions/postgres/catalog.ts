/* What the system catalogs say about the application's tables, and about who may use ours. */

import { type PostgresClient, rowsOf } from './connection.js'

/**
 * The tables that store what is written to those in $1: each table itself, its partitions, and the tables behind a view.
 * A write never reaches a child by plain inheritance. A view with a trigger may only read the tables of its query.
 */
const TARGETS = `WITH RECURSIVE target (oid) AS (
    SELECT to_regclass(listed)::oid FROM unnest($1::text[]) AS listed
  UNION
    SELECT child.oid FROM target JOIN pg_class AS parent USING (oid), LATERAL (
        SELECT inhrelid FROM pg_inherits WHERE parent.relkind = 'p' AND inhparent = parent.oid
      UNION ALL
        SELECT refobjid FROM pg_rewrite JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = pg_rewrite.oid
        WHERE parent.relkind = 'v' AND NOT parent.relhastriggers AND ev_class = parent.oid AND refclassid = 'pg_class'::regclass
    ) AS child (oid))`
const HAS_LOGGED_POSITION = "(SELECT relpersistence = 'p' FROM pg_class WHERE oid = 'walrus_position'::regclass)"

/**
 * Rejects if a crash could separate the rows from the position. A trial with ROLLBACK would not find such tables, because
 * both UNLOGGED ones and those of postgres_fdw pass it. If walrus_position is UNLOGGED too, a crash empties both, and the
 * view is built again.
 */
export async function assertCommitsWithPosition(db: PostgresClient, tables: readonly string[]): Promise<void> {
  const select = `${TARGETS} SELECT oid::regclass::text AS name, relkind::text AS kind FROM pg_class
    WHERE oid = ANY(ARRAY(TABLE target)) AND (relkind = 'f' OR relkind = 'r' AND relpersistence = 'u' AND ${HAS_LOGGED_POSITION})`
  const [table] = await rowsOf<{ name: string; kind: string }>(db, select, [tables])
  if (table === undefined) return

  const message =
    table.kind === 'f'
      ? `${table.name} is a foreign table, whose rows do not commit together with the position, so entries could count twice. Connect to the server that stores it. If apply() never writes it, replace its parent table or view in 'tables' with the tables that apply() does write.`
      : `${table.name} is UNLOGGED, so a crash of the server would delete its rows and keep the position. Run "ALTER TABLE ${table.name} SET LOGGED". If it only has scratch data, leave it out of 'tables'.`
  throw new Error(message)
}

/**
 * Default privileges are meant for the tables that the application knows, and so protects. A role keeps them only if it can
 * do nothing but read, and can read every row of the view too, because pg_dump fails at a table that it cannot read.
 */
export async function revokeDefaultPrivileges(
  db: PostgresClient,
  table: string,
  tables: readonly string[],
): Promise<void> {
  const select = `${TARGETS} SELECT DISTINCT coalesce(quote_ident(rolname), 'PUBLIC') AS name
    FROM pg_class AS own, aclexplode(own.relacl) LEFT JOIN pg_roles ON pg_roles.oid = grantee
    WHERE own.oid = $2::regclass AND grantee <> own.relowner AND (privilege_type <> 'SELECT' OR grantee = 0 OR EXISTS (
      SELECT FROM target LEFT JOIN pg_class USING (oid)
      WHERE (has_table_privilege(grantee, pg_class.oid, 'SELECT') AND (rolbypassrls OR NOT relrowsecurity)) IS NOT TRUE))`
  const roles = await rowsOf<{ name: string }>(db, select, [tables, table])
  if (roles.length > 0) await db.query(`REVOKE ALL ON ${table} FROM ${roles.map(({ name }) => name).join(', ')}`)
}
