// parent WAY makes a child that pauses, prints its PID, waits for it in that way, and prints what it is told: whether
// there was a core dump, the seconds in user and in system mode, and the KiB of memory.
#define _GNU_SOURCE
#include <linux/userfaultfd.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static pid_t child;
static struct rusage used;
static int status, core;

static void reap(void) {
	if (wait4(-1, &status, 0, &used) != child) exit(1);
	core = !!WCOREDUMP(status);
}

static void handler(int n, siginfo_t *info, void *context) {
	reap();
	core = core && info->si_code == CLD_DUMPED;
}

// sleeper is in a call that a stop would end.
static void *sleeper(void *arg) {
	struct epoll_event e;
	epoll_wait(epoll_create1(0), &e, 1, -1);
	exit(2);
}

static void *reaper(void *arg) { return reap(), arg; }

// pager takes 300 ms for a page fault.
static void *pager(void *faults) {
	struct uffd_msg m;
	read(*(int *)faults, &m, sizeof m), usleep(300000), close(*(int *)faults);
	return 0;
}

// reap_slowly is delayed in the kernel after it has reaped the child, as if it had been preempted.
static void reap_slowly(void) {
	static int faults;
	pthread_t t;
	int *page = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	struct uffdio_register missing = {{(long)page, 4096}, UFFDIO_REGISTER_MODE_MISSING};
	faults = syscall(SYS_userfaultfd, 0);
	if (ioctl(faults, UFFDIO_API, &(struct uffdio_api){UFFD_API}) || ioctl(faults, UFFDIO_REGISTER, &missing)) exit(2);
	pthread_create(&t, 0, pager, &faults);
	if (wait4(-1, page, 0, &used) != child) exit(1);
	core = !!WCOREDUMP(*page);
}

int main(int argc, char **argv) {
	const char *way = argv[1];
	struct epoll_event e = {EPOLLIN};
	siginfo_t info;
	sigset_t set = {0}, none = {0};
	pthread_t t;
	char c;
	sigaddset(&set, SIGCHLD);
	if (!strcmp(way, "handler") || !strcmp(way, "busy"))
		sigaction(SIGCHLD, &(struct sigaction){.sa_sigaction = handler, .sa_flags = SA_SIGINFO}, 0);
	if (!strcmp(way, "handler") || !strcmp(way, "signalfd")) sigprocmask(SIG_BLOCK, &set, 0);
	if (!(child = fork())) return close(1), pause();
	setlinebuf(stdout), printf("%d\n", child);
	if (!strcmp(way, "waitid")) {
		if (syscall(SYS_waitid, P_PID, child, &info, WEXITED | WNOWAIT, 0) || info.si_code == CLD_EXITED) return 1;
		if (syscall(SYS_waitid, P_PID, child, &info, WEXITED, &used)) return 1;
		core = info.si_code == CLD_DUMPED;
	} else if (!strcmp(way, "handler")) {
		sigsuspend(&none);
	} else if (!strcmp(way, "busy")) {
		while (!*(volatile int *)&status) {}
	} else if (!strcmp(way, "signalfd")) {
		int poller = epoll_create1(0);
		epoll_ctl(poller, EPOLL_CTL_ADD, signalfd(-1, &set, 0), &e);
		if (epoll_wait(poller, &e, 1, -1) != 1) return 2;
		reap();
	} else if (!strcmp(way, "threads")) {
		pthread_create(&t, 0, sleeper, 0), pthread_create(&t, 0, reaper, 0), pthread_join(t, 0);
	} else if (!strcmp(way, "preempted")) {
		reap_slowly();
	} else if (!strcmp(way, "preempted-second")) {
		waitid(P_PID, child, &info, WEXITED | WNOWAIT), reap_slowly();
	} else if (!strcmp(way, "late")) { // when its input ends
		int poller = epoll_create1(0);
		epoll_ctl(poller, EPOLL_CTL_ADD, 0, &e);
		if (epoll_wait(poller, &e, 1, -1) != 1) return 2;
		reap();
	} else if (!strcmp(way, "reader")) {
		if (read(0, &c, 1)) return 2;
		reap();
	} else {
		reap();
	}
	printf("%d %ld %ld %ld\n", core, used.ru_utime.tv_sec, used.ru_stime.tv_sec, used.ru_maxrss);
	return read(0, &c, 1);
}
