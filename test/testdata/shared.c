// shared make BYTES [MODE]: prints the identifier of a new segment.
// shared OBJECT STEP...: takes steps with a segment, or with a file if OBJECT is a path. See step().
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/shm.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096 };

// The first page, for the steps that synchronise.
struct first {
	long words[32], counter, turn;
	pthread_mutex_t mutex;
	pthread_cond_t changed;
	pthread_barrier_t barrier;
	sem_t sem[2];
};

static const char *object;
static char **next;
static char *memory;
static size_t size;
static int id, fd = -1, racers;
static sigjmp_buf faulted;

#define WORD(at) (*(volatile long *)(memory + (at)))
#define FIRST ((struct first *)memory)

static long number(void) { return strtol(*next++, NULL, 0); }
static void fault(int signal) { siglongjmp(faulted, signal); }

static void must(int ok, const char *what) {
	if (!ok) {
		printf("%s: %s\n", what, strerrorname_np(errno));
		exit(1);
	}
}

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1e6 + t.tv_nsec / 1e3;
}

static int compare(const void *a, const void *b) { return (*(double *)a > *(double *)b) - (*(double *)a < *(double *)b); }

static void median(double *times, long n) {
	qsort(times, n, sizeof *times, compare);
	printf("%.1f\n", times[n / 2]);
}

static void attach(int readonly) {
	struct shmid_ds d;
	struct stat st;
	if (*object == '/') {
		must((fd = open(object, readonly ? O_RDONLY : O_RDWR)) >= 0 && !fstat(fd, &st), "open");
		memory = mmap(NULL, size = st.st_size, PROT_READ | (readonly ? 0 : PROT_WRITE), MAP_SHARED, fd, 0);
	} else {
		memory = shmat(id, NULL, readonly ? SHM_RDONLY : 0);
		size = memory == MAP_FAILED || shmctl(id, IPC_STAT, &d) ? 0 : d.shm_segsz;
	}
	must(memory != MAP_FAILED, "attach");
}

static void init(int parties) {
	pthread_mutexattr_t m;
	pthread_condattr_t c;
	pthread_barrierattr_t b;
	pthread_mutexattr_init(&m), pthread_mutexattr_setpshared(&m, 1), pthread_mutex_init(&FIRST->mutex, &m);
	pthread_condattr_init(&c), pthread_condattr_setpshared(&c, 1), pthread_cond_init(&FIRST->changed, &c);
	pthread_barrierattr_init(&b), pthread_barrierattr_setpshared(&b, 1), pthread_barrier_init(&FIRST->barrier, &b, parties);
	sem_init(&FIRST->sem[0], 1, 0), sem_init(&FIRST->sem[1], 1, 0);
}

static void tell(const char *what, long result) { printf("%s: %s\n", what, result == -1 ? strerrorname_np(errno) : "ok"); }

static void count(const char *when) {
	struct shmid_ds d;
	if (shmctl(id, IPC_STAT, &d))
		tell(when, -1);
	else
		printf("%s: %ld attached, mode %o\n", when, d.shm_nattch, d.shm_perm.mode);
}

static void *visit(void *unused) {
	for (int i = 0; i < 3; i++) {
		long *at = shmat(id, NULL, 0);
		must(at != MAP_FAILED, "shmat");
		__sync_fetch_and_add(at, 1);
		must(!shmdt(at), "shmdt");
	}
	return NULL;
}

