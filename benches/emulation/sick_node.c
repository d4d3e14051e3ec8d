// A library for LD_PRELOAD that makes a node of a store sick. The file that SICKNESS_FILE names is mapped into memory,
// so a script can change the faults while the node runs, and a healthy node pays almost nothing for them.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// `Sickness.encode` in store_clusters.py writes these fields. A negative delay lasts until it is changed.
struct faults {
    int32_t sync_ms;
    int32_t write_ms;
    int32_t clock_seconds;
    // Connections fail if this node has accepted them at the first port, or has opened them to the others.
    int32_t own_port;
    int32_t other_ports[2];
    // The delays apply to the files whose paths contain this text.
    char file[64];
};

static const struct faults *faults = &(static const struct faults){};

[[gnu::constructor]] static void map_faults(void) {
    const char *path = getenv("SICKNESS_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(nullptr, sizeof(struct faults), PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        perror("SICKNESS_FILE");
        abort();
    }
    close(file);
    faults = mapped;
}

static void delay(int descriptor, const volatile int32_t *milliseconds) {
    if (*milliseconds == 0) {
        return;
    }

    // The metadata log is delayed only on request.
    char link[64];
    char path[4096] = {};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) < 0 || !strstr(path, faults->file) ||
        (faults->file[0] == '\0' && strstr(path, "__cluster_metadata"))) {
        return;
    }

    if (*milliseconds > 0) {
        usleep(1000 * *milliseconds);
    }
    while (*milliseconds < 0) {
        usleep(100'000);
    }
}

int fsync(int descriptor) {
    delay(descriptor, &faults->sync_ms);
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    delay(descriptor, &faults->sync_ms);
    return syscall(SYS_fdatasync, descriptor);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t count, off64_t position) {
    delay(descriptor, &faults->write_ms);
    return syscall(SYS_pwrite64, descriptor, bytes, count, position);
}

ssize_t recv(int descriptor, void *bytes, size_t count, int flags) {
    struct sockaddr_in own = {};
    struct sockaddr_in other = {};
    socklen_t size = sizeof own;
    bool has_ports = (faults->own_port || faults->other_ports[0]) &&
                     getsockname(descriptor, (struct sockaddr *)&own, &size) == 0 && own.sin_family == AF_INET &&
                     getpeername(descriptor, (struct sockaddr *)&other, &size) == 0;
    if (has_ports && (ntohs(own.sin_port) == faults->own_port || ntohs(other.sin_port) == faults->other_ports[0] ||
                      ntohs(other.sin_port) == faults->other_ports[1])) {
        errno = ECONNRESET;
        return -1;
    }
    return syscall(SYS_recvfrom, descriptor, bytes, count, flags, nullptr, nullptr);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        time->tv_sec += faults->clock_seconds;
    }
    return result;
}
