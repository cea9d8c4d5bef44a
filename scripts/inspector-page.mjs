import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { extname, join } from 'node:path'
import { brotliCompressSync } from 'node:zlib'

const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.txt': 'text/plain; charset=utf-8',
  '.svg': 'image/svg+xml',
}
/** The files of src/ that the page imports. */
const SHARED_SOURCES = [
  'util/duration.ts',
  'util/printable.ts',
  'extensions/admin/held-space.ts',
  'extensions/inspector/row-text.ts',
]
const LIBRARIES = ['vite', 'preact', 'uplot', '@tanstack/virtual-core', 'jsonc-parser']

/**
 * Builds the inspector page with Vite into build/inspector-page.json, unless its inputs are unchanged. `files` maps
 * each asset name ('' for index.html) to its content type and Brotli-compressed content.
 */
export async function inspectorPage(root) {
  const cachePath = join(root, 'build', 'inspector-page.json')
  const inputHash = hashInputs(root)
  const cached = existsSync(cachePath) ? JSON.parse(readFileSync(cachePath, 'utf8')) : undefined
  if (cached?.inputHash === inputHash) return cached
  const page = { inputHash, files: await build(root) }
  mkdirSync(join(root, 'build'), { recursive: true })
  writeFileSync(cachePath, JSON.stringify(page))
  return page
}

function hashInputs(root) {
  const hash = createHash('sha256').update(readFileSync(new URL(import.meta.url)))
  const folder = join(root, 'inspector')
  const files = readdirSync(folder, { recursive: true, withFileTypes: true }).filter(entry => entry.isFile())
  for (const path of files.map(file => join(file.parentPath, file.name)).sort()) hash.update(readFileSync(path))
  for (const path of SHARED_SOURCES) hash.update(readFileSync(join(root, 'src', path)))
  for (const name of LIBRARIES) hash.update(readFileSync(join(root, 'node_modules', name, 'package.json')))
  return hash.digest('hex')
}

async function build(root) {
  const { build: vite } = await import('vite')
  const { output } = await vite({
    root: join(root, 'inspector'),
    configFile: false,
    logLevel: 'warn',
    base: './',
    oxc: { jsx: { runtime: 'automatic', importSource: 'preact' } },
    build: {
      write: false,
      license: { fileName: 'licenses.txt' },
      target: 'es2022',
      modulePreload: false,
      cssCodeSplit: false,
      assetsInlineLimit: 0,
      rollupOptions: {
        output: { entryFileNames: 'app.js', chunkFileNames: '[name].js', assetFileNames: 'app[extname]' },
      },
    },
  })
  const files = output.map(file => [file.fileName, file.type === 'chunk' ? file.code : file.source])
  files.push(['icon.svg', readFileSync(join(root, 'inspector', 'public', 'icon.svg'))])
  return Object.fromEntries(
    files.map(([name, content]) => [name === 'index.html' ? '' : name, compress(name, content)]),
  )
}

function compress(name, content) {
  return { type: TYPES[extname(name)], base64: brotliCompressSync(content).toString('base64') }
}
