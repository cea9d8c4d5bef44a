import { Alert } from '../components.jsx'
import type { State } from '../types.js'
import { Segments } from './segments.jsx'
import { Verify } from './verify.jsx'

/** Takes the place of every view while no follower can read the log. */
export function Unreadable({ state, view }: { state: State; view: string }) {
  return (
    <>
      <Alert>The log cannot be read. {state.reasons.join(' ')}</Alert>
      {view === 'segments' ? <Segments state={state} /> : <Verify state={state} />}
    </>
  )
}
