/* moves WHAT MB COUNT [ARGUMENT]: has so many megabytes, moves COUNT children from
 * node 1 to node 2, and prints lines of a name and a number; see moves.go.
 *
 *   gap HOW    by `migrate --memory HOW`, and ends them soon after: "gap", in ms
 *   whole HOW  the same, but they get all their memory: "took" too, in s
 *   busy       as gap, with 10 threads and 200 descriptors
 *   page       they move themselves, and touch pages that have not come: "page", in µs
 *   rfork      "rfork", in ms, and "rate"
 *   compute, pipe, tcp ADDRESS
 *              they work, move and work again: "home" and "away", in millions a second
 *   sleep      closes its output, and waits for CRIU */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { CLUSTERNODE_NUM = 0x5501, RFORK = 0x5505, MIGRATE = 0x5506, MEGA = 1000000, BLOCK = 1 << 16, PORT = 9 };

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

static void *watch_node(void *moved)
{
	while (syscall(CLUSTERNODE_NUM) != 2)
		usleep(20000);
	do
		usleep(50000);
	while (is("whole") && !complete);
	*(volatile int *)moved = 1;
	return 0;
}

/* Looks at the clock every 0.1 ms until it has been on node 2 for a while. */
static void watch_clock(int ready)
{
	static volatile int moved;
	double gap = 0;
	pthread_t t;
	pthread_create(&t, 0, watch_node, (void *)&moved);
	for (int i = 2; is("busy") && i < 10; i++)
		pthread_create(&t, 0, rest, 0);
	for (int i = 0, ends[2]; is("busy") && i < 50; i++) {
		must(pipe(ends), "pipe");
		must(open("/bin/sh", O_RDONLY), "open"), must(open("/bin/sh", O_RDONLY), "open");
	}
	close(ready);
	for (double last = now(), next; !moved; last = next)
		if (usleep(100), (next = now()) - last > gap)
			gap = next - last;
	printf("gap %f\n", gap * 1e3);
	exit(0);
}

static void gap(char *how)
{
	char number[16], *argv[] = {"/sbin/ssi", "migrate", "--memory", how, "2", number, 0};
	int ready[2];
	pid_t child, migrate;
	posix_spawn_file_actions_t quiet;
	must(pipe(ready), "pipe");
	if (!(child = must(fork(), "fork")))
		close(ready[0]), watch_clock(ready[1]);
	close(ready[1]), must(read(ready[0], number, 1), "read"), close(ready[0]);
	snprintf(number, sizeof number, "%d", child);
	posix_spawn_file_actions_init(&quiet), posix_spawn_file_actions_addopen(&quiet, 1, "/dev/null", O_WRONLY, 0);
	double began = now();
	must(-posix_spawn(&migrate, argv[0], &quiet, 0, argv, environ), "migrate"), await(migrate);
	if (is("whole"))
		printf("took %f\n", now() - began), kill(child, SIGUSR1);
	await(child);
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

static void rforks(void)
{
	double first = now();
	for (int i = 0; i < 10; i++) {
		double began = now();
		if (!must(syscall(RFORK, 2), "rfork"))
			_exit(0);
		printf("rfork %f\n", (now() - began) * 1e3);
	}
	printf("rate %f\n", 10 / (now() - first));
	while (wait(0) > 0)
		;
}

/* For half a second, into a file unless that is -1. */
static double work(int to)
{
	double began = now(), done = 0;
	for (; now() - began < 0.5; done += BLOCK) {
		for (volatile int i = 0; to < 0 && i < BLOCK; i++)
			;
		for (long left = BLOCK; to >= 0 && left > 0;)
			left -= must(write(to, block, left), "write");
	}
	return done / MEGA / (now() - began);
}

static void drain(int from)
{
	while (read(from, block, BLOCK) > 0)
		;
	_exit(0);
}

/* Its other end is a child on node 3. */
static int connection(const char *address)
{
	struct sockaddr_in at = {AF_INET, htons(PORT), {inet_addr(address)}};
	int on = 1, child = !must(syscall(RFORK, 3), "rfork"), s = socket(AF_INET, SOCK_STREAM, 0);
	if (child) {
		setsockopt(s, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
		must(bind(s, (void *)&at, sizeof at), "bind"), listen(s, 1), drain(accept(s, 0, 0));
	}
	while (connect(s, (void *)&at, sizeof at))
		usleep(10000);
	return s;
}

static void before_and_after(const char *address)
{
	int ends[2] = {-1, -1};
	if (is("tcp"))
		ends[1] = connection(address);
	if (is("pipe") && !pipe(ends) && !must(fork(), "fork"))
		close(ends[1]), drain(ends[0]);
	pid_t child = must(fork(), "fork");
	if (!child) {
		close(ends[0]), printf("home %f\n", work(ends[1]));
		must(syscall(MIGRATE, 2), "migrate");
		work(ends[1]), printf("away %f\n", work(ends[1])), exit(0);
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
	if (!(memory = malloc(size)))
		err(1, "memory");
	memset(memory, 1, size);
	if (is("sleep"))
		close(1), rest(0);
	for (int i = atoi(argv[3]); i > 0; i--) {
		pid_t child;
		if (is("gap") || is("whole") || is("busy"))
			gap(argv[4]);
		else if (is("rfork"))
			rforks();
		else if (!is("page"))
			before_and_after(argv[4]);
		else if ((child = must(fork(), "fork")))
			await(child);
		else
			page(), exit(0);
	}
}
