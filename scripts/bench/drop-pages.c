// Takes all files of a directory out of the page cache, once. The kernel keeps mapped pages, and
// both etcd and LevelDB map their files, so the processes lose these pages first. Needs root and
// Linux 5.10. values-suite.ts compiles and runs it.
//
// drop-pages DIRECTORY PID...

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

// One call of process_madvise takes less than 2 GiB.
enum { STEP_BYTES = 1 << 30 };

static void fail(const char *step) {
  fprintf(stderr, "drop-pages: %s: %s\n", step, strerror(errno));
  exit(1);
}

static void drop_mapped(int pid, const char *directory) {
  char line[8192];
  snprintf(line, sizeof line, "/proc/%d/maps", pid);
  FILE *maps = fopen(line, "r");
  int process = syscall(SYS_pidfd_open, pid, 0);
  if (maps == NULL || process < 0) {
    fail("cannot open a process");
  }
  while (fgets(line, sizeof line, maps) != NULL) {
    unsigned long from, to;
    if (strstr(line, directory) == NULL || sscanf(line, "%lx-%lx", &from, &to) != 2) {
      continue;
    }
    for (; from < to; from += STEP_BYTES) {
      struct iovec range = {(void *)from, to - from < STEP_BYTES ? to - from : STEP_BYTES};
      // ENOMEM means that the process has unmapped the file meanwhile.
      if (syscall(SYS_process_madvise, process, &range, 1, MADV_PAGEOUT, 0) < 0 &&
          errno != ENOMEM) {
        fail("cannot drop mapped pages");
      }
    }
  }
  fclose(maps);
  close(process);
}

static int drop_file(const char *path, const struct stat *status, int kind) {
  int file = kind == FTW_F ? open(path, O_RDONLY) : -1;
  if (file >= 0) {
    posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
    close(file);
  }
  return 0;
}

int main(int count, char **arguments) {
  char *directory = count > 1 ? realpath(arguments[1], NULL) : NULL;
  if (directory == NULL) {
    fail("cannot find the directory");
  }
  for (int at = 2; at < count; at++) {
    drop_mapped(atoi(arguments[at]), directory);
  }
  if (ftw(directory, drop_file, 16) != 0 && errno != ENOENT) {
    fail("cannot list the files");
  }
  return 0;
}
