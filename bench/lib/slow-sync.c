// Adds 2 ms to every sync, like a network disk. Loaded with LD_PRELOAD.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/uio.h>
#include <unistd.h>

#define WRAP(type, name, parameters, arguments, isSync) \
  type name parameters {                                \
    static type(*real) parameters;                      \
    if (!real) real = dlsym(RTLD_NEXT, #name);          \
    if (isSync) usleep(2000);                           \
    return real arguments;                              \
  }
#define IS_DSYNC (fcntl(fd, F_GETFL) & O_DSYNC)

WRAP(int, fsync, (int fd), (fd), 1)
WRAP(int, fdatasync, (int fd), (fd), 1)
WRAP(ssize_t, pwrite64, (int fd, const void *b, size_t n, off64_t o), (fd, b, n, o), IS_DSYNC)
WRAP(ssize_t, pwritev64, (int fd, const struct iovec *v, int n, off64_t o), (fd, v, n, o), IS_DSYNC)
