// unusual FILE STEP... maps two pages of a file and takes steps that userfaultfd does not report. Each step prints its result.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

struct memory {
	pthread_mutex_t mutex;
	unsigned word, inherits;
};

static int error(long result) { return result < 0 ? errno : 0; }

static int take(struct memory *m, const char *step) {
	if (!strcmp(step, "init")) {
		pthread_mutexattr_t a;
		pthread_mutexattr_init(&a);
		pthread_mutexattr_setpshared(&a, PTHREAD_PROCESS_SHARED);
		pthread_mutexattr_setrobust(&a, PTHREAD_MUTEX_ROBUST);
		return pthread_mutex_init(&m->mutex, &a);
	}
	if (!strcmp(step, "lock")) return pthread_mutex_lock(&m->mutex);
	if (!strcmp(step, "try")) return pthread_mutex_timedlock(&m->mutex, &(struct timespec){time(0) + 5});
	if (!strcmp(step, "waitv")) {
		struct futex_waitv w = {.uaddr = (unsigned long)&m->word, .flags = FUTEX_32};
		return error(syscall(SYS_futex_waitv, &w, 1, 0, 0, 0));
	}
	if (!strcmp(step, "wake")) return m->word++, error(syscall(SYS_futex, &m->word, FUTEX_WAKE, 1));
	if (!strcmp(step, "inherit")) return error(syscall(SYS_futex, &m->inherits, FUTEX_LOCK_PI, 0, 0));
	if (!strcmp(step, "remove")) return error(madvise(m, 4096, MADV_REMOVE));
	if (!strcmp(step, "remap")) return error(remap_file_pages(m, 4096, 0, 1, 0));
	return getchar(), 0;
}

int main(int argc, char **argv) {
	struct memory *m = mmap(0, 8192, PROT_READ | PROT_WRITE, MAP_SHARED, open(argv[1], O_RDWR), 0);
	for (int i = 2; i < argc; i++) {
		int e = take(m, argv[i]);
		dprintf(1, "%s\n", e ? strerrorname_np(e) : "ok");
	}
}
