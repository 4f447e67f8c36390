/* Changes what the kernel does for a process. It always refuses TCP_RTO_MAX_MS, which came with Linux 6.15.
 * These variables control the rest:
 *
 * LAB_DISK        names a file that begins with "H" while the disk hangs, and with "F" while it is full.
 * LAB_NO_BBR      refuses BBR, which most nodes do not load.
 * LAB_HUGE_PAGES  gives the heap transparent huge pages, as the setting `always` does. */

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define RTO_MAX_OPTION 44

static char disk_state(void) {
    char state = 0;
    int file = open(getenv("LAB_DISK"), O_RDONLY | O_CLOEXEC);

    if (file >= 0) {
        if (read(file, &state, 1) != 1) {
            state = 0;
        }
        close(file);
    }
    return state;
}

static int sync_or_fail(long call, int file) {
    char state;

    while ((state = disk_state()) == 'H') {
        usleep(20000);
    }
    if (state == 'F') {
        errno = ENOSPC;
        return -1;
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_or_fail(SYS_fsync, file); }

int fdatasync(int file) { return sync_or_fail(SYS_fdatasync, file); }

int setsockopt(int socket, int level, int option, const void *value, socklen_t length) {
    if (level == IPPROTO_TCP) {
        int is_bbr = option == TCP_CONGESTION && length >= 3 && memcmp(value, "bbr", 3) == 0;

        if ((is_bbr && getenv("LAB_NO_BBR")) || option == RTO_MAX_OPTION) {
            errno = is_bbr ? ENOENT : ENOPROTOOPT;
            return -1;
        }
    }
    return syscall(SYS_setsockopt, socket, level, option, value, length);
}

void *mmap(void *hint, size_t length, int protection, int flags, int file, off_t offset) {
    long address = syscall(SYS_mmap, hint, length, protection, flags, file, offset);

    if (address != -1 && (flags & MAP_ANONYMOUS) && getenv("LAB_HUGE_PAGES")) {
        madvise((void *)address, length, MADV_HUGEPAGE);
    }
    return (void *)address;
}
