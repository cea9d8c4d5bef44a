import { assertNoneHidden } from '../../engine/errors.js'
import { escapeControls, escapeJson } from '../../util/printable.js'
import { withClosing } from '../../util/promises.js'
import { wholeNumber } from '../support/parse.js'
import { print } from '../support/print.js'
import type { Context } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'

interface Options {
  prefix?: string
  limit?: string
  json?: boolean
}

export async function run([log]: [StoredLog], { prefix, limit, json }: Options, context: Context): Promise<void> {
  let remaining = wholeNumber('--limit', limit) ?? Infinity
  await withClosing(await log.follow(), async reader => {
    for await (const key of reader.keys(prefix === undefined ? {} : { keyPrefix: prefix })) {
      if (remaining-- === 0) break
      const line = json ? escapeJson(JSON.stringify({ key, version: await reader.version(key) })) : escapeControls(key)
      await print(`${line}\n`, context)
    }
    // Even with --limit, a hidden entry could change a version or delete a key.
    assertNoneHidden(reader)
  })
}
