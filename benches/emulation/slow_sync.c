// A library for LD_PRELOAD: each sync takes a second longer while the file that SLOW_SYNC_FLAG names exists.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int descriptor) {
    const char *flag = getenv("SLOW_SYNC_FLAG");
    if (flag && access(flag, F_OK) == 0) {
        sleep(1);
    }
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }
