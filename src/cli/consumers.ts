import { inspectWal, type WalInspection } from '../admin/inspect.js'
import { consumersText } from './info.js'
import { openWriter } from './open.js'
import { wholeNumber } from './parse.js'
import { note, print } from './print.js'
import { type Context, UsageError } from './run.js'

type Verb = 'list' | 'show' | 'seek' | 'reset' | 'delete'

/** `walrus consumers`: looking works beside a writer, changing needs the log to itself. */
export async function run(
  [verb, directory, name, to]: [Verb, string, string?, string?],
  { json }: { json?: boolean },
  context: Context,
): Promise<void> {
  const found = await inspectWal(directory)
  const { consumers } = found
  const chosen = name === undefined ? consumers : consumers.filter(consumer => consumer.name === name)
  if (verb === 'list' || verb === 'show') {
    if (verb === 'show' && chosen.length === 0) throw noSuch(directory, name)
    const shown = verb === 'list' ? chosen : chosen[0]
    return print(
      json ? `${JSON.stringify(shown, undefined, 2)}\n` : await textOf({ ...found, consumers: chosen }),
      context,
    )
  }
  if (chosen.length === 0) throw noSuch(directory, name)
  await change(directory, name!, verb === 'reset' ? 'start' : verb === 'seek' ? to : undefined)
}

/** `to`: where its next entry is; undefined: it is forgotten. */
async function change(directory: string, name: string, to: string | undefined): Promise<void> {
  const wal = await openWriter(directory)
  try {
    if (to === undefined) {
      await wal.deleteConsumer(name)
      return note(`consumer ${name} is forgotten`)
    }
    const consumer = wal.consumer(name)
    consumer.seek(to === 'start' || to === 'end' ? to : wholeNumber('the index', to)!)
    await consumer.close()
    note(`the next entry of consumer ${name} is ${consumer.checkpointIndex + 1}`)
  } finally {
    await wal.close()
  }
}

async function textOf(found: WalInspection): Promise<string> {
  return found.consumers.length === 0 ? 'no consumer has a stored place\n' : consumersText(found)
}

function noSuch(directory: string, name: string | undefined): UsageError {
  return new UsageError(
    `no consumer '${name}' has a stored place in ${directory}; walrus consumers list ${directory} lists them`,
  )
}
