import { expect, it } from 'vitest'
import { WalError } from '../../src/index.js'
import { readProjectFile } from '../helpers/project-files.js'

it('documents every error code under the heading that its messages link to', () => {
  const union = /type WalErrorCode =(.*?)\n\n/s.exec(readProjectFile('src/common/errors.ts'))![1]!
  const codes = union.match(/WAL_\w+/g)!
  const page = /walrus-wal\/(\S+)#wal_closed$/.exec(new WalError('WAL_CLOSED', 'Closed').message)![1]!
  expect(
    readProjectFile(page)
      .match(/(?<=^### )WAL_\w+$/gm)
      ?.sort(),
  ).toEqual(codes.sort())
})
