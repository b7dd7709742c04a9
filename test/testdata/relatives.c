// relatives creates a job with unusual ties between its tasks, and writes its PID to the FIFO dialog. After each
// SIGUSR1 it checks these ties, and writes the result there.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/kcmp.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(x) ((x) || (failure = #x))

static const char *failure;
static struct { sem_t ask, done; pid_t sibling, grandchild, between, orphan, session, bare, headless; int fd; } *shared;
static sem_t ask_thread;
static int events, pipe_ends[2], closed_in_thread;

static pid_t fork_sharing(void) { return syscall(SYS_clone, CLONE_FILES | SIGCHLD, 0, 0, 0, 0); }

static int shares(pid_t other) { return syscall(SYS_kcmp, getpid(), other, KCMP_FILES, 0, 0) == 0; }

static void idle(void) {
	for (sem_post(&shared->done);;) pause();
}

// kernel_areas counts the areas of a process that the kernel provides, and optionally removes them.
static int kernel_areas(pid_t pid, int unmap) {
	char line[512];
	unsigned long start, end;
	int count = 0;
	sprintf(line, "/proc/%d/maps", pid);
	FILE *maps = fopen(line, "r");
	while (fgets(line, sizeof line, maps))
		if ((strstr(line, "[vdso") || strstr(line, "[vvar")) && sscanf(line, "%lx-%lx", &start, &end) == 2)
			count += !unmap || munmap((void *)start, end - start);
	fclose(maps);
	return count;
}

static void *thread(void *unused) {
	char directory[64];
	unshare(CLONE_FILES | CLONE_FS), close(closed_in_thread), chdir("/usr"), umask(027);
	for (;;) {
		sem_post(&shared->done), sem_wait(&ask_thread);
		CHECK(fcntl(closed_in_thread, F_GETFD) < 0 && fcntl(events, F_GETFD) == FD_CLOEXEC);
		CHECK(strcmp(getcwd(directory, sizeof directory), "/usr") == 0 && umask(027) == 027);
	}
}

// survivor outlives the main thread of its process. After SIGUSR1 it reports with the descriptor that it has opened.
static void *survivor(void *main_thread) {
	int fd = dup(pipe_ends[1]);
	sigset_t usr1;
	sigemptyset(&usr1), sigaddset(&usr1, SIGUSR1), pthread_join((pthread_t)main_thread, NULL);
	for (shared->headless = getpid();; write(fd, "x", 1)) {
		sem_post(&shared->done);
		while (sigwaitinfo(&usr1, NULL) < 0) {}
	}
}

// has_no_main_thread waits until the main thread of a process is a zombie.
static int has_no_main_thread(pid_t pid) {
	char path[64], state = 0;
	sprintf(path, "/proc/%d/stat", pid);
	for (int tries = 0; state != 'Z' && tries < 5000; tries++, usleep(1000)) {
		FILE *stat = fopen(path, "r");
		fscanf(stat, "%*d %*s %c", &state), fclose(stat);
	}
	return state == 'Z';
}

static void create(void) {
	pthread_t id;
	if (!fork_sharing()) {
		shared->between = getpid();
		if (!fork_sharing()) for (shared->grandchild = getpid();;) {
			sem_post(&shared->done), sem_wait(&shared->ask);
			shared->fd = dup(pipe_ends[1]);
		}
		unshare(CLONE_FILES), idle();
	}
	if (!fork_sharing()) shared->sibling = getpid(), idle();
	if (!fork()) shared->bare = getpid(), kernel_areas(getpid(), 1), idle();
	if (!fork()) pthread_create(&id, NULL, survivor, (void *)pthread_self()), pthread_exit(NULL);
	prctl(PR_SET_CHILD_SUBREAPER, 1);
	if (!fork()) {
		shared->session = setsid();
		if (!fork()) shared->orphan = getpid(), idle();
		_exit(0);
	}
	wait(NULL);
	pthread_create(&id, NULL, thread, NULL);
	for (int i = 0; i < 7; i++) sem_wait(&shared->done);
}

static void check(void) {
	struct epoll_event event;
	char byte;
	CHECK(shares(shared->sibling) && shares(shared->grandchild) && !shares(shared->between) && !shares(shared->bare));
	sem_post(&shared->ask), sem_wait(&shared->done);
	CHECK(write(shared->fd, "x", 1) == 1 && epoll_wait(events, &event, 1, 0) == 1 && read(pipe_ends[0], &byte, 1) == 1);
	close(shared->fd);
	sem_post(&ask_thread), sem_wait(&shared->done);
	CHECK(fcntl(closed_in_thread, F_GETFD) == 0 && umask(022) == 022 && fcntl(0, F_GETFD) < 0);
	CHECK(getsid(shared->orphan) == shared->session && waitpid(shared->orphan, NULL, WNOHANG) == 0);
	CHECK(kernel_areas(shared->bare, 0) == 0 && waitpid(shared->bare, NULL, WNOHANG) == 0);
	kill(shared->headless, SIGUSR1), sem_wait(&shared->done);
	CHECK(read(pipe_ends[0], &byte, 1) == 1 && has_no_main_thread(shared->headless));
	CHECK(prctl(PR_GET_DUMPABLE) == 1);
}

int main(void) {
	sigset_t usr1;
	sigemptyset(&usr1), sigaddset(&usr1, SIGUSR1), sigprocmask(SIG_BLOCK, &usr1, NULL), umask(022);
	shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	sem_init(&shared->ask, 1, 0), sem_init(&shared->done, 1, 0), sem_init(&ask_thread, 0, 0);
	pipe(pipe_ends), events = epoll_create1(EPOLL_CLOEXEC), closed_in_thread = open("/dev/null", O_RDONLY);
	epoll_ctl(events, EPOLL_CTL_ADD, pipe_ends[0], &(struct epoll_event){EPOLLIN});
	close(0), create();
	for (int first = 1;; first = 0) {
		FILE *dialog = fopen("dialog", "w");
		first ? fprintf(dialog, "%d\n", getpid()) : fprintf(dialog, "%s\n", failure ? failure : "ok");
		fclose(dialog);
		while (sigwaitinfo(&usr1, NULL) < 0) {}
		check();
	}
}
