import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { CreateBucketCommand, HeadBucketCommand, S3Client } from '@aws-sdk/client-s3'
import { vi } from 'vitest'
import { freePort } from '../jetstream/server.js'
import { requireTools } from '../machine.js'
import { tempDirectory } from '../temp-directory.js'

export const bucket = 'backups'
export const credentials = { accessKeyId: 'test-access', secretAccessKey: 'test-secret' }
const { accessKeyId, secretAccessKey } = credentials

const ARGUMENTS = {
  versitygw: (address: string) => ['--access', accessKeyId, '--secret', secretAccessKey, '--port', address, 'posix'],
  minio: (address: string) => ['server', '--quiet', '--address', address],
  rclone: (address: string) => ['serve', 's3', '--auth-key', `${accessKeyId},${secretAccessKey}`, '--addr', address],
}
const MINIO_ENV = {
  MINIO_ROOT_USER: accessKeyId,
  MINIO_ROOT_PASSWORD: secretAccessKey,
  MINIO_BROWSER: 'off',
  MINIO_UPDATE: 'off',
}

/** An S3 server on a loopback port with one bucket. */
export class S3Server {
  port = 0
  readonly #program: keyof typeof ARGUMENTS
  #directory: string | undefined
  #process: ChildProcess | undefined

  constructor(program: keyof typeof ARGUMENTS) {
    this.#program = program
  }

  get endpoint(): string {
    return `http://127.0.0.1:${this.port}`
  }

  async start(): Promise<void> {
    requireTools(this.#program)
    this.#directory ??= tempDirectory('s3')
    this.port ||= await freePort()
    const args = [...ARGUMENTS[this.#program](`127.0.0.1:${this.port}`), this.#directory]
    this.#process = spawn(this.#program, args, { env: { ...process.env, ...MINIO_ENV }, stdio: 'ignore' })
    const client = new S3Client({ endpoint: this.endpoint, region: 'us-east-1', credentials: { ...credentials } })
    const input = { Bucket: bucket }
    await vi.waitFor(
      () => client.send(new HeadBucketCommand(input)).catch(() => client.send(new CreateBucketCommand(input))),
      50_000,
    )
    client.destroy()
  }

  async kill(): Promise<void> {
    if (this.#process?.kill('SIGKILL')) await once(this.#process, 'exit')
  }

  async stop(): Promise<void> {
    await this.kill()
    if (this.#directory !== undefined) rmSync(this.#directory, { recursive: true })
  }
}
