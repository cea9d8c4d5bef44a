/** File system magic numbers as returned by statfs(2) on Linux. See linux/magic.h. */
export const MAGIC = {
  ext: 0xef53, // ext2, ext3, ext4
  xfs: 0x58465342,
  btrfs: 0x9123683e,
  zfs: 0x2fc12fc1,
  tmpfs: 0x01021994,
  overlayfs: 0x794c7630,
  fuse: 0x65735546,
  nfs: 0x6969,
  smb: 0xff534d42,
} as const
