// Adds 2 ms to every sync, like a network disk, and counts the syncs as the size of $SYNC_COUNT_FILE if that is set.
// Loaded with LD_PRELOAD.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <unistd.h>

static void onSync(void) {
  const char *path = getenv("SYNC_COUNT_FILE");
  int fd = path ? open(path, O_WRONLY | O_APPEND | O_CREAT, 0600) : -1;
  if (fd >= 0 && write(fd, ".", 1) == 1) close(fd);
  usleep(2000);
}

#define WRAP(type, name, parameters, arguments, isSync) \
  type name parameters {                                \
    static type(*real) parameters;                      \
    if (!real) real = dlsym(RTLD_NEXT, #name);          \
    if (isSync) onSync();                               \
    return real arguments;                              \
  }
#define IS_DSYNC (fcntl(fd, F_GETFL) & O_DSYNC)

WRAP(int, fsync, (int fd), (fd), 1)
WRAP(int, fdatasync, (int fd), (fd), 1)
WRAP(ssize_t, pwrite64, (int fd, const void *b, size_t n, off64_t o), (fd, b, n, o), IS_DSYNC)
WRAP(ssize_t, pwritev64, (int fd, const struct iovec *v, int n, off64_t o), (fd, v, n, o), IS_DSYNC)
