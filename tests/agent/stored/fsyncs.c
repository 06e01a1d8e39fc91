/* Preloaded into an agent, so that SQLite's calls are covered too.
 *
 * Each fsync and fdatasync is recorded in FLAGS/fsyncs. It waits while FLAGS/hang exists, and fails
 * while FLAGS/EIO or FLAGS/ENOSPC exists, with that error.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static void record(const char *stage, int fd) {
    char link[32], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int length = readlink(link, path, sizeof path);
    int log = open(FLAGS "/fsyncs", O_WRONLY | O_APPEND | O_CLOEXEC);
    dprintf(log, "%s %.*s\n", stage, length < 0 ? 0 : length, path);
    close(log);
}

static int injected_error(void) {
    if (access(FLAGS "/EIO", F_OK) == 0)
        return EIO;
    return access(FLAGS "/ENOSPC", F_OK) == 0 ? ENOSPC : 0;
}

static int observed(long call, int fd) {
    record("began", fd);
    while (access(FLAGS "/hang", F_OK) == 0)
        usleep(5000);
    int error = injected_error();
    if (!error && syscall(call, fd))
        error = errno;
    record(error ? "failed" : "done", fd);
    errno = error;
    return error ? -1 : 0;
}

int fsync(int fd) { return observed(SYS_fsync, fd); }

int fdatasync(int fd) { return observed(SYS_fdatasync, fd); }
