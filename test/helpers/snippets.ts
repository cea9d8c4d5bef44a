/** A program assembled from the code blocks of a document. */
export interface Snippet {
  /** The document and the line of the first fence, such as `README.md:41`. */
  name: string
  /** Padded so that line numbers in compiler errors match the document. */
  code: string
  /** False for a block marked `no-run`: it is compiled only. */
  run: boolean
}

interface Block {
  line: number
  flags: string[]
  code: string[]
}

const flagsKnown = ['continue', 'no-run']

/**
 * Extracts the programs of a document. Each `ts` block is a module; `ts continue` extends the previous one, and `ts
 * no-run` is only compiled.
 */
export function snippetsOf(path: string, markdown: string): Snippet[] {
  const programs: Block[][] = []
  for (const block of codeBlocks(path, markdown)) {
    const last = programs.at(-1)
    if (!block.flags.includes('continue')) programs.push([block])
    else if (last) last.push(block)
    else throw new Error(`${path}:${block.line}: there is no block to continue`)
  }
  return programs.map(blocks => ({
    name: `${path}:${blocks[0]?.line}`,
    code: joinBlocks(blocks),
    run: !blocks.some(block => block.flags.includes('no-run')),
  }))
}

function* codeBlocks(path: string, markdown: string): Generator<Block> {
  let block: Block | undefined
  let fence = ''
  for (const [index, text] of markdown.split('\n').entries()) {
    const [, indent = '', marks, info = ''] = /^( *)(`{3,})(.*)$/.exec(text) ?? []
    if (fence === '' && marks) {
      fence = indent + marks
      block = startBlock(path, index + 1, info.trim().split(/\s+/))
    } else if (fence !== '' && text.trimEnd() === fence) {
      if (block) yield block
      fence = ''
    } else if (fence !== '') {
      block?.code.push(text)
    }
  }
}

function startBlock(path: string, line: number, [language = '', ...flags]: string[]): Block | undefined {
  if (/^(js|javascript|mjs|typescript|tsx)$/i.test(language)) {
    throw new Error(`${path}:${line}: mark this block \`ts\`, so that it is compiled and run`)
  }
  if (language !== 'ts') return undefined
  const unknown = flags.find(flag => !flagsKnown.includes(flag))
  if (unknown) throw new Error(`${path}:${line}: ${unknown} is not one of ${flagsKnown.join(', ')}`)
  return { line, flags, code: [] }
}

function joinBlocks(blocks: readonly Block[]): string {
  const lines: string[] = []
  for (const { line, code } of blocks) {
    while (lines.length < line) lines.push('')
    lines.push(...code)
  }
  return `${lines.join('\n')}\nexport {}\n`
}
