/* Preloaded into an agent, so that SQLite's calls are covered too.
 *
 * Each fsync and fdatasync is recorded in FLAGS/fsyncs. It waits while FLAGS/hang exists, and fails
 * while FLAGS/fail exists.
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

static int observed(long call, int fd) {
    record("began", fd);
    while (access(FLAGS "/hang", F_OK) == 0)
        usleep(5000);
    int error = access(FLAGS "/fail", F_OK) == 0 ? EIO : syscall(call, fd) ? errno : 0;
    record(error ? "failed" : "done", fd);
    errno = error;
    return error ? -1 : 0;
}

int fsync(int fd) { return observed(SYS_fsync, fd); }

int fdatasync(int fd) { return observed(SYS_fdatasync, fd); }
