// nouns DIR holds one of each resource that migration preserves, and keeps threads busy. For each input line it checks
// them all, and prints "ok" or the error. At EOF it runs the unrepeatable checks and exits with status 42. It starts
// as root and switches to the user nobody. With a second argument it does not permanently drop the privileges that it
// needs to return to its home node.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <linux/futex.h>
#include <linux/membarrier.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/rseq.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define CHECK(x) ((x) ? 0 : (printf("line %d: %s (%s)\n", __LINE__, #x, strerror(errno)), exit(1), 0))
enum { PAGE = 4096, SIZE = 64 * PAGE, HOUR = 3600, WORKERS = 2, SLEEPERS = 5 };

static char *heap, *sparse, *shared, *twin, *private, *hidden, *end_of_data, altstack[1 << 16];
static int file, again, unlinked, sealed, directory, pipes[2], widow[2], event, timer, signals, inner, outer, zero, of_proc;
static timer_t posix_timer;
static pthread_t workers[WORKERS];
static pthread_mutex_t mutex, robust;
static _Atomic long rounds[WORKERS], handled, ticks, finish;
static __thread long own;
static char facts[2][8192];

static void handler(int n) { char here; handled += &here > altstack && &here < altstack + sizeof altstack; }
static void tick(int n) { ticks++; }

