// state gives itself the state that its argument names. For each line of its input it then checks that state, and
// prints "ok". It prints "skip" if the machine lacks the feature. The line "use" asks for checks that consume the state.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <linux/keyctl.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/io.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(x) ((x) || (printf("line %d: %s (%m)\n", __LINE__, #x), exit(1), 0))
#define NEED(x) ((x) || (puts("skip"), pause()))
#define IS(name) !strcmp(argv[1], name)
#define EACH while (next())

static int use;

static int next(void) {
	static int lines;
	char line[16];
	if (lines++) puts("ok");
	if (!fgets(line, sizeof line, stdin)) exit(0);
	use = *line == 'u';
	return 1;
}

static char *page(int prot) { return mmap(0, 4096, prot, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }

// readable reports whether this thread can read a byte.
static int readable(char *at) {
	int ends[2];
	pipe(ends);
	int n = write(ends[1], at, 1);
	close(ends[0]), close(ends[1]);
	return n == 1;
}

// sibling ends when the process of a pidfd does.
static int sibling(void *pidfd) { return poll(&(struct pollfd){(long)pidfd, POLLIN}, 1, -1); }

static void spawn(int flags) {
	long pidfd = syscall(SYS_pidfd_open, getpid(), 0);
	CHECK(clone(sibling, (char *)malloc(65536) + 65536, flags | CLONE_PARENT | SIGCHLD, (void *)pidfd) > 0);
	if (flags != CLONE_FILES) close(pidfd);
}

static int signalled(int signal, int fd) {
	sigset_t set;
	siginfo_t info;
	sigemptyset(&set), sigaddset(&set, signal);
	return sigtimedwait(&set, &info, &(struct timespec){0}) == signal && (fd < 0 || info.si_fd == fd);
}

static void *modes(void *arg) {
	int own = prctl(PR_SET_SPECULATION_CTRL, PR_SPEC_STORE_BYPASS, PR_SPEC_DISABLE, 0, 0) == 0;
	prctl(PR_SET_SPECULATION_CTRL, PR_SPEC_INDIRECT_BRANCH, PR_SPEC_FORCE_DISABLE, 0, 0);
	int branch = prctl(PR_GET_SPECULATION_CTRL, PR_SPEC_INDIRECT_BRANCH, 0, 0, 0);
	CHECK(prctl(PR_MCE_KILL, PR_MCE_KILL_SET, PR_MCE_KILL_EARLY, 0, 0) == 0);
	int flusher = prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0) == 0, merges = prctl(67, 1, 0, 0, 0) == 0;
	EACH {
		CHECK(!own || prctl(PR_GET_SPECULATION_CTRL, PR_SPEC_STORE_BYPASS, 0, 0, 0) == (PR_SPEC_PRCTL | PR_SPEC_DISABLE));
		CHECK(prctl(PR_GET_SPECULATION_CTRL, PR_SPEC_INDIRECT_BRANCH, 0, 0, 0) == branch);
		CHECK(prctl(PR_MCE_KILL_GET, 0, 0, 0, 0) == PR_MCE_KILL_EARLY);
		CHECK(!flusher || prctl(PR_GET_IO_FLUSHER, 0, 0, 0, 0) == 1);
		CHECK(!merges || prctl(68, 0, 0, 0, 0) == 1);
	}
}

// credentials returns those of the calling thread, as the lines of its status.
static char *credentials(char *lines) {
	char line[256];
	FILE *status = fopen("/proc/thread-self/status", "r");
	for (*lines = 0; fgets(line, sizeof line, status);)
		if (strstr("Uid Gid Gro Cap", strndupa(line, 3))) strcat(lines, line);
	return fclose(status), lines;
}

static pthread_barrier_t turn;

// become gives the calling thread, and no other, a user and groups, and keeps one capability.
static void become(long id, int capability) {
	unsigned header[] = {0x20080522, 0}, sets[6] = {1 << capability, 1 << capability};
	CHECK(!prctl(PR_SET_KEEPCAPS, 1) && !prctl(PR_CAPBSET_DROP, capability + 1));
	CHECK(!syscall(SYS_setgroups, 1, &(gid_t){id + 1}) && !syscall(SYS_setresgid, id, id, id));
	CHECK(!syscall(SYS_setresuid, id, id, id) && !syscall(SYS_capset, header, sets));
}

