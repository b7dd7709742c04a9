/* moves WHAT MB COUNT [ARGUMENT]: has so many megabytes, moves COUNT children from
 * node 1 to node 2, and prints lines of a name and a number; see moves.go.
 *
 *   gap HOW    by `migrate --memory HOW`, and ends them soon after: "gap", in ms
 *   whole HOW  the same, but they get all their memory: "took" too, in s
 *   busy HOW   as gap, with 10 threads and 200 descriptors
 *   real HOW   as gap, with a terminal, a TCP connection, a unix socket and two files
 *   crowd HOW  as gap, with a pipe to the parent, while another process has 20,000 descriptors
 *   page       they move themselves, and touch pages that have not come: "page", in µs
 *   onnode     runs `onnode 2 /bin/true`: "onnode", in ms
 *   rfork      "rfork", in ms
 *   exec       starts a registered program on an overloaded node, until COUNT have run elsewhere: "exec", in ms
 *   node       is that program; its exit status is its node
 *   compute, pipe, pipe-in, tcp ADDRESS, tcp-in ADDRESS
 *              they work, move and work again: "home" and "away", in millions a second
 *   sleep      closes its output, and waits for CRIU
 *
 * These print "floor", and migrate nothing:
 *
 *   stop       as gap, but only stops a child, reads its smaps and runs a program for each node
 *   start      runs /srv/empty and /bin/true, in ms
 *   fork       in ms
 *   fault      a page fault that another thread serves, in µs
 *   write      to descriptor 0, in MB/s; "read" discards its input and prints nothing
 *
 * "warm 0 1 BYTES" touches and frees memory, because a virtual machine may have to get it back from its host. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/userfaultfd.h>
#include <netdb.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { CLUSTERNODE_NUM = 0x5501, RFORK = 0x5505, MIGRATE = 0x5506, MEGA = 1000000, BLOCK = 1 << 16, PAGE = 4096 };

static const char *what;
static char *memory, block[BLOCK];
static long size;
static volatile sig_atomic_t complete; /* migrate has returned */

static int is(const char *name) { return !strcmp(what, name); }

static long must(long result, const char *call)
{
	if (result < 0)
		err(1, "%s", call);
	return result;
}

static double now(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

static void await(pid_t pid)
{
	int status;
	if (must(waitpid(pid, &status, 0), "wait"), status)
		errx(1, "process %d has status %#x", pid, status);
}

static void *rest(void *none)
{
	for (;;)
		pause();
	return none;
}

static void note_complete(int signal) { complete = signal; }

static char *new_pages(long bytes, int flags)
{
	return (char *)must((long)mmap(0, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANON | flags, -1, 0), "mmap");
}

static void warm(long bytes) { munmap(new_pages(bytes, MAP_POPULATE), bytes); }

static void run(char **argv)
{
	pid_t pid;
	posix_spawn_file_actions_t quiet;
	posix_spawn_file_actions_init(&quiet), posix_spawn_file_actions_addopen(&quiet, 1, "/dev/null", O_WRONLY, 0);
	must(-posix_spawn(&pid, argv[0], &quiet, 0, argv, environ), argv[0]), await(pid);
}

/* Ends watch_clock when the process has been on node 2 for a while. */
static void *watch_node(void *none)
{
	while (syscall(CLUSTERNODE_NUM) != 2)
		usleep(20000);
	usleep(50000), complete = 1;
	return none;
}

/* Looks at the clock every 0.1 ms until the migration is complete. */
static void watch_clock(int ready)
{
	double gap = 0;
	pthread_t t;
	pthread_create(&t, 0, is("gap") && size > 100 * MEGA ? watch_node : rest, 0);
	for (int i = 2; is("busy") && i < 10; i++)
		pthread_create(&t, 0, rest, 0);
	for (int i = 0, ends[2]; is("busy") && i < 50; i++) {
		must(pipe(ends), "pipe");
		must(open("/bin/sh", O_RDONLY), "open"), must(open("/bin/sh", O_RDONLY), "open");
	}
	close(ready);
	for (double last = now(), next; !complete; last = next)
		if (usleep(100), (next = now()) - last > gap)
			gap = next - last;
	if (!is("stop") && syscall(CLUSTERNODE_NUM) != 2)
		errx(1, "the process has not moved");
	printf("%s %f\n", is("stop") ? "floor" : "gap", gap * 1e3);
	exit(0);
}

/* Opens what the child of "real" or "crowd" shares with its parent. The parent's ends are every other one. */
static int open_shared(int *ends)
{
	struct sockaddr_in at = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
	socklen_t length = sizeof at;
	if (!is("real"))
		return is("crowd") ? must(pipe(ends), "pipe") + 2 : 0;
	must(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), "socketpair");
	int listener = socket(AF_INET, SOCK_STREAM, 0);
	must(bind(listener, (void *)&at, length), "bind"), listen(listener, 1), getsockname(listener, (void *)&at, &length);
	must(connect(ends[3] = socket(AF_INET, SOCK_STREAM, 0), (void *)&at, length), "connect");
	ends[2] = must(accept(listener, 0, 0), "accept"), close(listener);
	unlockpt(ends[4] = must(posix_openpt(O_RDWR | O_NOCTTY), "posix_openpt"));
	ends[5] = must(open(ptsname(ends[4]), O_RDWR | O_NOCTTY), "open");
	return 6;
}

