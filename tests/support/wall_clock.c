/* A library for LD_PRELOAD that adds WALL_CLOCK_SHIFT seconds to the wall clock. Other clocks and timers stay true.
   The symbolic link WALL_CLOCK_LINK may name that number instead, so that it can change. WALL_CLOCK_HOST replaces the
   name of the host. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

static long shift;
static char link_path[4096];

/* Runs before the program, which may overwrite its environment. */
__attribute__((constructor)) static void read_shift(void) {
    const char *seconds = getenv("WALL_CLOCK_SHIFT");
    shift = seconds ? atol(seconds) : 0;
    const char *link = getenv("WALL_CLOCK_LINK");
    snprintf(link_path, sizeof link_path, "%s", link ? link : "");
}

static long current_shift(void) {
    char seconds[32] = {0};
    return link_path[0] && readlink(link_path, seconds, sizeof seconds - 1) > 0 ? atol(seconds) : shift;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        now->tv_sec += current_shift();
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = syscall(SYS_gettimeofday, now, zone);
    if (result == 0)
        now->tv_sec += current_shift();
    return result;
}

time_t time(time_t *copy) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (copy)
        *copy = now.tv_sec;
    return now.tv_sec;
}

int gethostname(char *name, size_t size) {
    struct utsname system;
    if (uname(&system) != 0)
        return -1;
    const char *other = getenv("WALL_CLOCK_HOST");
    snprintf(name, size, "%s", other ? other : system.nodename);
    return 0;
}
