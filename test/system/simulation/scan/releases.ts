// The code that deploys have given each view, and what a rollback may count on.
import type { Migration } from '../../../../src/rxjs.js'
import type { State } from './history.js'

/** The code of one view in one release of the program. */
export interface Release {
  revision: number
  /** Each leads to `revision`. */
  migrations: readonly (readonly [from: number, to: number])[]
  /** A retired view is deleted at each start. One that was added again passes `from: 'start'` from then on. */
  phase: 'original' | 'retired' | 'added again'
}

/** The release before a migration. */
interface Rollback {
  release: Release
  /** It has saved this index, and must find that snapshot or a later one. Undefined once that is no longer promised. */
  savedIndex: number | undefined
}

export class Releases {
  readonly #current = new Map<string, Release>()
  readonly #rollbacks = new Map<string, Rollback>()
  #lastRevision = 0

  of(view: string): Release {
    return this.#current.get(view) ?? { revision: 0, migrations: [], phase: 'original' }
  }

  isRetired(view: string): boolean {
    return this.of(view).phase === 'retired'
  }

  canRead(view: string, stored: number | undefined): boolean {
    const { revision, migrations } = this.of(view)
    return stored === revision || migrations.some(([from]) => from === stored)
  }

  rollbackOf(view: string): Rollback | undefined {
    return this.#rollbacks.get(view)
  }

  rebuild(view: string): void {
    this.#deploy(view, { revision: ++this.#lastRevision, migrations: [] })
  }

  migrate(view: string, savedIndex: number | undefined): void {
    const release = this.of(view)
    this.#deploy(view, withMigrationTo(++this.#lastRevision, release))
    this.#rollbacks.set(view, { release, savedIndex })
  }

  rollBack(view: string): void {
    this.#deploy(view, this.#rollbacks.get(view)!.release)
  }

  /** What the guide advises if a rollback is refused: the old code, with a migration from the later revision. */
  migrateBack(view: string, later: Release): void {
    this.#deploy(view, withMigrationTo(this.of(view).revision, later))
  }

  enter(view: string, phase: Release['phase']): void {
    this.#deploy(view, { phase })
  }

  /** The view may now delete the snapshot for a rollback. */
  endRollbackWindow(view: string): void {
    const rollback = this.#rollbacks.get(view)
    if (rollback !== undefined) rollback.savedIndex = undefined
  }

  #deploy(view: string, changes: Partial<Release>): void {
    this.#current.set(view, { ...this.of(view), ...changes })
    this.#rollbacks.delete(view)
  }
}

function withMigrationTo(revision: number, earlier: Release): Partial<Release> {
  return { revision, migrations: [...earlier.migrations, [earlier.revision, revision]] }
}

/** The options of scanLog() that differ between releases. */
export function optionsOf({ revision, migrations, phase }: Release) {
  return {
    revision,
    migrations: migrations.map(([from, to]) => migration(from, to)),
    from: phase === 'added again' ? ('start' as const) : undefined,
  }
}

/** A state names its revision, so a conversion that is left out, repeated or out of order shows. */
function migration(from: number, to: number): Migration<State> {
  return { from, to, migrate: (state: State) => Object.assign(state, { revision: state.revision === from ? to : -1 }) }
}
