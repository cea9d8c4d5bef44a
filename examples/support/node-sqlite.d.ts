// The part of node:sqlite that the samples use. This repository has the types of Node.js 20, which lacks the module.
declare module 'node:sqlite' {
  type Value = null | number | bigint | string | Uint8Array
  type Row = Record<string, Value>

  export class DatabaseSync {
    constructor(path: string, options?: { timeout?: number })
    readonly isTransaction: boolean
    exec(sql: string): void
    prepare(sql: string): {
      run(...values: Value[]): unknown
      get(...values: Value[]): Row | undefined
      all(...values: Value[]): Row[]
    }
    close(): void
  }
}