static int64_t now(clockid_t clock) {
	struct timespec t;
	clock_gettime(clock, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

// work keeps sums in vector registers, and checks per-thread state.
static void *work(void *arg) {
	typedef double vector __attribute__((vector_size(32)));
	pid_t tid = gettid();
	int64_t last = 0;
	char name[16];
	cpu_set_t set;
	if ((own = (long)arg) == 0) pthread_mutex_lock(&robust);
	prctl(PR_SET_NAME, "worker");
	__builtin_ia32_ldmxcsr(0x7f80);
	while (!finish) {
		vector sum = {0};
		for (int i = 0; i < 200000; i++) sum += (vector){1, 2, 3, 4};
		CHECK(sum[0] == 200000 && sum[3] == 800000 && (__builtin_ia32_stmxcsr() & 0x6000) == 0x6000);
		CHECK(own == (long)arg && tid == gettid() && !prctl(PR_GET_NAME, name) && !strcmp(name, "worker"));
		CHECK(now(CLOCK_MONOTONIC) >= last);
		CHECK(rounds[own] % 2 || !sched_getaffinity(tid, sizeof set, &set) && CPU_COUNT(&set) == 1);
		last = now(CLOCK_MONOTONIC);
		pthread_mutex_lock(&mutex);
		rounds[own]++;
		usleep(2000);
		pthread_mutex_unlock(&mutex);
		usleep(100);
	}
	return arg;
}

// doze sleeps in one of the ways that the kernel resumes differently.
static void *doze(void *way) {
	struct timespec hour = {HOUR}, left;
	struct epoll_event e;
	sigset_t none = {0};
	int word = 0;
	switch ((long)way) {
	case 0: nanosleep(&hour, &left); break;
	case 1: poll(0, 0, HOUR * 1000); break;
	case 2: epoll_wait(epoll_create1(0), &e, 1, -1); break;
	case 3: sigtimedwait(&none, 0, &hour); break;
	case 4: syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, 0); break;
	}
	printf("sleeper %ld is awake (%s)\n", (long)way, strerror(errno));
	exit(1);
}

// tell writes down what the kernel says about the process.
static void tell(char *to) {
	const char *names[] = {"status", "limits", "cmdline", "oom_score_adj", "coredump_filter", "personality", "timerslack_ns"};
	char line[512], path[64];
	for (int i = 0; i < sizeof names / sizeof *names; i++) {
		sprintf(path, "/proc/self/%s", names[i]);
		FILE *f = fopen(path, "r");
		CHECK(f);
		while (fgets(line, sizeof line, f)) {
			sscanf(line, "%63s", path);
			if (i || strstr("Name: Umask: Tgid: Uid: Gid: Groups: VmLck: Threads: SigBlk: SigIgn: SigCgt: CapInh: CapPrm: CapEff: CapBnd: CapAmb: NoNewPrivs:", path))
				to = stpcpy(to, line);
		}
		fclose(f);
	}
	int death, reaper;
	prctl(PR_GET_PDEATHSIG, &death), prctl(PR_GET_CHILD_SUBREAPER, &reaper);
	to += sprintf(to, "%d %d %d %d %d %d %s ", death, reaper, prctl(PR_GET_DUMPABLE), prctl(PR_GET_SECUREBITS),
		      getpriority(PRIO_PROCESS, 0), sched_getscheduler(0), getcwd(line, sizeof line));
	to += readlink("/proc/self/exe", to, 256);
	for (int fd = 3; fd < 24; fd++) to += sprintf(to, " %d/%x", fcntl(fd, F_GETFD), fcntl(fd, F_GETFL) & (O_ACCMODE | O_NONBLOCK | O_APPEND));
}

static void *map(size_t size, int flags, int fd) {
	void *at = mmap(0, size, PROT_READ | PROT_WRITE, flags, fd, 0);
	CHECK(at != MAP_FAILED);
	return at;
}

static void make_files(void) {
	sigset_t set = {0};
	CHECK((file = open("data", O_RDWR | O_CREAT | O_TRUNC, 0600)) > 0 && write(file, "0123456789", 10) == 10);
	CHECK((again = fcntl(file, F_DUPFD_CLOEXEC, 700)) == 700 && lseek(file, 3, SEEK_SET) == 3);
	CHECK((unlinked = open("gone", O_RDWR | O_CREAT, 0600)) > 0 && !unlink("gone") && pwrite(unlinked, "far", 3, 1 << 30) == 3);
	CHECK((sealed = memfd_create("sealed", MFD_ALLOW_SEALING)) > 0 && write(sealed, "kept", 4) == 4 && !fcntl(sealed, F_ADD_SEALS, F_SEAL_WRITE));
	directory = open(".", O_RDONLY | O_DIRECTORY), zero = open("/dev/zero", O_RDONLY), of_proc = open("/proc/self/comm", O_RDONLY);
	CHECK(!pipe2(pipes, O_NONBLOCK) && fcntl(pipes[0], F_SETPIPE_SZ, SIZE) == SIZE && write(pipes[1], "abc", 3) == 3);
	CHECK(!pipe(widow) && write(widow[1], "last", 4) == 4 && !close(widow[1]));
	event = eventfd(5, EFD_SEMAPHORE), timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC);
	CHECK(!timerfd_settime(timer, 0, &(struct itimerspec){{HOUR}, {0, 1}}, 0));
	sigaddset(&set, SIGRTMIN);
	signals = signalfd(-1, &set, SFD_NONBLOCK), outer = epoll_create1(0), inner = epoll_create1(0);
	CHECK(!epoll_ctl(inner, EPOLL_CTL_ADD, event, &(struct epoll_event){EPOLLIN, {.u64 = 1ULL << 60}}));
	CHECK(!epoll_ctl(outer, EPOLL_CTL_ADD, inner, &(struct epoll_event){EPOLLIN, {.u64 = 7}}));
	while (dup(zero) < 24) {}
}

static void check_files(void) {
	char b[8] = "";
	uint64_t n;
	struct epoll_event e;
	CHECK(read(file, b, 1) == 1 && *b == '3' && lseek(again, -1, SEEK_CUR) == 3 && fcntl(again, F_GETFD) == FD_CLOEXEC);
	CHECK(pread(unlinked, b, 8, 1 << 30) == 3 && !memcmp(b, "far", 3));
	CHECK(pread(sealed, b, 8, 0) == 4 && write(sealed, "x", 1) < 0 && !faccessat(directory, "data", F_OK, 0));
	CHECK(read(zero, b, 8) == 8 && pread(of_proc, b, 8, 0) == 6 && !strcmp(b, "nouns\n"));
	CHECK(read(pipes[0], b, 8) == 3 && write(pipes[1], b, 3) == 3 && *b == 'a' && fcntl(pipes[1], F_GETPIPE_SZ) == SIZE);
	CHECK(!eventfd_read(event, &n) && n == 1 && !eventfd_write(event, 1));
	CHECK(epoll_wait(outer, &e, 1, 0) == 1 && e.data.u64 == 7 && epoll_wait(inner, &e, 1, 0) == 1 && e.data.u64 == 1ULL << 60);
}

