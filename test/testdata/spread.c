// spread.so is preloaded into programs that know nothing of nodes, and spreads them over two. With SPREAD=callers a process makes and
// finds its objects of System V on node 1, and uses them from node 2. With SPREAD=children what it forks after that runs on node 2.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CLUSTERNODE_NUM = 0x5501, MIGRATE = 0x5506 };
static int has_objects;

static int spreads(const char *whom) { return !strcmp(getenv("SPREAD") ?: "", whom); }

static void go(long node) {
	static int moves;
	int before = errno;
	// Of thousands of objects the rest is made where the process is.
	if (syscall(CLUSTERNODE_NUM) != node && ++moves <= 40)
		dprintf(2, syscall(MIGRATE, node) ? "spread: refused\n" : "spread: moved\n");
	errno = before;
}

static int get(long nr, long a, long b, long c) {
	if (spreads("callers"))
		go(1);
	int id = syscall(nr, a, b, c);
	has_objects |= id >= 0;
	if (spreads("callers") && has_objects)
		go(2);
	return id;
}

int semget(int key, int n, int flags) { return get(SYS_semget, key, n, flags); }
int msgget(int key, int flags) { return get(SYS_msgget, key, flags, 0); }
int shmget(int key, size_t size, int flags) { return get(SYS_shmget, key, size, flags); }

// The parent goes on when the child has arrived: that sleeps meanwhile, and would be taken for one that waits for an object.
pid_t fork(void) {
	pid_t (*real)(void) = dlsym(RTLD_NEXT, "fork");
	int arrived[2];
	char none;
	if (!has_objects || !spreads("children") || pipe(arrived))
		return real();
	pid_t pid = real();
	close(arrived[pid != 0]);
	if (pid == 0)
		go(2);
	else
		while (read(arrived[0], &none, 1) < 0);
	close(arrived[pid == 0]);
	return pid;
}
