// churn MIB has so much memory, and a thread that keeps changing it in every way: writes by itself and by the kernel, zeros,
// discarded pages, areas that are mapped anew, moved, protected and grown. For each line that it reads it checks each page,
// and prints "ok" and the longest gap in microseconds that the thread has seen since the last line. With a second argument the
// thread only looks at the clock.
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { WORDS = 512, PAGE = 4096, AREAS = 8, SOME = 200 };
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

static void *work(void *none) {
	struct timespec t;
	int ends[2];
	pipe(ends);
	for (long last = 0, now;; last = now) {
		usleep(100), clock_gettime(CLOCK_MONOTONIC, &t), now = t.tv_sec * 1000000 + t.tv_nsec / 1000;
		pthread_mutex_lock(&mutex);
		if (last && now - last > gap) gap = now - last;
		if (!calm) change(ends);
		pthread_mutex_unlock(&mutex);
	}
}

int main(int argc, char **argv) {
	pthread_t t;
	setlinebuf(stdout);
	pages = atol(argv[1]) * 256 / AREAS, calm = argc > 2;
	for (int a = 0; a < AREAS; a++) {
		areas[a] = map(0, pages + 1), want[a] = calloc(pages, 8), munmap(areas[a] + pages * WORDS, PAGE);
		for (long p = 0; p < pages; p++) areas[a][p * WORDS] = want[a][p] = p + a + 1;
	}
	pthread_create(&t, 0, work, 0);
	while (getchar() != EOF) {
		if (calm) {
			usleep(2000), printf("ok %ld\n", gap), gap = 0;
			continue;
		}
		pthread_mutex_lock(&mutex);
		for (int a = 0; a < AREAS; a++)
			for (long p = 0; p < pages; p++)
				if (areas[a][p * WORDS] != want[a][p]) return printf("page %ld of area %d has %ld, not %ld\n", p, a, areas[a][p * WORDS], want[a][p]);
		printf("ok %ld\n", gap), gap = 0;
		pthread_mutex_unlock(&mutex);
	}
}
