/* changing executes one command for each byte of its input, and answers each with a line. */
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

enum { LARGE = 16 << 20, SOCKET = 3 };

static void *rest(void *p) { for (;;) pause(); return p; }

static char *map(long at, long size) {
	return mmap((void *)at, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0);
}

static int pass(int fd) {
	char room[CMSG_SPACE(sizeof fd)] = {0};
	struct iovec data = {"x", 1};
	struct msghdr m = {.msg_iov = &data, .msg_iovlen = 1, .msg_control = room, .msg_controllen = sizeof room};
	*CMSG_FIRSTHDR(&m) = (struct cmsghdr){CMSG_LEN(sizeof fd), SOL_SOCKET, SCM_RIGHTS};
	memcpy(CMSG_DATA(CMSG_FIRSTHDR(&m)), &fd, sizeof fd);
	return sendmsg(SOCKET, &m, 0) != 1;
}

int main(void) {
	/* The first area is where a restore would like to have its workshop. */
	char *dense = map(1L << 44, LARGE), *sparse = map(1L << 43, LARGE), c;
	close_range(SOCKET + 1, ~0U, 0);
	int event = eventfd(0, 0);
	pthread_t thread;
	memset(dense, 7, LARGE), sparse[LARGE / 2] = 9;
	for (int i = 0; i < 40; i++) pthread_create(&thread, 0, rest, 0);
	while (read(0, &c, 1) == 1) {
		int failed = 0;
		switch (c) {
		case 'a': failed = madvise(dense, LARGE, MADV_DONTFORK) || mlock2(sparse, LARGE, MLOCK_ONFAULT); break;
		case 'c': failed = close(SOCKET); break;
		case 'p': failed = pass(event); break;
		case 'v': failed = dense[0] != 7 || dense[LARGE - 1] != 7 || sparse[LARGE / 2] != 9 || sparse[0]; break;
		}
		dprintf(1, failed ? "failed\n" : "ok\n");
	}
}