static void stop(pid_t child)
{
	char name[32], *nothing[] = {"/bin/true", 0};
	must(ptrace(PTRACE_SEIZE, child, 0, 0), "seize"), ptrace(PTRACE_INTERRUPT, child, 0, 0), waitpid(child, 0, 0);
	snprintf(name, sizeof name, "/proc/%d/smaps", child);
	int smaps = must(open(name, O_RDONLY), name);
	while (read(smaps, block, BLOCK) > 0)
		;
	close(smaps), run(nothing), run(nothing), ptrace(PTRACE_DETACH, child, 0, 0);
}

static void gap(char *how)
{
	char number[16], *migrate[] = {"/sbin/ssi", "migrate", "--memory", how, "2", number, 0};
	int ready[2], ends[6], shared = open_shared(ends);
	must(pipe(ready), "pipe");
	pid_t child = must(fork(), "fork");
	for (int i = !!child; i < shared; i += 2)
		close(ends[i]);
	if (!child && is("real")) {
		setsid(), must(ioctl(ends[5], TIOCSCTTY, 0), "TIOCSCTTY"), dup2(ends[5], 0), close(ends[5]);
		must(open("/bin/sh", O_RDONLY), "open"), must(open("/etc/passwd", O_RDONLY), "open");
	}
	if (!child)
		close(ready[0]), watch_clock(ready[1]);
	close(ready[1]), must(read(ready[0], number, 1), "read"), close(ready[0]), usleep(3000);
	snprintf(number, sizeof number, "%d", child);
	if (is("whole"))
		warm(size + size / 8);
	double began = now();
	is("stop") ? stop(child) : run(migrate);
	if (is("whole"))
		printf("took %f\n", now() - began);
	usleep(3000), kill(child, SIGUSR1), await(child);
	for (int i = 0; i < shared; i += 2)
		close(ends[i]);
}

/* Starts a process with 20,000 descriptors. */
static pid_t crowd(void)
{
	int ready[2];
	must(pipe(ready), "pipe");
	pid_t child = must(fork(), "fork");
	if (!child) {
		must(setrlimit(RLIMIT_NOFILE, &(struct rlimit){20000, 20000}), "setrlimit");
		for (int ends[2]; !pipe(ends);)
			;
		close(ready[1]), rest(0);
	}
	close(ready[1]), must(read(ready[0], block, 1), "read"), close(ready[0]);
	return child;
}

static void *serve_faults(void *uffd)
{
	for (struct uffd_msg m; read((long)uffd, &m, sizeof m) > 0;)
		ioctl((long)uffd, UFFDIO_COPY, &(struct uffdio_copy){m.arg.pagefault.address & -PAGE, (long)memory, PAGE});
	return 0;
}

static void faults(void)
{
	pthread_t t;
	char *pages = new_pages(size & -PAGE, 0);
	long uffd = must(syscall(SYS_userfaultfd, 0), "userfaultfd"), count = size / PAGE;
	double *took = calloc(count, sizeof *took);
	must(ioctl(uffd, UFFDIO_API, &(struct uffdio_api){UFFD_API}), "UFFDIO_API");
	must(ioctl(uffd, UFFDIO_REGISTER, &(struct uffdio_register){{(long)pages, count * PAGE}, UFFDIO_REGISTER_MODE_MISSING}),
	     "UFFDIO_REGISTER");
	pthread_create(&t, 0, serve_faults, (void *)uffd);
	for (long i = 0; i < count; i++) {
		double began = now();
		(void)((volatile char *)pages)[i * PAGE];
		took[i] = now() - began;
	}
	for (long i = 0; i < count; i++)
		printf("floor %f\n", took[i] * 1e6);
}

/* The rest comes from the lowest address on. */
static void page(void)
{
	double took[100];
	must(syscall(MIGRATE, 2), "migrate");
	for (int i = 0; i < 100; i++) {
		double began = now();
		(void)((volatile char *)memory)[size - 1 - i * (size / 200)];
		took[i] = now() - began;
	}
	for (int i = 0; i < 100; i++)
		printf("page %f\n", took[i] * 1e6);
}

static void forks(void)
{
	double began = now();
	pid_t child = must(is("fork") ? fork() : syscall(RFORK, 2), what);
	if (!child)
		_exit(0);
	printf("%s %f\n", is("fork") ? "floor" : "rfork", (now() - began) * 1e3), await(child);
}

static void command(void)
{
	double began = now();
	if (is("onnode"))
		run((char *[]){"/sbin/ssi", "onnode", "2", "/bin/true", 0});
	else
		run((char *[]){"/srv/empty", 0}), run((char *[]){"/bin/true", 0});
	printf("%s %f\n", is("onnode") ? what : "floor", (now() - began) * 1e3), usleep(3000);
}

