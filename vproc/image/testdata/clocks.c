// clocks checks the functions of the vDSO in several threads at once. It answers each line of its input with "ok", and
// exits with a message when a result is wrong.
#define _GNU_SOURCE
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#define CHECK(x) ((x) || (printf("line %d: %s\n", __LINE__, #x), exit(1), 0))

static volatile long rounds[3];
static volatile int held, hold;
static char *vdso;

static long now(int clock) {
	struct timespec t;
	CHECK(clock_gettime(clock, &t) == 0);
	return t.tv_sec * 1000000000 + t.tv_nsec;
}

static void compare(void) {
	struct timespec before, after, step;
	struct timeval day;
	syscall(SYS_clock_gettime, CLOCK_REALTIME, &before);
	long fine = now(CLOCK_REALTIME) / 1000000000, coarse = time(0);
	gettimeofday(&day, 0);
	syscall(SYS_clock_gettime, CLOCK_REALTIME, &after);
	CHECK(before.tv_sec <= fine && fine <= day.tv_sec && day.tv_sec <= after.tv_sec);
	CHECK(before.tv_sec - 1 <= coarse && coarse <= after.tv_sec);
	CHECK(clock_getres(CLOCK_MONOTONIC_COARSE, &step) == 0 && step.tv_nsec > 0 && sched_getcpu() >= 0);
}

// spin spends nearly all its time in the vDSO.
static void *spin(void *arg) {
	int clock = arg ? CLOCK_REALTIME_COARSE : CLOCK_MONOTONIC;
	for (long last = 1, t;; last = t, rounds[!!arg]++) CHECK((t = now(clock)) >= last - (arg ? 60000000000 : 0) && t > 0);
}

// nap is nearly always interrupted in a sleep, which must not end early.
static void *nap(void *arg) {
	for (;; rounds[2]++) {
		long began = now(CLOCK_MONOTONIC);
		CHECK(poll(0, 0, 30) == 0 && now(CLOCK_MONOTONIC) - began >= 29000000);
	}
}

// stay blocks while it has interrupted the vDSO.
static void stay(int signal, siginfo_t *info, void *context) {
	char *at = (char *)((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
	for (held = at > vdso && at < vdso + 8192; held && hold;) poll(0, 0, 1);
	held = 0;
}

int main(void) {
	pthread_t fine, other;
	char line[256];
	long used = 0;
	int status;
	setbuf(stdout, 0), closefrom(3);
	sigaction(SIGUSR1, &(struct sigaction){.sa_sigaction = stay, .sa_flags = SA_SIGINFO}, 0);
	pthread_create(&fine, 0, spin, 0), pthread_create(&other, 0, spin, line), pthread_create(&other, 0, nap, 0);
	for (; fgets(line, sizeof line, stdin); puts("ok")) {
		if ((hold = *line == 'h')) { // leave a thread in the handler
			FILE *maps = fopen("/proc/self/maps", "r");
			for (int end = 0; !end && fgets(line, sizeof line, maps);) sscanf(line, "%p-%*s %*s %*s %*s %*s [vdso]%n", &vdso, &end);
			for (fclose(maps); !held; poll(0, 0, 5)) if (!held) pthread_kill(fine, SIGUSR1);
			continue;
		}
		for (int i = 0; i < 3; i++)
			for (long seen = rounds[i]; rounds[i] == seen;) poll(0, 0, 1);
		compare();
		CHECK(now(CLOCK_PROCESS_CPUTIME_ID) >= used);
		used = now(CLOCK_PROCESS_CPUTIME_ID);
		if (!fork()) compare(), _exit(0);
		CHECK(wait(&status) > 0 && status == 0);
	}
}
