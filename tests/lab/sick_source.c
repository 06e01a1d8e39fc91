/* A source of users, groups and host names for nsswitch.conf, which behaves like a remote one.

   It knows the user `remote` (uid and gid 4321), who is also in the group `remote-team` (4322), and
   every host below `.sick.test`, at 127.0.0.1. The file `users` or `hosts` in the directory FLAGS
   makes those lookups wait: as long as it exists, or for the seconds in it, after which they fail.
   If a word follows the seconds, they succeed instead. The file `revoked` takes `remote` out of
   `remote-team`. */

#include <errno.h>
#include <grp.h>
#include <netdb.h>
#include <nss.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { REMOTE = 4321, TEAM = 4322, STEPS_A_SECOND = 50 };

/* Returns whether the server has answered. */
static int await_server(const char *flag, int *error) {
    for (int step = 0;; step++) {
        FILE *file = fopen(flag, "re");
        if (!file) return 1;
        double seconds;
        char word;
        int fields = fscanf(file, "%lf %c", &seconds, &word);
        fclose(file);
        if (fields > 0 && step >= seconds * STEPS_A_SECOND) {
            if (fields == 2) return 1;
            *error = EAGAIN;
            return 0;
        }
        usleep(1000000 / STEPS_A_SECOND);
    }
}

static enum nss_status user(int is_known, struct passwd *found, int *error) {
    if (!await_server(FLAGS "/users", error)) return NSS_STATUS_UNAVAIL;
    if (!is_known) return NSS_STATUS_NOTFOUND;
    *found = (struct passwd){"remote", "x", REMOTE, REMOTE, "", "/home/remote", "/bin/sh"};
    return NSS_STATUS_SUCCESS;
}

static enum nss_status group(gid_t gid, struct group *found, int *error) {
    static char *members[] = {NULL};
    if (!await_server(FLAGS "/users", error)) return NSS_STATUS_UNAVAIL;
    if (gid != REMOTE && gid != TEAM) return NSS_STATUS_NOTFOUND;
    *found = (struct group){gid == TEAM ? "remote-team" : "remote", "x", gid, members};
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_sick_getpwnam_r(
    const char *name, struct passwd *found, char *buffer, size_t size, int *error) {
    return user(!strcmp(name, "remote"), found, error);
}

enum nss_status _nss_sick_getpwuid_r(
    uid_t uid, struct passwd *found, char *buffer, size_t size, int *error) {
    return user(uid == REMOTE, found, error);
}

enum nss_status _nss_sick_getgrnam_r(
    const char *name, struct group *found, char *buffer, size_t size, int *error) {
    return group(!strcmp(name, "remote-team") ? TEAM : !strcmp(name, "remote") ? REMOTE : 0, found, error);
}

enum nss_status _nss_sick_getgrgid_r(
    gid_t gid, struct group *found, char *buffer, size_t size, int *error) {
    return group(gid, found, error);
}

enum nss_status _nss_sick_initgroups_dyn(
    const char *name, gid_t own, long *used, long *room, gid_t **groups, long limit, int *error) {
    if (!await_server(FLAGS "/users", error)) return NSS_STATUS_UNAVAIL;
    if (strcmp(name, "remote")) return NSS_STATUS_NOTFOUND;
    if (!access(FLAGS "/revoked", F_OK)) return NSS_STATUS_SUCCESS;
    if (*used == *room) *groups = realloc(*groups, ++*room * sizeof **groups);
    (*groups)[(*used)++] = TEAM;
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_sick_gethostbyname2_r(
    const char *name, int family, struct hostent *found, char *buffer, size_t size, int *error,
    int *host_error) {
    static char loopback[] = {127, 0, 0, 1}, *addresses[] = {loopback, NULL}, *aliases[] = {NULL};
    *host_error = TRY_AGAIN;
    if (family == AF_INET && !await_server(FLAGS "/hosts", error)) return NSS_STATUS_TRYAGAIN;
    *host_error = HOST_NOT_FOUND;
    if (family != AF_INET || !strstr(name, ".sick.test")) return NSS_STATUS_NOTFOUND;
    *found = (struct hostent){"sick.test", aliases, AF_INET, sizeof loopback, addresses};
    return NSS_STATUS_SUCCESS;
}
