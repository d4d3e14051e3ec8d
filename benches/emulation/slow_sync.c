// A library for LD_PRELOAD that delays each sync. The file that SLOW_SYNC_FILE names holds the delay in milliseconds.

#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int descriptor) {
    const char *path = getenv("SLOW_SYNC_FILE");
    FILE *file = path ? fopen(path, "r") : NULL;
    if (file) {
        unsigned delay_ms;
        if (fscanf(file, "%u", &delay_ms) == 1) {
            usleep(1000 * delay_ms);
        }
        fclose(file);
    }
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }
