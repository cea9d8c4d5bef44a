/** Closes every one, also where one refuses; throws what the first of those said. */
export async function closeAll(files: readonly { close(): Promise<void> }[]): Promise<void> {
  const outcomes = await Promise.allSettled(files.map(file => file.close()))
  for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
}