// calls prints what shmat(2) and shmdt(2) do with a segment of three pages, less some bytes, and removes that.
static void calls(void) {
	struct shmid_ds d;
	pthread_t threads[4];
	char *free = mmap(NULL, 8 * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), *a, *b;
	tell("over a mapping", (long)shmat(id, free, 0));
	printf("remap: %d\n", shmat(id, free + PAGE, SHM_REMAP) == free + PAGE);
	tell("detach within", shmdt(free + 2 * PAGE)), tell("detach before", shmdt(free));
	tell("detach", shmdt(free + PAGE)), tell("detach again", shmdt(free + PAGE));
	munmap(free, 8 * PAGE);
	tell("not aligned", (long)shmat(id, free + 1, 0));
	tell("remap anywhere", (long)shmat(id, NULL, SHM_REMAP));
	tell("in the kernel", (long)shmat(id, (void *)-(long)PAGE, 0));
	tell("no such segment", (long)shmat(id ^ 0x4000, NULL, 0));
	tell("no such node", (long)shmat(id | 0x70000000, NULL, 0));
	tell("to execute", (long)shmat(id, NULL, SHM_EXEC));
	count("at first");
	printf("rounded: %d\n", (a = shmat(id, free + 1, SHM_RND)) == free);
	must((b = shmat(id, NULL, SHM_RDONLY)) != MAP_FAILED, "shmat");
	a[3 * PAGE - 1] = 7;
	printf("the last byte: %d\n", b[3 * PAGE - 1]);
	int signal = sigsetjmp(faulted, 1);
	if (!signal)
		*(volatile char *)b = 1;
	printf("write to read-only: %s\n", sigabbrev_np(signal));
	shmctl(id, IPC_STAT, &d);
	printf("last by this one: %d, at a time: %d\n", d.shm_lpid == getpid(), d.shm_atime != 0);
	count("twice");
	if (!fork()) {
		count("forked");
		a[0] = 5;
		execlp("true", "true", NULL);
	}
	wait(NULL);
	printf("of the child: %d\n", b[0]);
	count("it has ended");
	for (int i = 0; i < 4; i++)
		pthread_create(&threads[i], NULL, visit, NULL);
	for (int i = 0; i < 4; i++)
		pthread_join(threads[i], NULL);
	printf("of threads: %d\n", b[0]);
	munmap(a + PAGE, PAGE), count("with a hole");
	tell("detach with a hole", shmdt(a)), count("once");
	d.shm_perm.mode = 0400, shmctl(id, IPC_SET, &d);
	tell("without the right", (long)shmat(id, NULL, 0));
	tell("remove", shmctl(id, IPC_RMID, NULL)), count("removed");
	must((a = shmat(id, NULL, SHM_RDONLY)) != MAP_FAILED, "shmat of a removed one");
	printf("still there: %d\n", a[3 * PAGE - 1]);
	shmdt(a), shmdt(b);
	tell("after the last", (long)shmat(id, NULL, SHM_RDONLY)), count("at last");
}

#define IS(name) !strcmp(what, name)

