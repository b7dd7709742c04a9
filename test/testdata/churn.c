// churn MIB allocates MIB MiB, which a thread keeps changing: it writes directly and through the kernel, zeroes and
// discards pages, and remaps, moves, protects and grows mappings. For each input line churn checks every page, and
// prints "ok" and the thread's longest pause since the last line, in microseconds. With a second argument the thread
// only reads the clock. These lines request an action before the check:
//
//	migrate NODE  the system call
//	shuffle       threads move, grow and discard whole areas at once
//	fork          a child shuffles and checks, too, and so does its child
//	child, orphan one prints its PID, and checks when it gets SIGUSR1; nothing is checked now
//	touch         prints how many microseconds some pages take, far from each other; nothing is checked
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { WORDS = 512, PAGE = 4096, AREAS = 8, SOME = 200, MIGRATE = 0x5506 };
static long pages, *areas[AREAS], *want[AREAS], gap, calm;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static long *map(void *at, long n) { return mmap(at, n * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED : 0), -1, 0); }

static void change(int *ends) {
	long a = random() % AREAS, p = random() % (pages - SOME), v = random(), *at = areas[a] + p * WORDS, how = random() % 1000;
	if (how < 800) *at = want[a][p] = how < 100 ? 0 : v;
	else if (how < 900) write(ends[1], &v, 8), read(ends[0], at, 8), want[a][p] = v;
	else if (how < 980) madvise(at, PAGE, MADV_DONTNEED), want[a][p] = *(volatile long *)at * (how % 2);
	else if (how < 990 && a == 0) map(at, SOME), memset(want[a] + p, 0, 8 * SOME);
	else if (how < 995 && a == 1) mprotect(at, SOME * PAGE, PROT_READ), usleep(1000), mprotect(at, SOME * PAGE, PROT_READ | PROT_WRITE);
	else if (how == 999 && a == 2) areas[a] = mremap(areas[a], pages * PAGE, pages * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, map(0, pages));
	else if (how == 998) *(long *)sbrk(PAGE) = v;
}

static long micros(void) {
	struct timespec t;
	return clock_gettime(CLOCK_MONOTONIC, &t), t.tv_sec * 1000000 + t.tv_nsec / 1000;
}

static void *work(void *none) {
	int ends[2];
	pipe(ends);
	for (long last = 0, now;; last = now) {
		usleep(100), now = micros();
		pthread_mutex_lock(&mutex);
		if (last && now - last > gap) gap = now - last;
		if (!calm) change(ends);
		pthread_mutex_unlock(&mutex);
	}
}

static void check(void) {
	for (int a = 0; a < AREAS; a++)
		for (long p = 0; p < pages; p++)
			if (areas[a][p * WORDS] != want[a][p]) exit(printf("page %ld of area %d has %ld, not %ld\n", p, a, areas[a][p * WORDS], want[a][p]));
}

// The kernel puts an area where another thread has just taken one away. Those below 3 are in pieces.
static void *roam(void *number) {
	long a = (long)number, size = pages * PAGE;
	for (int i = 0; i < 50; i++) {
		areas[a] = mremap(areas[a], size, 2 * size, MREMAP_MAYMOVE);
		areas[a] = mremap(areas[a], 2 * size, size - PAGE, 0), want[a][pages - 1] = 0;
		areas[a] = mremap(areas[a], size - PAGE, size, MREMAP_MAYMOVE);
		madvise(areas[a] + i * 4 * WORDS, PAGE, MADV_DONTNEED), want[a][i * 4] = 0;
	}
	return 0;
}

static void shuffle(void) {
	pthread_t t[AREAS];
	map(areas[0] + 3 * WORDS, SOME), memset(want[0] + 3, 0, 8 * SOME);
	mprotect(areas[1] + 5 * WORDS, SOME * PAGE, PROT_READ);
	for (long a = 3; a < AREAS; a++) pthread_create(&t[a], 0, roam, (void *)a);
	for (long a = 3; a < AREAS; a++) pthread_join(t[a], 0);
	check(), mprotect(areas[1] + 5 * WORDS, SOME * PAGE, PROT_READ | PROT_WRITE);
}

static void forks(int depth) {
	int status = 0;
	if (depth && !fork()) forks(depth - 1), exit(0);
	if (shuffle(), wait(&status), status) exit(printf("its child has status %d\n", status));
}

static void child(int orphan) {
	sigset_t set;
	if (fork()) return;
	if (orphan && fork()) exit(0);
	sigemptyset(&set), sigaddset(&set, SIGUSR1), sigprocmask(SIG_BLOCK, &set, 0);
	printf("%d\n", getpid()), sigwaitinfo(&set, 0), check(), exit(puts("its child is ok") < 0);
}

static void touch(void) {
	for (long p = 0, began; p < pages; p += 256) began = micros(), *(volatile long *)&areas[0][p * WORDS], printf("page %ld ", micros() - began);
	puts("");
}

int main(int argc, char **argv) {
	pthread_t t;
	pthread_mutexattr_t robust;
	char line[99];
	setlinebuf(stdout);
	pages = atol(argv[1]) * 256 / AREAS, calm = argc > 2;
	for (int a = 0; a < AREAS; a++) {
		areas[a] = map(0, pages + 1), want[a] = calloc(pages, 8), munmap(areas[a] + pages * WORDS, PAGE);
		for (long p = 0; p < pages; p++) areas[a][p * WORDS] = want[a][p] = p + a + 1;
	}
	// The kernel marks the mutex when its owner exits, and a migration looks like an exit on the source node.
	pthread_mutex_t *held = (void *)((char *)memset(map(0, 2 * SOME), 1, calm ? 0 : 2 * SOME * PAGE) + SOME * PAGE);
	pthread_mutexattr_init(&robust), pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
	pthread_mutex_init(held, &robust), pthread_mutex_lock(held);
	pthread_create(&t, 0, work, 0);
	for (int node; fgets(line, sizeof line, stdin);) {
		if (sscanf(line, "migrate %d", &node) == 1 && syscall(MIGRATE, node)) return printf("migrate: %m\n");
		if (strstr(line, "touch")) {
			touch();
			continue;
		}
		if (calm) usleep(2000);
		pthread_mutex_lock(&mutex);
		if (strstr(line, "shuffle")) shuffle();
		if (strstr(line, "fork")) forks(2);
		if (strstr(line, "child") || strstr(line, "orphan")) child(*line == 'o');
		else if (pthread_mutex_trylock(held) != EBUSY || pthread_tryjoin_np(t, 0) != EBUSY) return puts("a thread seems to have ended");
		else calm ? 0 : check(), printf("ok %ld\n", gap), gap = 0;
		pthread_mutex_unlock(&mutex);
	}
}
