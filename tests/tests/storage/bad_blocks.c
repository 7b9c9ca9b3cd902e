// Preloaded into bruit: reads of one block fail with EIO while the file $BAD_BLOCK holds its inode and offset.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_bad(int fd, off64_t start, size_t len) {
    FILE *file = fopen(getenv("BAD_BLOCK"), "r");
    if (!file) return 0;
    unsigned long inode;
    long block;
    int fields = fscanf(file, "%lu %ld", &inode, &block);
    fclose(file);

    struct stat status;
    if (fields != 2 || fstat(fd, &status) || status.st_ino != inode) return 0;
    return start < block + 4096 && block < start + (off64_t)len;
}

ssize_t pread64(int fd, void *buffer, size_t len, off64_t start) {
    if (is_bad(fd, start, len)) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, fd, buffer, len, start);
}