static void shell(const char *script)
{
	if (system(script))
		errx(1, "%s: failed", script);
}

/* The load consists of tasks that must delay nothing. Idle priority is not enough: once the scheduler has picked such
 * a task, it keeps the CPU until the next tick, unless it yields. The tasks end with this process. */
static void levelled(int count)
{
	char *job[] = {"/srv/job", "node", "0", "1", 0};
	shell("cp /srv/moves /srv/job && echo /srv/job >/cluster/etc/loadlevellist");
	for (long i = 2 * sysconf(_SC_NPROCESSORS_ONLN); i > 0; i--)
		if (!must(fork(), "fork")) {
			prctl(PR_SET_PDEATHSIG, SIGKILL), close(1), close(2), setsid();
			/* SCHED_IDLE counts only within a session's autogroup, if the kernel has those; see sched(7). */
			for (int fd = open("/proc/self/autogroup", O_WRONLY); fd >= 0 && write(fd, "19", 2) < 0 && errno == EAGAIN;)
				;
			for (sched_setscheduler(0, SCHED_IDLE, &(struct sched_param){0});;)
				sched_yield();
		}
	for (int status; count > 0; usleep(3000)) {
		pid_t pid;
		double began = now();
		must(-posix_spawn(&pid, *job, 0, 0, job, environ), *job), must(waitpid(pid, &status, 0), "wait");
		if (WEXITSTATUS(status) > 1)
			count--, printf("exec %f\n", (now() - began) * 1e3);
	}
	shell(": >/cluster/etc/loadlevellist");
}

/* For half a second, on a file unless that is -1. */
static double work(int fd)
{
	double began = now(), done = 0;
	int reads = !!strstr(what, "-in");
	for (; now() - began < 0.5; done += BLOCK) {
		for (volatile int i = 0; fd < 0 && i < BLOCK; i++)
			;
		for (long left = BLOCK, n; fd >= 0 && left > 0; left -= n)
			if (!(n = must(reads ? read(fd, block, left) : write(fd, block, left), what)))
				errx(1, "the stream has ended");
	}
	return done / MEGA / (now() - began);
}

/* The other end of work. */
static void partner(int fd)
{
	signal(SIGPIPE, SIG_IGN);
	while ((strstr(what, "-in") ? write(fd, block, BLOCK) : read(fd, block, BLOCK)) > 0)
		;
	_exit(0);
}

/* Its other end is a child on node 3. */
static int connection(const char *address)
{
	struct addrinfo *at;
	if (getaddrinfo(address, "9", &(struct addrinfo){AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, &at))
		errx(1, "%s is no address", address);
	int on = 1, child = !must(syscall(RFORK, 3), "rfork"), s = socket(at->ai_family, SOCK_STREAM, 0);
	if (child) {
		setsockopt(s, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
		must(bind(s, at->ai_addr, at->ai_addrlen), "bind"), listen(s, 1), partner(accept(s, 0, 0));
	}
	while (connect(s, at->ai_addr, at->ai_addrlen))
		usleep(10000);
	return s;
}

static void before_and_after(const char *address)
{
	int ends[2] = {-1, -1}, own = !is("pipe-in");
	if (strstr(what, "tcp"))
		ends[own] = connection(address);
	if (strstr(what, "pipe") && !pipe(ends) && !must(fork(), "fork"))
		close(ends[own]), partner(ends[!own]);
	pid_t child = must(fork(), "fork");
	if (!child) {
		close(ends[!own]), printf("home %f\n", work(ends[own]));
		must(syscall(MIGRATE, 2), "migrate");
		work(ends[own]), printf("away %f\n", work(ends[own])), exit(0);
	}
	close(ends[0]), close(ends[1]), await(child);
	while (wait(0) > 0)
		;
}

int main(int argc, char **argv)
{
	if (argc < 4)
		return 2;
	setlinebuf(stdout), signal(SIGUSR1, note_complete);
	what = argv[1], size = atol(argv[2]) * MEGA;
	if (is("node"))
		return syscall(CLUSTERNODE_NUM);
	if (is("exec"))
		return levelled(atoi(argv[3])), 0;
	memory = memset(new_pages(size + 1, 0), 1, size);
	pid_t child, other = is("crowd") ? crowd() : 0;
	for (int i = atoi(argv[3]); i > 0; i--) {
		if (is("gap") || is("whole") || is("busy") || is("real") || is("crowd") || is("stop"))
			gap(argv[4]);
		else if (is("rfork") || is("fork"))
			forks();
		else if (is("onnode") || is("start"))
			command();
		else if (is("fault"))
			faults();
		else if (is("warm"))
			warm(atol(argv[4]) / 8 * 9);
		else if (is("write"))
			work(0), printf("floor %f\n", work(0));
		else if (is("read"))
			partner(0);
		else if (is("sleep"))
			close(1), rest(0);
		else if (!is("page"))
			before_and_after(argv[4]);
		else if ((child = must(fork(), "fork")))
			await(child);
		else
			page(), exit(0);
	}
	if (other)
		kill(other, SIGKILL), waitpid(other, 0, 0);
}