static void *keep_credentials(void *id) {
	char was[1024], is[1024];
	if (id) become((long)id, 0);
	credentials(was), pthread_barrier_wait(&turn);
	for (;;) pthread_barrier_wait(&turn), CHECK(!strcmp(was, credentials(is))), pthread_barrier_wait(&turn);
}

static long poll_by_aio(aio_context_t context, int fd, long data) {
	struct iocb request = {.aio_data = data, .aio_lio_opcode = IOCB_CMD_POLL, .aio_fildes = fd, .aio_buf = POLLIN | POLLOUT};
	return syscall(SYS_io_submit, context, 1, (struct iocb *[]){&request});
}

static void *await_event(void *context) {
	struct io_event event;
	return syscall(SYS_io_getevents, context, 1, 1, &event, 0) == 1 ? (void *)event.data : 0;
}

int main(int argc, char **argv) {
	char text[64] = "";
	int ends[2], status;
	sigset_t all;
	setbuf(stdout, 0), sigfillset(&all), sigprocmask(SIG_BLOCK, &all, 0), chdir(argv[2]);
	if (IS("protection keys")) {
		NEED(pkey_alloc(0, 0) == 1);
		char *code = page(PROT_EXEC), *secret = page(PROT_READ | PROT_WRITE); // the kernel takes key 2
		CHECK(pkey_alloc(0, 0) == 3 && pkey_alloc(0, 0) == 4 && pkey_alloc(0, PKEY_DISABLE_ACCESS) == 5);
		*secret = 7, pkey_mprotect(secret, 4096, PROT_READ, 4), pkey_free(1), pkey_free(3);
		EACH {
			CHECK(!readable(code) && *secret == 7 && !pkey_set(4, PKEY_DISABLE_ACCESS) && !readable(secret) && !pkey_set(4, 0));
			CHECK(pkey_alloc(0, 0) == 1 && pkey_alloc(0, 0) == 3 && pkey_alloc(0, 0) == 6);
			pkey_free(1), pkey_free(3), pkey_free(6);
		}
	} else if (IS("freed protection key")) {
		NEED(pkey_alloc(0, 0) == 1);
		pkey_mprotect(page(PROT_READ), 4096, PROT_READ, 1), pkey_free(1);
	} else if (IS("NUMA policies")) {
		long mode = 0, nodes = 1;
		char *bound = page(PROT_READ | PROT_WRITE);
		NEED(syscall(SYS_set_mempolicy, 3, &nodes, 64) == 0);
		CHECK(syscall(SYS_mbind, bound, 4096, 2 | 1 << 15, &nodes, 64, 0) == 0);
		EACH {
			CHECK(syscall(SYS_get_mempolicy, &mode, 0, 0, 0, 0) == 0 && mode == 3);
			CHECK(syscall(SYS_get_mempolicy, &mode, 0, 0, bound, 2) == 0 && mode == (2 | 1 << 15));
		}
	} else if (IS("modes of a thread")) {
		pthread_t t;
		pthread_create(&t, 0, modes, 0), pthread_join(t, 0);
	} else if (IS("credentials of threads")) {
		char was[1024], is[1024];
		pthread_t t;
		chdir("/"), pthread_barrier_init(&turn, 0, 3);
		pthread_create(&t, 0, keep_credentials, 0), pthread_create(&t, 0, keep_credentials, (void *)4711);
		pthread_barrier_wait(&turn), become(4811, 5), credentials(was);
		EACH pthread_barrier_wait(&turn), CHECK(!strcmp(was, credentials(is))), pthread_barrier_wait(&turn);
	} else if (IS("login UID")) {
		int fd = open("/proc/self/loginuid", O_WRONLY);
		NEED(write(fd, "4711", 4) == 4);
		close(fd);
		EACH fd = open("/proc/self/loginuid", O_RDONLY), read(fd, text, 63), close(fd), CHECK(!strcmp(text, "4711"));
	} else if (IS("empty session keyring") || IS("session keyring of a login") || IS("session key")) {
		int user = syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_USER_KEYRING, 0), login = IS("session keyring of a login");
		NEED(syscall(SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, 0) > 0);
		if (login) syscall(SYS_keyctl, KEYCTL_LINK, user, KEY_SPEC_SESSION_KEYRING);
		if (IS("session key")) CHECK(syscall(SYS_add_key, "user", "secret", "x", 1, KEY_SPEC_SESSION_KEYRING) > 0);
		else EACH {
			CHECK(syscall(SYS_keyctl, KEYCTL_DESCRIBE, KEY_SPEC_SESSION_KEYRING, text, 63) > 0 && strstr(text, ";_ses"));
			CHECK(syscall(SYS_keyctl, KEYCTL_READ, KEY_SPEC_SESSION_KEYRING, ends, 8) == 4 * login && (!login || *ends == user));
		}
	} else if (IS("process key") || IS("thread key")) {
		NEED(syscall(SYS_add_key, "user", "secret", "x", 1, IS("thread key") ? KEY_SPEC_THREAD_KEYRING : KEY_SPEC_PROCESS_KEYRING) > 0);
	} else if (IS("future locks")) {
		char *before = page(PROT_READ | PROT_WRITE), resident;
		CHECK(mlockall(MCL_FUTURE | MCL_ONFAULT) == 0);
		EACH {
			char *after = page(PROT_READ | PROT_WRITE);
			CHECK(msync(before, 1, MS_INVALIDATE) == 0 && msync(after, 1, MS_INVALIDATE) < 0);
			CHECK(mincore(after, 1, &resident) == 0 && !(resident & 1));
		}
	} else if (IS("shared descriptors") || IS("shared directory") || IS("shared memory")) {
		int flag = IS("shared descriptors") ? CLONE_FILES : IS("shared directory") ? CLONE_FS : CLONE_VM;
		spawn(flag);
	} else if (IS("time stamp counter")) {
		NEED(prctl(PR_SET_TSC, PR_TSC_SIGSEGV) == 0);
	} else if (IS("one port") || IS("former ports")) {
		CHECK(ioperm(0x80, 1, 1) == 0);
		if (IS("former ports")) CHECK(ioperm(0x80, 1, 0) == 0 && iopl(3) == 0 && iopl(0) == 0);
	} else if (IS("all ports in a thread")) {
		pthread_t thread;
		CHECK(iopl(3) == 0 && pthread_create(&thread, 0, (void *(*)(void *))pause, 0) == 0 && iopl(0) == 0);
	} else if (IS("descriptor table")) {
		NEED(syscall(SYS_modify_ldt, 1, (unsigned[]){0, 4096, 100, 1}, 16) == 0);
	} else if (IS("dispatch")) {
		NEED(prctl(59, 1, 0, 0, text) == 0);
	} else if (IS("one-shot watches") || IS("one-shot watch of an empty pipe")) {
		int epoll = epoll_create1(0), timer = timerfd_create(CLOCK_MONOTONIC, 0);
		struct epoll_event event = {EPOLLIN | EPOLLONESHOT, {.u64 = 42}};
		IS("one-shot watches") ? socketpair(AF_UNIX, SOCK_STREAM, 0, ends) : pipe(ends);
		epoll_ctl(epoll, EPOLL_CTL_ADD, *ends, &event), epoll_ctl(epoll, EPOLL_CTL_ADD, timer, &event);
		write(ends[1], "x", 1), timerfd_settime(timer, 0, &(struct itimerspec){{0}, {0, 1}}, 0);
		for (int n = 0; n < 2; n += epoll_wait(epoll, &event, 1, -1) == 1);
		read(*ends, text, 1), read(timer, text, 8);
		EACH if (use) {
			close(ends[1]), timerfd_settime(timer, 0, &(struct itimerspec){{0}, {0, 1}}, 0);
			CHECK(epoll_wait(epoll, &event, 1, 10) == 0);
			event.events = EPOLLIN;
			CHECK(epoll_ctl(epoll, EPOLL_CTL_MOD, *ends, &event) == 0 && epoll_wait(epoll, &event, 1, 0) == 1);
		}
	} else if (IS("renumbered watches") || IS("watch of a file in flight")) {
		int epoll = epoll_create1(0), pipes[3][2];
		struct epoll_event event = {EPOLLIN};
		for (int i = 0; i < 3; i++) { // two under a number that is in use again, and one under a number that is free
			pipe(pipes[i]), dup2(*pipes[i], 40 + i / 2), event.data.u64 = i;
			CHECK(epoll_ctl(epoll, EPOLL_CTL_ADD, 40 + i / 2, &event) == 0);
		}
		close(41), dup3(pipes[0][1], 40, O_CLOEXEC);
		if (IS("watch of a file in flight")) {
			struct { struct cmsghdr h; int fd; } rights = {{CMSG_LEN(4), SOL_SOCKET, SCM_RIGHTS}, *pipes[2]};
			socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
			sendmsg(*ends, &(struct msghdr){0, 0, &(struct iovec){"x", 1}, 1, &rights, sizeof rights}, 0), close(*pipes[2]);
			EACH;
		}
		EACH for (int i = 0; i < 3; i++) {
			CHECK(fcntl(40, F_GETFD) == FD_CLOEXEC && fcntl(41, F_GETFD) < 0 && fcntl(42, F_GETFD) < 0);
			CHECK(write(i ? pipes[i][1] : 40, "x", 1) == 1 && epoll_wait(epoll, &event, 1, 0) == 1 && event.data.u64 == i);
			read(*pipes[i], text, 1);
		}
	} else if (IS("epoll in flight")) {
		struct epoll_event event = {EPOLLIN, {.u64 = 42}};
		int watched[2];
		pipe(watched), socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
		struct { struct cmsghdr h; int fd; } rights = {{CMSG_LEN(4), SOL_SOCKET, SCM_RIGHTS}, epoll_create1(0)};
		struct msghdr message = {0, 0, &(struct iovec){text, 1}, 1, &rights, sizeof rights};
		epoll_ctl(rights.fd, EPOLL_CTL_ADD, *watched, &event), sendmsg(*ends, &message, 0), close(rights.fd);
		EACH if (use) {
			CHECK(recvmsg(ends[1], &message, 0) == 1 && epoll_wait(rights.fd, &event, 1, 0) == 0);
			event.data.u64 = 0, write(watched[1], "x", 1);
			CHECK(epoll_wait(rights.fd, &event, 1, 0) == 1 && event.data.u64 == 42);
			CHECK(epoll_ctl(rights.fd, EPOLL_CTL_DEL, *watched, 0) == 0);
		}
	} else if (IS("pidfds of exited processes")) {
		int fds[4], pid;
		struct stat of[4];
		for (int i = 0; i < 4; i += 2) {
			if (!(pid = fork())) _exit(0);
			fds[i] = syscall(SYS_pidfd_open, pid, O_NONBLOCK), fds[i + 1] = syscall(SYS_pidfd_open, pid, 0), wait(0);
		}
		EACH {
			for (int i = 0; i < 4; i++) CHECK(!fstat(fds[i], of + i) && !(fcntl(fds[i], F_GETFL) & O_NONBLOCK) == i % 2);
			CHECK(of[0].st_ino == of[1].st_ino && of[2].st_ino == of[3].st_ino && of[0].st_ino != of[2].st_ino);
			CHECK(poll(&(struct pollfd){fds[3], POLLIN}, 1, 0) == 1);
		}
	} else if (IS("unlinked device") || IS("unlinked symbolic link")) {
		int device = IS("unlinked device");
		struct stat was, is;
		device ? mknod("file", S_IFCHR | 0600, 0x105) : symlink("target", "file"), lchown("file", 4711, 4712);
		int fd = open("file", device ? O_RDONLY : O_PATH | O_NOFOLLOW);
		NEED(fd >= 0 || errno != EACCES); // nodev
		unlink("file"), fstat(fd, &was);
		EACH {
			CHECK(!fstat(fd, &is) && is.st_mode == was.st_mode && is.st_uid == 4711 && is.st_gid == 4712 && !is.st_nlink);
			CHECK(device ? read(fd, text, 9) == 9 : readlinkat(fd, "", text, 9) == 6 && !strcmp(text, "target"));
		}
	} else if (IS("datagram of a closed peer")) {
		socketpair(AF_UNIX, SOCK_DGRAM, 0, ends), write(ends[1], "xy", 2), close(ends[1]);
		EACH if (use) CHECK(read(*ends, text, 9) == 2 && write(*ends, "x", 1) < 0 && errno == ECONNREFUSED);
	} else if (IS("executable memfd")) {
		int fd = memfd_create("true", 0), from = open("/bin/true", O_RDONLY);
		for (int n; (n = read(from, text, sizeof text)) > 0;) write(fd, text, n);
		mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0), fcntl(fd, F_SETFL, O_APPEND);
		futimens(fd, (struct timespec[]){{1}, {4711}});
		EACH if (use) {
			struct stat now;
			CHECK(fstat(fd, &now) == 0 && now.st_mtime == 4711 && fcntl(fd, F_GETFL) & O_APPEND);
			if (!fork()) fexecve(fd, (char *[]){"true", 0}, environ), _exit(errno);
			CHECK(wait(&status) > 0 && status == 0);
		}
	} else if (IS("signal-driven pipe")) {
		struct f_owner_ex owner = {F_OWNER_TID, getpid()};
		pipe(ends), fcntl(*ends, F_SETOWN_EX, &owner), fcntl(*ends, F_SETSIG, SIGRTMIN), fcntl(*ends, F_SETFL, O_ASYNC);
		fcntl(ends[1], F_SETOWN, getpid());
		EACH {
			CHECK(!signalled(SIGRTMIN, -1) && write(ends[1], "x", 1) == 1 && signalled(SIGRTMIN, *ends) && read(*ends, text, 1) == 1);
			CHECK(fcntl(*ends, F_GETOWN_EX, &owner) == 0 && owner.type == F_OWNER_TID && fcntl(ends[1], F_GETOWN) == getpid());
			CHECK(!signalled(SIGIO, -1));
		}
	} else if (IS("signal-driven inotify")) {
		int fd = inotify_init();
		fcntl(fd, F_SETOWN, getpid()), fcntl(fd, F_SETFL, O_ASYNC), inotify_add_watch(fd, ".", IN_CREATE);
		EACH if (use) CHECK(signalled(SIGIO, -1) && mkdir("new", 0700) == 0 && signalled(SIGIO, -1));
	} else if (IS("AIO contexts")) {
		static struct io_event events[3];
		aio_context_t small = 0, large = 0;
		pthread_t waiter;
		NEED(syscall(SYS_io_setup, 1, &small) == 0 && syscall(SYS_io_setup, 30000, &large) == 0);
		pipe(ends), pthread_create(&waiter, 0, await_event, (void *)small);
		unsigned *ring = (unsigned *)large, read = ring[1] - 1; // the unread events wrap around
		for (unsigned i = 0; i < read; i++) poll_by_aio(large, ends[1], 0), syscall(SYS_io_getevents, large, 1, 1, events, 0);
		for (int i = 0; i < 3; i++) poll_by_aio(large, ends[1], 40 + i);
		EACH {
			CHECK(ring[2] == read && ring[3] == 2);
			if (!use) continue;
			void *data;
			CHECK(syscall(SYS_io_getevents, large, 3, 3, events, 0) == 3 && events[0].data == 40 && events[2].data == 42);
			CHECK(poll_by_aio(small, ends[1], 7) == 1 && !pthread_join(waiter, &data) && data == (void *)7);
			CHECK(syscall(SYS_io_destroy, large) == 0 && msync(ring, 1, 0) < 0 && errno == ENOMEM);
		}
	} else if (IS("AIO request")) {
		aio_context_t context = 0;
		NEED(syscall(SYS_io_setup, 1, &context) == 0);
		pipe(ends), poll_by_aio(context, ends[0], 0);
	} else if (IS("foreign owner")) {
		pipe(ends), fcntl(*ends, F_SETOWN, getppid());
	} else if (IS("watched directory")) {
		NEED(fcntl(open(".", O_RDONLY), F_NOTIFY, DN_CREATE) == 0);
	} else if (IS("removed directory")) {
		struct stat open_one, current;
		mkdir("a", 0700), mkdir("a/b", 0750), chdir("a/b"), chown(".", 4711, 0);
		int fd = open(".", O_RDONLY);
		rmdir("../b"), rmdir("../../a"), mkdir("../../a", 0700);
		EACH {
			CHECK(!getcwd(text, 63) && creat("new", 0600) < 0 && errno == ENOENT && mkdir("../new", 0700) < 0 && !access("../../a", 0));
			CHECK(!fstat(fd, &open_one) && !stat(".", &current) && open_one.st_ino == current.st_ino && current.st_uid == 4711);
		}
	} else if (IS("files of an exited process") || IS("mounts of an exited process") || IS("directory of an exited process")) {
		int pid = fork(), inside = IS("directory of an exited process"), dir = -1, fd = -1;
		if (!pid) pause();
		sprintf(text, "/proc/%d", pid);
		if (inside) chdir(text);
		else dir = open(text, O_RDONLY), fd = openat(dir, IS("mounts of an exited process") ? "mounts" : "stat", O_RDONLY);
		kill(pid, SIGKILL), wait(0);
		EACH {
			CHECK(open("status", O_RDONLY) < 0 && (!inside || creat("new", 0600) < 0 && open("../../self", O_PATH) < 0));
			CHECK(!inside || !getcwd(text, 63) && errno == ENOENT);
			if (inside || IS("mounts of an exited process")) continue;
			CHECK(read(fd, text, 9) < 0 && errno == ESRCH && openat(dir, "stat", O_RDONLY) < 0);
			CHECK(syscall(SYS_pidfd_send_signal, dir, 0, 0, 0) < 0 && errno == ESRCH);
		}
	} else if (IS("own namespaces") || IS("foreign namespace")) {
		struct stat was, is;
		int fds[] = {open("/proc/self/ns/net", O_RDONLY), open("/proc/self/ns/mnt", O_RDONLY)};
		if (IS("foreign namespace")) {
			CHECK(!unshare(CLONE_NEWNET) && open("/proc/self/ns/net", O_RDONLY) > 0 && !setns(*fds, 0));
		}
		EACH for (int i = 0; i < 2; i++) {
			CHECK(!fstat(fds[i], &was) && !stat(i ? "/proc/self/ns/mnt" : "/proc/self/ns/net", &is) && was.st_ino == is.st_ino);
		}
	} else if (IS("directory named as removed")) {
		mkdir("a (deleted)", 0700), chdir("a (deleted)");
		EACH CHECK(mkdir("new", 0700) == 0 && rmdir("new") == 0);
	} else if (IS("lock of a mapping") || IS("lock of two mappings") || IS("lock of a sibling")) {
		int fd = open("counters", O_RDWR | O_CREAT, 0600);
		ftruncate(fd, 4096), flock(fd, LOCK_EX);
		if (IS("lock of a sibling")) spawn(0);
		char *counters = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
		if (IS("lock of two mappings")) mmap(0, 4096, PROT_READ, MAP_SHARED, fd, 0);
		close(fd);
		EACH {
			if (use) munmap(counters, 4096);
			fd = open("counters", O_RDONLY), CHECK(flock(fd, LOCK_SH | LOCK_NB) == use - 1), close(fd);
		}
	} else if (IS("lock of an executable mapping")) {
		int fd = open("code", O_RDWR | O_CREAT, 0700);
		ftruncate(fd, 4096), flock(fd, LOCK_EX), mmap(0, 4096, PROT_READ | PROT_EXEC, MAP_PRIVATE, fd, 0), close(fd);
		EACH fd = open("code", O_RDONLY), CHECK(flock(fd, LOCK_SH | LOCK_NB) == -1), close(fd);
	} else if (IS("lock of an unlinked mapping") || IS("lock that nobody can see")) {
		int fd = open("counters", O_RDWR | O_CREAT, 0600);
		if (IS("lock of an unlinked mapping")) open("counters", O_RDONLY);
		ftruncate(fd, 4096), flock(fd, LOCK_EX), mmap(0, 4096, PROT_READ, MAP_SHARED, fd, 0), close(fd), unlink("counters");
	} else if (IS("owner of a file")) {
		int fd = open("owned", O_RDWR | O_CREAT, 0600);
		fcntl(fd, F_SETOWN, getpid()), fcntl(fd, F_SETSIG, SIGRTMIN);
		EACH CHECK(fcntl(fd, F_GETOWN) == getpid() && fcntl(fd, F_GETSIG) == SIGRTMIN);
	} else if (IS("unreadable socket option")) {
		const int budget = 70; // SO_BUSY_POLL_BUDGET
		socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
		CHECK(setsockopt(*ends, SOL_SOCKET, budget, &(int){8}, sizeof(int)) == 0);
	}
	EACH;
}
