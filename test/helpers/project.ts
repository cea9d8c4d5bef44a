import { existsSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

export const projectRoot = fileURLToPath(new URL('../..', import.meta.url))

export function fromRoot(...path: string[]): string {
  return join(projectRoot, ...path)
}

/** Returns the Node.js arguments that run the TypeScript compiler. */
export function tsc(...args: string[]): string[] {
  return [fromRoot('node_modules/typescript/bin/tsc'), ...args]
}

/** Prevents tests of the built package from running against stale code. */
export function assertBuildIsFresh(): void {
  if (!existsSync(fromRoot('dist')) || newestChange(fromRoot('src')) > newestChange(fromRoot('dist'))) {
    throw new Error('dist is missing or older than src: run `npm run build` first')
  }
}

function newestChange(directory: string): number {
  const files = readdirSync(directory, { recursive: true, withFileTypes: true }).filter(entry => entry.isFile())
  return Math.max(...files.map(file => statSync(join(file.parentPath, file.name)).mtimeMs))
}
