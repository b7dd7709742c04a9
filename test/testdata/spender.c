// spender [LIMIT] consumes CPU time, and exits with a message if any measure of that time decreases. For each input
// line it works for that many tenths of a second, and prints its CPU time in ms according to getrusage, times, and the
// clocks of the process and its main thread. For "child" a new child prints them. After "thread" another thread reads
// the clocks continuously. LIMIT is its soft RLIMIT_CPU.
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static long now(clockid_t clock) {
	struct timespec t;
	if (clock_gettime(clock, &t) || t.tv_nsec >= 1000000000) printf("clock %d fails\n", clock), exit(1);
	return t.tv_sec * 1000000 + t.tv_nsec / 1000;
}

static long onward(const char *what, long *last, long is) {
	if (is < *last) printf("%s goes back from %ld to %ld\n", what, *last, is), exit(1);
	return *last = is;
}

static void *ask(void *arg) {
	clockid_t own;
	pthread_getcpuclockid(pthread_self(), &own);
	for (long thread = 0, process = 0;;) {
		onward("the clock of a thread", &thread, now(CLOCK_THREAD_CPUTIME_ID));
		onward("the same by its id", &thread, now(own));
		onward("the clock of the process", &process, now(CLOCK_PROCESS_CPUTIME_ID));
	}
}

int main(int argc, char **argv) {
	long last[6] = {0};
	char line[16];
	pthread_t t;
	setlinebuf(stdout);
	if (argc > 1) setrlimit(RLIMIT_CPU, &(struct rlimit){atoi(argv[1]), atoi(argv[1]) + 5});
	while (fgets(line, sizeof line, stdin)) {
		struct rusage r;
		struct tms ticks;
		if (!strcmp(line, "thread\n")) pthread_create(&t, 0, ask, 0);
		if (!strcmp(line, "child\n")) {
			if (fork()) { wait(0); continue; }
			memset(last, 0, sizeof last);
		}
		for (long end = now(CLOCK_THREAD_CPUTIME_ID) + atoi(line) * 100000; now(CLOCK_THREAD_CPUTIME_ID) < end;) {}
		getrusage(RUSAGE_SELF, &r);
		onward("the result of times", last + 5, times(&ticks));
		printf("%ld %ld %ld %ld\n",
		       (onward("user time", last, r.ru_utime.tv_sec * 1000000 + r.ru_utime.tv_usec) +
			onward("system time", last + 1, r.ru_stime.tv_sec * 1000000 + r.ru_stime.tv_usec)) / 1000,
		       onward("times", last + 2, ticks.tms_utime + ticks.tms_stime) * 10,
		       onward("its clock", last + 3, now(CLOCK_PROCESS_CPUTIME_ID)) / 1000,
		       onward("that of its main thread", last + 4, now(CLOCK_THREAD_CPUTIME_ID)) / 1000);
		if (!strcmp(line, "child\n")) _exit(0);
	}
}
