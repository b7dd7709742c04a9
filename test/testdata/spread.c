// spread.so is preloaded into unmodified programs to spread them over two nodes. With SPREAD=callers a process creates
// and looks up System V objects and POSIX message queues on node 1, and uses them from node 2. With SPREAD=children
// the children that it forks afterwards run on node 2.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <mqueue.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sem.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CLUSTERNODE_NUM = 0x5501, MIGRATE = 0x5506 };
static int has_objects, has_children, last_set = -1;

static int spreads(const char *whom) { return !strcmp(getenv("SPREAD") ?: "", whom); }

static void go(long node) {
	static int moves;
	int before = errno;
	// If a case creates thousands of objects, the later ones are created on the current node.
	if (syscall(CLUSTERNODE_NUM) != node && ++moves <= 40)
		dprintf(2, syscall(MIGRATE, node) ? "spread: refused\n" : "spread: moved\n");
	errno = before;
}

static int get(long nr, long a, long b, long c, long d) {
	if (spreads("callers"))
		go(1);
	int id = syscall(nr, a, b, c, d);
	has_objects |= id >= 0;
	if (spreads("callers") && has_objects)
		go(2);
	return id;
}

int semget(key_t key, int n, int flags) { return last_set = get(SYS_semget, key, n, flags, 0); }
int msgget(key_t key, int flags) { return get(SYS_msgget, key, flags, 0, 0); }
int shmget(key_t key, size_t size, int flags) { return get(SYS_shmget, key, size, flags, 0); }

mqd_t mq_open(const char *name, int flags, ...) {
	va_list more;
	va_start(more, flags);
	long mode = flags & O_CREAT ? va_arg(more, int) : 0, attributes = flags & O_CREAT ? va_arg(more, long) : 0;
	va_end(more);
	if (name[0] != '/')
		return errno = EINVAL, -1;
	if (has_objects && !(flags & O_CREAT))
		return syscall(SYS_mq_open, name + 1, flags, 0, 0);
	return get(SYS_mq_open, (long)name + 1, flags, mode, attributes);
}

// Test cases assume that a sleeping child is waiting for a semaphore, and then signal it or remove the set. But an
// intercepted call sleeps before it has started. GETNCNT returns once it has started.
static void await_waiters(void) {
	int before = errno;
	if (has_children && last_set >= 0 && !spreads("none"))
		syscall(SYS_semctl, last_set, 0, GETNCNT, 0);
	errno = before;
}

int kill(pid_t pid, int signal) { return await_waiters(), syscall(SYS_kill, pid, signal); }

int semctl(int set, int number, int command, ...) {
	va_list more;
	va_start(more, command);
	long argument = va_arg(more, long);
	va_end(more);
	if (command == IPC_RMID)
		await_waiters();
	return ((int (*)(int, int, int, ...))dlsym(RTLD_NEXT, "semctl"))(set, number, command, argument);
}

// The parent waits until the child has migrated. The child sleeps meanwhile, which would look like waiting for an
// object.
pid_t fork(void) {
	pid_t (*real)(void) = dlsym(RTLD_NEXT, "fork");
	int arrived[2];
	char none;
	has_children |= has_objects;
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