static void step(const char *what) {
	long at, n;
	int ends[2];
	if (IS("attach") || IS("readonly")) {
		attach(IS("readonly"));
	} else if (IS("detach")) {
		must(!(fd < 0 ? shmdt(memory) : munmap(memory, size)), "detach");
	} else if (IS("close")) {
		close(fd);
	} else if (IS("calls")) {
		calls();
	} else if (IS("count")) {
		count("now");
	} else if (IS("put")) { // OFFSET VALUE
		at = number(), n = number(), WORD(at) = n;
	} else if (IS("get")) { // OFFSET
		at = number(), printf("%ld\n", WORD(at));
	} else if (IS("await")) { // OFFSET VALUE
		for (at = number(), n = number(); WORD(at) < n;)
			usleep(2000);
	} else if (IS("say")) { // TEXT
		puts(*next++);
	} else if (IS("line")) { // of the standard input
		for (char c = 0; c != '\n' && read(0, &c, 1) == 1;)
			;
	} else if (IS("add")) { // OFFSET TIMES
		for (at = number(), n = number(); n--;)
			__sync_fetch_and_add(&WORD(at), 1);
	} else if (IS("racers")) { // NUMBER: a race counts only once so many have entered it; a latecomer alone would never finish
		racers = number();
	} else if (IS("race")) { // OFFSET TIMES: adds until others have come between so often, and adds to the next word how much
		long mine = 0, last = -1;
		at = number(), n = number();
		__sync_fetch_and_add(&WORD(at + 16), 1);
		for (__sync_fetch_and_add(&WORD(at + 24), 1); WORD(at + 16) > 0; mine++) {
			long was = __sync_fetch_and_add(&WORD(at), 1);
			if (was != last + 1 && WORD(at + 24) >= racers && --n == 0)
				__sync_fetch_and_sub(&WORD(at + 16), 1);
			last = was;
		}
		__sync_fetch_and_add(&WORD(at + 8), mine);
	} else if (IS("straddle")) { // TIMES: one instruction writes to two pages
		for (n = number(); n--; usleep(10))
			WORD(2 * PAGE - 4) = n;
	} else if (IS("fork")) { // CHILDREN: they take the other steps, too
		for (n = number(); n-- && fork();)
			;
	} else if (IS("forks")) { // OFFSET CHILDREN: each adds 1, and ends
		for (at = number(), n = number(); n--; must(wait(ends) > 0 && !*ends, "a child")) {
			int child = !fork();
			if (child)
				signal(SIGBUS, SIG_DFL);
			if (__sync_fetch_and_add(&WORD(at), 1), child)
				_exit(0);
		}
	} else if (IS("move")) {
		char *to = mmap(NULL, size, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
		must(mremap(memory, PAGE, PAGE, 0) == memory, "mremap");
		must(!munmap(memory + PAGE, size - PAGE), "munmap");
		must((memory = mremap(memory, PAGE, size, MREMAP_MAYMOVE | MREMAP_FIXED, to)) == to, "mremap");
	} else if (IS("copy")) { // FROM TO: by the kernel
		at = number(), n = number();
		must(!pipe(ends) && write(ends[1], memory + at, 8) == 8 && read(ends[0], memory + n, 8) == 8, "copy");
	} else if (IS("fill") || IS("check")) { // VALUE: of all pages but the first
		for (n = number(), at = PAGE; at < size; at += PAGE)
			if (IS("fill"))
				WORD(at) = n + at;
			else
				must(WORD(at) == n + at, "check");
	} else if (IS("init")) { // PARTIES
		init(number());
	} else if (IS("barrier")) { // TIMES
		for (n = number(); n--;)
			pthread_barrier_wait(&FIRST->barrier);
	} else if (IS("lock")) { // TIMES: adds to the word at 4096, slowly
		for (n = number(); n--;) {
			pthread_mutex_lock(&FIRST->mutex);
			at = WORD(PAGE), usleep(100), WORD(PAGE) = at + 1;
			pthread_mutex_unlock(&FIRST->mutex);
		}
	} else if (IS("turns")) { // WHICH OF TIMES
		long me = number(), all = number();
		for (n = number(); n--;) {
			pthread_mutex_lock(&FIRST->mutex);
			while (FIRST->turn % all != me)
				pthread_cond_wait(&FIRST->changed, &FIRST->mutex);
			FIRST->turn++;
			pthread_cond_broadcast(&FIRST->changed), pthread_mutex_unlock(&FIRST->mutex);
		}
	} else if (IS("post")) { // WHICH
		sem_post(&FIRST->sem[number()]);
	} else if (IS("wait")) { // WHICH
		must(!sem_timedwait(&FIRST->sem[number()], &(struct timespec){time(NULL) + 3600}), "sem_timedwait");
	} else if (IS("time-pages")) { // microseconds to read a page, in no order
		double *times = calloc(n = size / PAGE, sizeof *times);
		for (at = 0; at < n; at++) {
			double began = now();
			WORD(at * 257 % n * PAGE), times[at] = now() - began;
		}
		median(times, n);
	} else if (IS("time-stream")) { // MB/s of reading all
		double began = now();
		for (at = 0; at < size; at += PAGE)
			WORD(at);
		printf("%.0f\n", size / (now() - began));
	} else if (IS("time-turns")) { // WHICH TIMES: microseconds for a write; the two take turns by their standard streams
		long me = number();
		double *times = calloc(n = number(), sizeof *times);
		for (at = 0; at < n; at++) {
			must(!(at || me) || read(0, ends, 1) == 1, "read");
			double began = now();
			WORD(0)++, times[at] = now() - began;
			must((me && at == n - 1) || write(1, "", 1) == 1, "write");
		}
		if (me)
			dup2(2, 1), median(times, n);
	} else if (IS("time-sems")) { // WHICH TIMES: microseconds for one of two to wake the other
		long me = number();
		double *times = calloc(n = number(), sizeof *times);
		for (at = 0; at < n; at++) {
			double began = now();
			if (me)
				sem_post(&FIRST->sem[0]), sem_wait(&FIRST->sem[1]);
			else
				sem_wait(&FIRST->sem[0]), sem_post(&FIRST->sem[1]);
			times[at] = (now() - began) / 2;
		}
		if (me)
			median(times, n);
	} else if (IS("time-attach")) { // TIMES: microseconds
		double *times = calloc(n = number(), sizeof *times);
		for (at = 0; at < n; at++) {
			double began = now();
			must(!shmdt(shmat(id, NULL, 0)), "shmdt"), times[at] = now() - began;
		}
		median(times, n);
	} else {
		errno = EINVAL, must(0, what);
	}
}

int main(int argc, char **argv) {
	setbuf(stdout, NULL);
	next = argv + 2;
	if (!strcmp(object = argv[1], "make")) {
		size = number();
		must((id = shmget(IPC_PRIVATE, size, SHM_NORESERVE | (*next ? number() : 0600))) >= 0, "shmget");
		return !printf("%d\n", id);
	}
	id = atoi(object);
	signal(SIGBUS, fault), signal(SIGSEGV, fault);
	int got = sigsetjmp(faulted, 1), status;
	if (got) // it goes on with the next step
		printf("SIG%s\n", sigabbrev_np(got));
	while (*next)
		step(*next++);
	while (wait(&status) > 0)
		must(!status, "a child");
}
