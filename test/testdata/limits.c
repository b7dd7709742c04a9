// limits SECONDS has a thread wait for SECONDS in each system call with a relative timeout. It fails if a call returns
// early or with another result, or changes a register that the kernel preserves.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>

static long seconds;

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

static void *await(void *way) {
	struct timespec limit = {seconds}, left;
	struct epoll_event e;
	long none = 0, ms = 1000 * seconds, l = (long)&limit, epoll = epoll_create1(0);
	long calls[][7] = {
		// the result, the number, five arguments
		{0, SYS_nanosleep, l}, {0, SYS_nanosleep, l, (long)&left}, {0, SYS_clock_nanosleep, CLOCK_MONOTONIC, 0, l},
		{0, SYS_poll, 0, 0, ms}, {0, SYS_ppoll, 0, 0, l}, {0, SYS_select, 0, 0, 0, 0, l}, {0, SYS_pselect6, 0, 0, 0, 0, l},
		{0, SYS_epoll_wait, epoll, (long)&e, 1, ms}, {0, SYS_epoll_pwait2, epoll, (long)&e, 1, l},
		{-ETIMEDOUT, SYS_futex, (long)&none, FUTEX_WAIT_PRIVATE, 0, l}, {-EAGAIN, SYS_rt_sigtimedwait, (long)&none, 0, l, 8},
	}, *c = calls[(long)way];
	double began = now();
	long result = c[1], di = c[2], si = c[3], dx = c[4];
	register long r10 asm("r10") = c[5], r8 asm("r8") = c[6], r9 asm("r9") = 0;
	asm volatile("syscall" : "+a"(result), "+D"(di), "+S"(si), "+d"(dx), "+r"(r10), "+r"(r8), "+r"(r9) : : "rcx", "r11", "memory");
	int kept = di == c[2] && si == c[3] && dx == c[4] && r10 == c[5] && r8 == c[6];
	if (result != c[0] || !kept || now() - began < seconds - 0.01) {
		printf("call %ld says %ld after %.3f s; registers kept: %d\n", c[1], result, now() - began, kept);
		exit(1);
	}
	return 0;
}

int main(int argc, char **argv) {
	pthread_t threads[11];
	setlinebuf(stdout);
	seconds = atoi(argv[1]);
	for (long i = 0; i < 11; i++) pthread_create(threads + i, 0, await, (void *)i);
	for (int i = 0; i < 11; i++) pthread_join(threads[i], 0);
	puts("on time");
	getchar();
}
