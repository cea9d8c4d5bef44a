import type { EventEmitter } from 'node:events'
import type { Patience, Scene } from '../scene.js'

/** Makes a call on `subject`, checks its result and tells the oracle what it claims. */
export type Row<Subject> = ((scene: Scene, subject: Subject) => unknown) & { patience?: Patience }
export type Rows<Subject> = Record<string, Row<Subject>>

type MethodOf<T> = { [Name in keyof T]-?: T[Name] extends (...args: never[]) => unknown ? Name : never }[keyof T]

/** An object that has a row for each named method of `T`. */
export type Covering<T> = Record<Exclude<MethodOf<T>, symbol | keyof EventEmitter>, unknown>

export const waitsFor = <Subject>(patience: Patience, row: Row<Subject>): Row<Subject> =>
  Object.assign(row, { patience })

/** The calls of one cell. */
export interface Calls {
  name: string
  hasFollower?: true
  /** Runs before the log enters its state. The result makes the calls. */
  prepare(scene: Scene): Promise<() => void>
}

type Create<Subject> = (scene: Scene) => Subject | Promise<Subject>

export function startRows<Subject>(scene: Scene, subject: Subject, rows: Rows<Subject>): void {
  for (const [name, row] of Object.entries(rows)) void scene.start(name, () => row(scene, subject), row.patience)
}

/** Rows can share a cell if none of them does the work of another, as an fsync would. */
export function together<Subject>(name: string, create: Create<Subject>, rows: Rows<Subject>): Calls {
  return {
    name,
    async prepare(scene) {
      const subject = await create(scene)
      return () => startRows(scene, subject, rows)
    },
  }
}

export function apart<Subject>(owner: string, create: Create<Subject>, rows: Rows<Subject>): Calls[] {
  return Object.entries(rows).map(([name, row]) => together(`${owner}.${name}`, create, { [name]: row }))
}
