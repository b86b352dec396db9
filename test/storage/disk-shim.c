/*
 * Simulates disk failures for a test process that preloads this library (LD_PRELOAD). Test only.
 *
 * SHIM_LEDGER=file  After each successful sync, appends a line "<size> <position> <path>" to this
 *                   file: the synced size of the file at this path, and how far the caller has
 *                   written it. To simulate a power failure, a test removes later bytes.
 * SHIM_FAIL=file    While this file exists, fsync and fdatasync of all files fail with EIO.
 * SHIM_SLOW=file    While this file exists, each sync takes longer: by the milliseconds in the
 *                   file, or by a second.
 * SHIM_BAD=suffix   Reads at a position of a file fail with EIO while a file exists whose path is
 *                   that of the file with this suffix.
 * SHIM_KILL=n       Kills the process instead of its n-th sync.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

typedef int (*sync_call)(int);

static void note(int fd) {
  const char *ledger = getenv("SHIM_LEDGER");
  char link[64], path[4096], line[4200];
  struct stat status;
  if (ledger == NULL || fstat(fd, &status) != 0 || !S_ISREG(status.st_mode)) return;
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(link, path, sizeof path - 1);
  if (length < 0) return;
  path[length] = '\0';
  long long size = status.st_size, position = lseek(fd, 0, SEEK_CUR);
  int count = snprintf(line, sizeof line, "%lld %lld %s\n", size, position, path);
  int out = open(ledger, O_WRONLY | O_CREAT | O_APPEND, 0600);
  if (out < 0) return;
  if (write(out, line, (size_t)count) != count) abort();
  close(out);
}

static int checked(const char *name, int fd) {
  const char *fail = getenv("SHIM_FAIL");
  if (fail != NULL && access(fail, F_OK) == 0) {
    errno = EIO;
    return -1;
  }
  const char *slow = getenv("SHIM_SLOW");
  FILE *delay = slow == NULL ? NULL : fopen(slow, "r");
  if (delay != NULL) {
    int ms = 0;
    if (fscanf(delay, "%d", &ms) != 1) ms = 1000;
    fclose(delay);
    usleep(1000 * ms);
  }
  static int syncs = 0;
  const char *last = getenv("SHIM_KILL");
  if (last != NULL && __sync_add_and_fetch(&syncs, 1) >= atoi(last)) {
    kill(getpid(), SIGKILL);
    for (;;) pause();
  }
  sync_call real = (sync_call)dlsym(RTLD_NEXT, name);
  int result = real(fd);
  if (result == 0) note(fd);
  return result;
}

int fsync(int fd) { return checked("fsync", fd); }
int fdatasync(int fd) { return checked("fdatasync", fd); }

static int is_bad(int fd) {
  const char *suffix = getenv("SHIM_BAD");
  char link[64], path[4096];
  if (suffix == NULL) return 0;
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(link, path, sizeof path - strlen(suffix) - 1);
  if (length < 0) return 0;
  strcpy(path + length, suffix);
  return access(path, F_OK) == 0;
}

ssize_t pread64(int fd, void *target, size_t count, off64_t position) {
  if (is_bad(fd)) {
    errno = EIO;
    return -1;
  }
  ssize_t (*real)(int, void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pread64");
  return real(fd, target, count, position);
}
