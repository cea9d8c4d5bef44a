import { readdirSync, readFileSync } from 'node:fs'
import { fromRoot } from './project.js'

const FOLDERS = ['bench', 'docs', 'examples', 'inspector', 'scripts', 'src', 'test', 'wasm']
const GENERATED = /\/(node_modules|dist|build|scratch[^/]*)$/

/** Lists the project's own files, relative to its root. Does not use git, which the unit tier cannot assume. */
export function projectFiles(folder = ''): string[] {
  return readdirSync(fromRoot(folder), { withFileTypes: true }).flatMap(entry => {
    const path = folder === '' ? entry.name : `${folder}/${entry.name}`
    if (entry.isFile()) return /^\.git$|\.(log|tgz)$/.test(path) ? [] : [path]
    const isIncluded = folder === '' ? FOLDERS.includes(path) : !GENERATED.test(path)
    return entry.isDirectory() && isIncluded ? projectFiles(path) : []
  })
}

export function readProjectFile(path: string): string {
  return readFileSync(fromRoot(path), 'utf8')
}
