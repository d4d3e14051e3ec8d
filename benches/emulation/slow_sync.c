// A library for LD_PRELOAD that delays each sync. The file that SLOW_SYNC_FILE names holds the delay in milliseconds.
// Each sync also appends one byte to the file that SYNC_COUNT_FILE names, so the size of that file counts the syncs.

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void count_sync(void) {
    const char *path = getenv("SYNC_COUNT_FILE");
    if (!path) {
        return;
    }

    // A sync that is not counted would make the result look better than it is.
    int file = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (file < 0 || write(file, "s", 1) != 1) {
        perror(path);
        abort();
    }
    close(file);
}

static int sync_slowly(long call, int descriptor) {
    count_sync();

    const char *path = getenv("SLOW_SYNC_FILE");
    FILE *file = path ? fopen(path, "r") : nullptr;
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