static void make_memory(void) {
	heap = malloc(SIZE);
	for (int i = 0; i < SIZE; i++) heap[i] = i % 251;
	sparse = map(1L << 40, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1), sparse[1L << 39] = 1;
	shared = map(SIZE, MAP_SHARED | MAP_ANONYMOUS, -1), twin = mremap(shared, 0, SIZE, MREMAP_MAYMOVE), shared[PAGE] = 2;
	private = map(PAGE, MAP_PRIVATE, open("/proc/self/exe", O_RDONLY)), memset(private, 0, PAGE);
	hidden = map(2 * PAGE, MAP_PRIVATE | MAP_ANONYMOUS, -1), *hidden = 3;
	CHECK(!mprotect(hidden, PAGE, PROT_NONE) && !mlock(hidden + PAGE, PAGE));
}

static void check_memory(int round) {
	volatile char deeper[(round < 24 ? round : 24) * SIZE];
	deeper[0] = 1;
	for (int i = 0; i < SIZE; i++) CHECK(heap[i] == (char)(i % 251));
	*shared = round;
	CHECK(sparse[1L << 39] == 1 && twin[PAGE] == 2 && *(volatile char *)twin == (char)round && private[1] == 0);
	CHECK(access(hidden, F_OK) && errno == EFAULT && !mprotect(hidden, PAGE, PROT_READ) && *hidden == 3 && !mprotect(hidden, PAGE, PROT_NONE));
	CHECK((void *)syscall(SYS_brk, 0) == sbrk(0) && (end_of_data = sbrk(PAGE)) != (void *)-1 && (end_of_data[PAGE - 1] = 1));
	CHECK(!syscall(SYS_membarrier, MEMBARRIER_CMD_PRIVATE_EXPEDITED, 0, 0));
	CHECK(!__rseq_size || syscall(SYS_rseq, __builtin_thread_pointer() + __rseq_offset, 32, 0, RSEQ_SIG) && errno == EBUSY);
}

static void make_rights(int for_good) {
	const int some = 1 << CAP_NET_BIND_SERVICE;
	cpu_set_t one = {0};
	FILE *f = fopen("/proc/self/oom_score_adj", "w");
	CHECK(f && fputs("123", f) > 0 && !fclose(f));
	CPU_SET(sched_getcpu(), &one);
	CHECK(!sched_setaffinity(0, sizeof one, &one) && !sched_setscheduler(0, SCHED_BATCH, &(struct sched_param){0}) && nice(1) != -1);
	CHECK(!setrlimit(RLIMIT_NOFILE, &(struct rlimit){900, 901}) && !(for_good && prctl(PR_CAPBSET_DROP, CAP_SYS_BOOT)) && !prctl(PR_SET_KEEPCAPS, 1));
	CHECK(!setgroups(2, (gid_t[]){7, 8}) && !setresgid(65534, 65534, 65534) && !setresuid(65534, 65534, 65534));
	CHECK(!syscall(SYS_capset, (int[]){_LINUX_CAPABILITY_VERSION_3, 0}, (int[6]){0, some, some}));
	CHECK(!prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, CAP_NET_BIND_SERVICE, 0, 0) && !(for_good && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)));
	CHECK(!prctl(PR_SET_DUMPABLE, 1) && !prctl(PR_SET_PDEATHSIG, SIGWINCH) && !prctl(PR_SET_CHILD_SUBREAPER, 1) && !prctl(PR_SET_TIMERSLACK, 70000));
	CHECK(!syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED, 0, 0));
	umask(027), personality(ADDR_NO_RANDOMIZE);
}

