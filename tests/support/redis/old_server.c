// Lets a Redis server report an uptime of a minute from its start, so that a test need not wait for its grace.
//
// The server reads its start time with time(2) before it waits for its first event.
#define _GNU_SOURCE
#include <signal.h>
#include <stddef.h>
#include <sys/epoll.h>
#include <time.h>

static int has_started;

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    time_t seconds = now.tv_sec - (has_started ? 0 : 60);
    if (result) *result = seconds;
    return seconds;
}

int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout) {
    has_started = 1;
    return epoll_pwait(epoll, events, most, timeout, NULL);
}
