/* Makes the disk of a process fail. The file that DISK_STATE names begins with "h" while it hangs, and with "f" while it is full. */

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static char disk_state(void) {
    char state = 0;
    int file = open(getenv("DISK_STATE"), O_RDONLY | O_CLOEXEC);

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

    while ((state = disk_state()) == 'h') {
        usleep(20000);
    }
    if (state == 'f') {
        errno = ENOSPC;
        return -1;
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_or_fail(SYS_fsync, file); }

int fdatasync(int file) { return sync_or_fail(SYS_fdatasync, file); }
