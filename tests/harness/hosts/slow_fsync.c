// A preloaded library that delays fsync and fdatasync. The file DIRECTORY/PID holds the delay in milliseconds.
// It is read again during a delay, so that a hanging disk can recover.
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static long long delay_ms(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d", DIRECTORY, (int)getpid());
    FILE *file = fopen(path, "re");
    if (!file) return 0;
    long long delay;
    if (fscanf(file, "%lld", &delay) != 1) delay = 0;
    fclose(file);
    return delay;
}

static int delayed(long call, int descriptor) {
    for (long long start = now_ms(); now_ms() - start < delay_ms();) usleep(20000);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
