import { basename, join } from 'node:path'
import { rolldown } from 'rolldown'
import { fromRoot } from './project.js'

/** Bundles a test program with its imports for any runtime, and returns the output path. */
export async function bundled(...path: string[]): Promise<string> {
  const file = fromRoot('build', 'bundled', basename(join(...path)))
  const bundle = await rolldown({ input: fromRoot(...path), platform: 'node', external: [/^node:/] })
  await bundle.write({ file, format: 'esm' })
  await bundle.close()
  return file
}