static void make_threads_and_signals(void) {
	pthread_mutexattr_t a = {0};
	pthread_t t;
	sigset_t set;
	sigfillset(&set), sigprocmask(SIG_SETMASK, &set, 0);
	pthread_mutexattr_setrobust(&a, PTHREAD_MUTEX_ROBUST), pthread_mutex_init(&robust, &a);
	for (long i = 0; i < WORKERS; i++) CHECK(!pthread_create(workers + i, 0, work, (void *)i));
	for (long i = 0; i < SLEEPERS; i++) CHECK(!pthread_create(&t, 0, doze, (void *)i));
	CHECK(!sigaltstack(&(stack_t){altstack, 0, sizeof altstack}, 0));
	CHECK(!sigaction(SIGUSR1, &(struct sigaction){.sa_handler = handler, .sa_flags = SA_ONSTACK | SA_RESTART}, 0));
	signal(SIGALRM, tick), signal(SIGTRAP, SIG_IGN);
	sigdelset(&set, SIGUSR1), sigdelset(&set, SIGALRM), sigprocmask(SIG_SETMASK, &set, 0);
	for (int i = 0; i < 3; i++) CHECK(!sigqueue(getpid(), SIGRTMIN, (union sigval){i}));
	CHECK(!raise(SIGUSR2) && !setitimer(ITIMER_REAL, &(struct itimerval){{0, 5000}, {0, 5000}}, 0));
	CHECK(!timer_create(CLOCK_REALTIME, 0, &posix_timer) && !timer_delete(posix_timer));
	CHECK(!timer_create(CLOCK_MONOTONIC, &(struct sigevent){{77}, SIGRTMIN + 1, SIGEV_SIGNAL}, &posix_timer));
	CHECK(!timer_settime(posix_timer, 0, &(struct itimerspec){{5}, {HOUR}}, 0));
}

static void check_threads_and_signals(void) {
	struct itimerspec t;
	long before = handled;
	CHECK(!raise(SIGUSR1) && handled == before + 1);
	CHECK(!timer_gettime(posix_timer, &t) && t.it_interval.tv_sec == 5 && t.it_value.tv_sec > HOUR / 2 && t.it_value.tv_sec < HOUR);
	for (before = ticks; ticks < before + 2;) usleep(1000);
	for (int i = 0; i < WORKERS; i++)
		for (before = rounds[i]; rounds[i] < before + 3;) usleep(1000);
}

static void check_once(void) {
	struct signalfd_siginfo queued[4];
	struct itimerspec t;
	sigset_t set = {0};
	siginfo_t info;
	uint64_t n;
	signal(SIGALRM, SIG_IGN);
	CHECK(read(signals, queued, sizeof queued) == 3 * sizeof *queued && queued[2].ssi_int == 2 && queued[0].ssi_pid == getpid());
	CHECK(!sigaddset(&set, SIGUSR2) && sigtimedwait(&set, &info, &(struct timespec){0}) == SIGUSR2 && sigtimedwait(&set, 0, &(struct timespec){0}) < 0);
	CHECK(!timer_settime(posix_timer, 0, &(struct itimerspec){{0}, {0, 1}}, 0));
	CHECK(!sigaddset(&set, SIGRTMIN + 1) && sigwaitinfo(&set, &info) == SIGRTMIN + 1 && info.si_int == 77);
	CHECK(!timerfd_gettime(timer, &t) && t.it_value.tv_sec > HOUR / 2 && read(timer, &n, 8) == 8 && n == 1);
	CHECK(read(widow[0], &n, 8) == 4 && read(widow[0], &n, 8) == 0);
	finish = 1;
	for (int i = 0; i < WORKERS; i++) CHECK(!pthread_join(workers[i], 0));
	CHECK(pthread_mutex_trylock(&robust) == EOWNERDEAD);
}

int main(int argc, char **argv) {
	char c;
	setlinebuf(stdout);
	CHECK(argc >= 2 && !chdir(argv[1]));
	make_files(), make_memory(), make_rights(argc == 2), make_threads_and_signals();
	tell(facts[0]);
	for (int round = 1; read(0, &c, 1) == 1; round++) {
		check_files(), check_memory(round), check_threads_and_signals(), tell(facts[1]);
		CHECK(!strcmp(facts[0], facts[1]) || !fprintf(stderr, "%s\n\n%s\n", facts[0], facts[1]));
		puts("ok");
	}
	check_once();
	return 42;
}
