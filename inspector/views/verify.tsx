import { useState } from 'preact/hooks'
import { errorMessage, request } from '../api.js'
import { formatBytes, formatTime, plural } from '../format.js'
import type { SegmentReport, State, VerificationState, ViewProps } from '../types.js'

export function Verify({ state }: Pick<ViewProps, 'state'>) {
  const [error, setError] = useState<string>()
  const { verification } = state
  const isRunning = verification.kind === 'running'
  const isDamaged = firstDamaged(state) !== undefined
  const send = (method: string) =>
    request(method, 'verify').then(
      () => setError(undefined),
      reason => setError(errorMessage(reason)),
    )
  return (
    <section class="card">
      <h2>Verify checksums</h2>
      <p class="dim">
        Reads the entire log from disk. Writes can continue, and verification keeps running if you close this page.
      </p>
      <div class="controls">
        <button type="button" class="primary" disabled={isRunning} onClick={() => send('POST')}>
          Verify
        </button>
        <button type="button" disabled={!isRunning} onClick={() => send('DELETE')}>
          Cancel
        </button>
      </div>
      {error && <p class="bad">{error}</p>}
      <div aria-live="polite" data-testid="verification">
        <Result verification={verification} />
      </div>
      {isDamaged && (
        <a class="button" href="#segments">
          Show the damaged segment
        </a>
      )}
      <Verdict verification={verification} />
    </section>
  )
}

/** A gap is the record of an earlier repair. */
export function firstDamaged({ segments }: State): SegmentReport | undefined {
  return segments?.find(({ findings }) => findings.some(kind => kind !== 'gap'))
}

export function Verdict({ verification: { verdict } }: { verification: VerificationState }) {
  if (verdict === undefined) return null
  return (
    <p class="notice warn" data-testid="verdict">
      Result: {verdict}
    </p>
  )
}

function Result({ verification }: { verification: VerificationState }) {
  switch (verification.kind) {
    case 'none':
      return <p class="notice">Not verified since the inspector started.</p>
    case 'stopped':
      return <p class="notice warn">Not verified. {verification.message}</p>
    case 'running': {
      const { done, total } = verification.progress ?? { done: 0, total: undefined }
      return (
        <p>
          <progress value={done} max={total} aria-label="Verification progress" /> {formatBytes(done)} of{' '}
          {formatBytes(total)}
        </p>
      )
    }
    case 'done':
      return <Report {...verification} />
  }
}

function Report({ report, at }: VerificationState & { kind: 'done' }) {
  const { entries, bytes, findings, throughPageCache } = report
  return (
    <>
      <p class={findings.length === 0 ? 'notice good' : 'notice bad'}>
        {findings.length === 0 ? 'No corruption found' : plural(findings.length, 'finding')}:{' '}
        {plural(entries, 'intact entry', 'intact entries')}, {formatBytes(bytes)} read. Finished at {formatTime(at)}.
      </p>
      {throughPageCache && <p class="dim">Reads used the page cache, which can hide corruption on the device.</p>}
      <ul>
        {findings.map(({ kind, message, segment, offset }) => (
          <li key={`${kind}${segment}${offset}${message}`}>
            <b>{kind}</b>: {message}
          </li>
        ))}
      </ul>
    </>
  )
}
