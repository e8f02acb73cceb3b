// A library for LD_PRELOAD. The pwrite whose number is STALLED_WRITE creates the file `stalled`, and then takes 3 s.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static atomic_int writes;

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (++writes == atoi(getenv("STALLED_WRITE"))) {
        close(creat("stalled", 0600));
        sleep(3);
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}
