import type { Agent } from 'node:https'
import type { SecureContextOptions } from 'node:tls'
import { reasonOf } from '../../core/errors.js'
import { maxBytesRule } from '../../core/options.js'
import { checkOptions, invalidOption, optionsOf, rules, secret } from '../../core/validate.js'
import { builtin } from '../../util/builtins.js'
import { checkEndpoint, type ForwardOptions, forwardRules } from '../http/forward.js'

/**
 * Options of the transport. pino copies them to a worker thread, which a function, an `Agent` or a `URL` object does not
 * survive. To pass one, call the transport from a transport module of your own.
 *
 * Unlike in `forwardToHttp()`, functions as `url` and `headers` can read many lines at once, because all lines of a
 * `directory` belong to one destination.
 */
export interface PinoTransportOptions
  extends Pick<
    ForwardOptions<string>,
    | 'url'
    | 'headers'
    | 'body'
    | 'check'
    | 'agent'
    | 'compression'
    | 'chunkMaxBytes'
    | 'chunkMaxEntries'
    | 'handlerTimeoutMs'
    | 'retry'
    | 'maxAgeMs'
  > {
  /** Has a buffer for each process. They send each other's leftovers, so a directory belongs to one destination. */
  directory: string
  /**
   * Disk space in bytes for each buffer, and again for its refused lines. At least 256 KiB. Beyond it, the oldest lines go.
   * @defaultValue 268435456 (256 MiB)
   */
  maxBytes?: number | undefined
  /** Milliseconds between requests while there is no backlog. Default: 250. */
  lingerMs?: number | undefined
  /**
   * Milliseconds for which an exit keeps sending. pino limits an exit, so sending ends after 8 s at the latest.
   * @defaultValue 1000
   */
  exitTimeoutMs?: number | undefined
  /**
   * A private CA and a client certificate for an `https:` URL, as the contents of PEM files. `ca` replaces the default
   * CAs, as in `tls.connect()`.
   */
  tls?:
    | {
        ca?: string | Uint8Array | readonly (string | Uint8Array)[] | undefined
        cert?: string | Uint8Array | undefined
        key?: string | Uint8Array | undefined
      }
    | undefined
}

/** Validates the options and fills in the defaults. Nothing may fail later because of an option. */
export function resolveOptions(passed: PinoTransportOptions) {
  // pino and thread-stream add these. An application with `customLevels` gets `levels` without asking for it.
  const { pinoWillSendConfig, $context, levels, dedupe, ...own } = Object(passed)
  const options: PinoTransportOptions = own
  checkOptions('walrus-wal/pino', options, transportRules())
  checkEndpoint(options)

  const { minDelayMs = 0, maxDelayMs = Infinity } = options.retry ?? {}
  if (minDelayMs > maxDelayMs)
    throw invalidOption(
      `Option 'retry.minDelayMs' must not exceed 'retry.maxDelayMs', got ${minDelayMs} and ${maxDelayMs}`,
    )

  const { directory, maxBytes = 256 << 20, lingerMs = 250, exitTimeoutMs = 1000, tls, ...rest } = options
  const origin = typeof rest.url === 'function' ? undefined : new URL(rest.url).origin
  if (tls !== undefined && rest.agent !== undefined)
    throw invalidOption("Options 'tls' and 'agent' exclude each other. Pass the certificates to the agent")
  if (tls !== undefined && origin?.startsWith('http:')) throw invalidOption("Option 'tls' requires an https: URL")

  const forwarding: ForwardOptions<string> = { ...rest, lingerMs, ...(tls && { agent: agentFor(tls) }) }
  return { directory, maxBytes, exitTimeoutMs, origin, forwarding }
}

/** A Buffer reaches the worker as a Uint8Array. */
const pemText = (value: string | Uint8Array) => Buffer.from(value).toString()

/** Node.js silently ignores a `ca` that is not PEM, such as a path. */
const pemRule = secret({
  must: 'be the contents of a PEM file, as a string or bytes',
  isType: value => typeof value === 'string' || ArrayBuffer.isView(value),
  isValid: value => pemText(value as string).includes('-----BEGIN '),
})
const pemsRule = secret({
  must: pemRule.must,
  isType: value => [value].flat().every(pemRule.isType),
  isValid: value => [value].flat().every(pemRule.isValid!),
})

function transportRules() {
  const { url, headers, body, check, agent, compression, ...run } = forwardRules()
  const { chunkMaxBytes, chunkMaxEntries, handlerTimeoutMs, retry, maxAgeMs, lingerMs } = run
  return {
    directory: { ...rules.directory, required: true as const },
    maxBytes: maxBytesRule,
    exitTimeoutMs: rules.waitTimeout,
    tls: optionsOf({ ca: pemsRule, cert: pemRule, key: pemRule }),
    ...{ url, headers, body, check, agent, compression },
    ...{ chunkMaxBytes, chunkMaxEntries, handlerTimeoutMs, retry, maxAgeMs, lingerMs },
  }
}

function agentFor({ ca, cert, key }: NonNullable<PinoTransportOptions['tls']>): Agent {
  if ((cert === undefined) !== (key === undefined))
    throw invalidOption("Options 'tls.cert' and 'tls.key' must be passed together")

  const certificates: SecureContextOptions = {
    ...(ca !== undefined && { ca: [ca].flat().map(each => checkCertificates(pemText(each))) }),
    ...(cert !== undefined && { cert: pemText(cert), key: pemText(key!) }),
  }
  try {
    builtin('tls').createSecureContext(certificates)
  } catch (error) {
    throw invalidOption(`Option 'tls' is not usable: ${reasonOf(error)}`)
  }
  // The options of the global agent include keep-alive, and a proxy from the environment.
  const https = builtin('https')
  return new https.Agent({ ...https.globalAgent.options, ...certificates })
}

/** Node.js silently ignores a damaged certificate in `ca`, and all that follow it. */
function checkCertificates(pem: string): string {
  const blocks = pem.split(/(?=-----BEGIN )/).filter(block => /^-----BEGIN [\w ]*CERTIFICATE-/.test(block))
  if (blocks.length === 0) throw invalidOption("Option 'tls.ca' contains no certificate")

  for (const [i, block] of blocks.entries()) {
    try {
      ;new (builtin('crypto').X509Certificate)(block)
    } catch (error) {
      throw invalidOption(`Certificate ${i + 1} of option 'tls.ca' is damaged: ${reasonOf(error)}`)
    }
  }
  return pem
}
